//! The part of the link settings that depends on the server's users and accounts.

use super::links::Links;
use super::{ClientCertificates, Config, ConfigError, Listener};
use ringbolt_shard::Transport;
use ringbolt_shard::auth::{Access, Credential, Delegation, GLOBAL_ACCOUNT, Secret, Transports, User};
use std::collections::BTreeSet;

/// The name of the system account if the settings name none.
const SYSTEM_ACCOUNT: &str = "$SYS";

impl Config {
    /// The link settings with their users and accounts.
    pub fn resolved_links(&self) -> Links {
        let mut links = self.links.clone();
        let settings = &mut links.settings;
        if let Some(routes) = settings.routes.as_mut().filter(|routes| routes.pool_size > 0) {
            let system = self.access.system_account.and_then(|number| self.access.account(number));
            let default = self.access.has_default_system_account.then(|| SYSTEM_ACCOUNT.to_owned());
            routes.pinned_accounts.extend(system.map(|account| account.name.clone()).or(default));
            routes.pinned_accounts.sort();
            routes.pinned_accounts.dedup();
        }
        if settings.routes.is_none() && settings.cluster_name.is_empty() && !settings.leaf_remotes.is_empty()
        {
            settings.cluster_name.clone_from(&self.server_name);
        }
        if let Some(listener) = &mut settings.leaf_listener {
            listener.access = self.leaf_access();
            links.accepts_websocket_leaves = self.accepts_websocket_leaves();
        }
        links
    }

    /// Checks the accounts and users that links name.
    pub fn check_links(&self) -> Result<(), ConfigError> {
        let error = |message: String| Err(ConfigError { key: "leafnodes".to_owned(), message });
        let Links { settings, leaf_users, .. } = &self.links;
        if self.access.delegation == Delegation::Operator {
            if !leaf_users.is_empty() {
                return error("with an operator, leaf nodes log in with JWTs: remove their users".to_owned());
            }
            let mut remotes = settings.leaf_remotes.iter().map(|remote| &remote.account);
            return remotes
                .find(|key| !key.starts_with('A') || nkeys::KeyPair::from_public_key(key).is_err())
                .map_or(Ok(()), |key| {
                    error(format!("a remote needs a public account key (A...), not '{key}'"))
                });
        }
        let is_known = |name: &&String| {
            name.is_empty() || self.access.accounts().iter().any(|account| account.name == **name)
        };
        let with_domain =
            settings.default_domains.iter().map(|(account, _)| account).filter(|_| self.links.is_enabled);
        if let Some(name) = self.leaf_accounts().chain(with_domain).find(|name| !is_known(name)) {
            return error(format!("account '{name}' is not defined: add it to accounts"));
        }
        let mut names = BTreeSet::new();
        leaf_users
            .iter()
            .find(|(user, _)| !names.insert(&user.name))
            .map_or(Ok(()), |(user, _)| error(format!("user '{}' is defined twice: remove one", user.name)))
    }

    /// Creates the system account that nats-server has by default, if links need it.
    pub(super) fn add_implicit_system_account(&mut self) {
        let is_implicit = self.access.has_default_system_account && self.access.system_account.is_none();
        if !is_implicit || !self.trust.operators.is_empty() {
            return;
        }
        if self.leaf_accounts().any(|name| name == SYSTEM_ACCOUNT) || self.links.gateway.is_some() {
            // The system users of the peer monitor this server through the link. A nats-server beyond a
            // gateway learns from its events that this server does not vote on streams.
            self.access.system_account = self.access.add_account(SYSTEM_ACCOUNT);
        } else if self.links.cluster.is_some() {
            // JetStream requests cross a route to nats-server in this account.
            self.access.add_account(SYSTEM_ACCOUNT);
        }
    }

    /// If the leaf listener maps certificates to the clients' users, a user without a password is proven by
    /// its certificate alone. Clients must not get in by naming it.
    pub(super) fn reserve_certificate_users_for_leaves(&mut self) {
        // If a client listener maps certificates too, all logins already need a password or a certificate.
        let is_guarded = self.access.by_certificate != Transports::NONE;
        if is_guarded || !self.maps_leaf_certificates() || !self.links.leaf_users.is_empty() {
            return;
        }
        for user in self.access.users().to_vec() {
            let ways = self.leaf_transports(&user);
            if has_no_secret(&user) && ways != Transports::NONE {
                self.access.disable_login(user.number);
                self.trust.leaf_transports.insert(user.name, ways);
            }
        }
    }

