//! The part of the link settings that depends on the server's users and accounts.

use super::links::Links;
use super::{ClientCertificates, Config, ConfigError, Listener};
use ringbolt_shard::Transport;
use ringbolt_shard::auth::{Access, Credential, Delegation, GLOBAL_ACCOUNT, Secret, Transports, User};
use std::collections::BTreeSet;

impl Config {
    /// The link settings with their users and accounts.
    pub fn resolved_links(&self) -> Links {
        let mut links = self.links.clone();
        let settings = &mut links.settings;
        if let Some(routes) = settings.routes.as_mut().filter(|routes| routes.pool_size > 0) {
            let system = self.access.system_account.and_then(|number| self.access.account(number));
            let default = self.access.has_default_system_account.then(|| "$SYS".to_owned());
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
        let mut remotes = settings.leaf_remotes.iter().map(|remote| &remote.account);
        if self.access.delegation == Delegation::Operator {
            if !leaf_users.is_empty() {
                return error("with an operator, leaf nodes log in with JWTs: remove their users".to_owned());
            }
            return remotes
                .find(|key| !key.starts_with('A') || nkeys::KeyPair::from_public_key(key).is_err())
                .map_or(Ok(()), |key| {
                    error(format!("a remote needs a public account key (A...), not '{key}'"))
                });
        }
        let is_known = |name: &&String| {
            name.is_empty() || self.access.accounts().iter().any(|account| account.name == **name)
        };
        let accepted = leaf_users
            .iter()
            .map(|(_, account)| account)
            .chain(settings.leaf_listener.iter().map(|listener| &listener.account));
        let with_domain =
            settings.default_domains.iter().map(|(account, _)| account).filter(|_| self.links.is_enabled);
        if let Some(name) = remotes.chain(accepted).chain(with_domain).find(|name| !is_known(name)) {
            return error(format!("account '{name}' is not defined: add it to accounts"));
        }
        let mut names = BTreeSet::new();
        leaf_users
            .iter()
            .find(|(user, _)| !names.insert(&user.name))
            .map_or(Ok(()), |(user, _)| error(format!("user '{}' is defined twice: remove one", user.name)))
    }

    /// A leaf node on the WebSocket listener must not get around the checks of either listener.
    fn accepts_websocket_leaves(&self) -> bool {
        let [leaf, websocket] = [Listener::Leaf, Listener::WebSocket].map(|listener| {
            self.tls
                .get(&listener)
                .filter(|tls| tls.clients.are_required())
                .map(|tls| (&tls.ca_file, &tls.crl_file, &tls.pinned_keys))
        });
        let has_own_users =
            self.access.asks_everyone(Transport::WebSocket) || self.access.websocket_no_auth_user.is_some();
        if leaf.is_some() { leaf == websocket } else { self.leaves_need_login() || !has_own_users }
    }

    /// Whether every leaf node must prove a secret. A user name alone is none.
    pub(super) fn leaves_need_login(&self) -> bool {
        match &self.links.leaf_users[..] {
            [] => self.access.asks_everyone(Transport::Tcp),
            users => users.iter().all(|(user, _)| user.credential != Credential::Password(Secret::new(""))),
        }
    }

    /// The users of the leaf listener: its own, or else the clients' users that may be leaf nodes.
    fn leaf_access(&self) -> Access {
        let mut access = Access::default();
        let is_mapped =
            self.tls.get(&Listener::Leaf).is_some_and(|tls| tls.clients == ClientCertificates::Mapped);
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
        let no_password = Credential::Password(Secret::new(""));
        // Nobody can log in as this user. It keeps the listener closed if all others are left out.
        access.add_user(User { ways: Transports::NONE, ..User::new("", no_password.clone(), 0) });
        for user in self.access.users() {
            let ways = self.trust.leaf_transports.get(&user.name).copied();
            let ways = ways.unwrap_or(if user.ways.plain { Transports::ALL } else { Transports::NONE });
            let needs_certificate =
                user.credential == no_password && self.access.by_certificate != Transports::NONE;
            if ways != Transports::NONE && (is_mapped || !needs_certificate) {
                let number = access.add_user(User { ways, ..user.clone() });
                if self.access.no_auth_user == Some(user.number) && ways == Transports::ALL {
                    access.no_auth_user = Some(number);
                }
            }
        }
        access
    }
}