    /// The local accounts that leaf remotes, leaf users and the leaf listener name.
    fn leaf_accounts(&self) -> impl Iterator<Item = &String> {
        let Links { settings, leaf_users, .. } = &self.links;
        let remotes = settings.leaf_remotes.iter().map(|remote| &remote.account);
        let listener = settings.leaf_listener.iter().map(|listener| &listener.account);
        remotes.chain(leaf_users.iter().map(|(_, account)| account)).chain(listener)
    }

    /// A leaf node on the WebSocket listener must not get around the checks of either listener.
    fn accepts_websocket_leaves(&self) -> bool {
        if let Some(is_alike) = self.websocket_verifies_like(Listener::Leaf) {
            return is_alike;
        }
        let has_own_users =
            self.access.asks_everyone(Transport::WebSocket) || self.access.websocket_no_auth_user.is_some();
        let shares_users = self.links.leaf_users.is_empty() && self.access.required(Transport::Tcp);
        shares_users || self.leaves_need_login() || !has_own_users
    }

    /// Whether every leaf node must prove a secret. A user name alone is not a secret.
    pub(super) fn leaves_need_login(&self) -> bool {
        match &self.links.leaf_users[..] {
            [] => self.leaf_access().asks_everyone(Transport::Tcp),
            users => !users.iter().any(|(user, _)| has_no_secret(user)),
        }
    }

    fn maps_leaf_certificates(&self) -> bool {
        self.tls.get(&Listener::Leaf).is_some_and(|tls| tls.clients == ClientCertificates::Mapped)
    }

    /// The transports over which one of the clients' users may connect as a leaf node.
    fn leaf_transports(&self, user: &User) -> Transports {
        let by_default = if user.ways.plain { Transports::ALL } else { Transports::NONE };
        self.trust.leaf_transports.get(&user.name).copied().unwrap_or(by_default)
    }

    /// The users of the leaf listener: its own, or else the clients' users that may be leaf nodes.
    fn leaf_access(&self) -> Access {
        let (mut access, is_mapped) = (Access::default(), self.maps_leaf_certificates());
        access.by_certificate = if is_mapped { Transports::ALL } else { Transports::NONE };
        access.is_audited = self.access.is_audited;
        access.keep_accounts_of(&self.access);
        for (user, account) in &self.links.leaf_users {
            let account = access.add_account(if account.is_empty() { GLOBAL_ACCOUNT } else { account });
            access.add_user(User { account: account.expect("the account was checked"), ..user.clone() });
        }
        if !self.links.leaf_users.is_empty() || !self.access.required(Transport::Tcp) {
            return access;
        }
        access.delegation = self.access.delegation.clone();
        // Nobody can log in as this user. It keeps the listener closed if all others are left out.
        let nobody =
            User { ways: Transports::NONE, ..User::new("", Credential::Password(Secret::new("")), 0) };
        let nobody = access.add_user(nobody);
        access.websocket_no_auth_user = self.access.websocket_no_auth_user.map(|_| nobody);
        let has_certificates = self.tls.get(&Listener::Leaf).is_some_and(|tls| tls.clients.are_required());
        let admits_anonymous = self.file.is_of_nats || self.security.open || has_certificates;
        for user in self.access.users() {
            let ways = self.leaf_transports(user);
            let [is_default, is_websocket_default] =
                [self.access.no_auth_user, self.access.websocket_no_auth_user]
                    .map(|number| number == Some(user.number));
            // A user that is meant for browsers or certificates admits anonymous leaf nodes only if its
            // connection types name them.
            let has_types = self.trust.leaf_transports.contains_key(&user.name);
            let needs_certificate = has_no_secret(user)
                && self.access.by_certificate != Transports::NONE
                && !(has_types && (is_default || is_websocket_default));
            // So does the clients' `no_auth_user`, whose name alone is no credential either.
            let needs_secret = is_default && !has_types && !admits_anonymous;
            if ways == Transports::NONE
                || needs_certificate && !is_mapped
                || needs_secret && has_no_secret(user)
            {
                continue;
            }
            let number = access.add_user(User { ways, ..user.clone() });
            if is_default && !needs_secret {
                access.no_auth_user = Some(number);
            }
            if is_websocket_default && has_types {
                access.websocket_no_auth_user = Some(number);
            }
        }
        access
    }
}

fn has_no_secret(user: &User) -> bool {
    user.credential == Credential::Password(Secret::new(""))
}
