//! Users, accounts and permissions, as plain data that the settings build and the shards query.

pub mod account_links;
pub mod account_policy;
mod certificates;
mod credentials;
pub mod grant;
pub mod import_mapping;
pub mod jwt_authority;
pub mod permissions;
mod task_rights;
mod task_visibility;
pub mod tls;
mod transport;
mod verification;

pub use account_links::{AccountLink, LinkKind, Mapping};
pub use grant::{ClientInfo, Delegation, Denial, Grant, Login, Method};
pub use permissions::{GroupName, Permissions, Responses, Rule, Rules};
pub(crate) use task_visibility::TaskObserver;
pub use transport::{ConnectionType, Dialect, Protocol, Transport, Transports, source};
pub use verification::{UserMatch, Verdict, Verification};

use account_policy::AccountPolicy;
use ringbolt_streams::AccountLimits;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name of the default account.
pub const GLOBAL_ACCOUNT: &str = "$G";

/// An invalid user number. Valid ones start at 1.
pub const NO_USER: u32 = 0;

/// The configured accounts and users. Shards refer to them by numbers that are never reused while the server
/// runs, not even for one that is removed and added again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Access {
    /// Sorted by number. [`GLOBAL_ACCOUNT`] is number 0.
    accounts: Vec<Account>,
    /// Sorted by number. If empty, access is unrestricted.
    users: Vec<User>,
    /// The user for clients that present no credentials.
    pub no_auth_user: Option<u32>,
    /// Overrides `no_auth_user` for WebSocket clients that do not speak MQTT.
    pub websocket_no_auth_user: Option<u32>,
    /// Overrides `no_auth_user` for MQTT clients, also over WebSocket.
    #[serde(default)]
    pub mqtt_no_auth_user: Option<u32>,
    /// The connection types that need no login, because all users are reserved for others.
    #[serde(default)]
    open: Transports,
    /// Imports between accounts.
    pub links: Vec<AccountLink>,
    /// The transports on which certificates are mapped to users.
    pub by_certificate: Transports,
    /// MQTT clients are identified by certificates that the WebSocket listener does not check.
    #[doc(hidden)]
    #[serde(default)]
    pub refuses_mqtt_websocket: bool,
    pub delegation: Delegation,
    /// The account whose clients monitor and administer the server.
    pub system_account: Option<u16>,
    /// Clients may ask `$SYS.REQ` about their own user and account even without a `system_account`.
    pub has_default_system_account: bool,
    /// There is an audit log.
    pub is_audited: bool,
    /// Remote clients may send secrets without TLS.
    pub auth_plaintext: bool,
    /// NATS and MQTT clients need `auth_plaintext` too, as they do not in the place of nats-server.
    #[serde(default)]
    pub secures_all_dialects: bool,
    /// NATS clients may send and receive headers.
    pub nats_headers: bool,
    /// The percentage of sampled traces for which spans are recorded.
    pub span_percent: u8,
    given: IssuedIds,
}

/// The numbers issued so far, including retired ones.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
struct IssuedIds {
    accounts: u32,
    users: u32,
}

/// An isolated subject namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Account {
    pub name: String,
    pub number: u16,
    /// `None` disables streams for the account.
    pub streams: Option<AccountLimits>,
    pub policy: AccountPolicy,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct User {
    /// Assigned by [`Access::add_user`].
    pub number: u32,
    /// The name, or the public nkey; empty for a token.
    pub name: String,
    pub credential: Credential,
    pub account: u16,
    /// `None` allows everything.
    pub permissions: Option<Permissions>,
    pub ways: Transports,
}

/// How a user authenticates.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Credential {
    Password(Secret),
    Token(Secret),
    /// The client signs the server's nonce.
    Nkey,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Secret {
    Plain(String),
    Bcrypt(String),
}

impl User {
    pub fn new(name: &str, credential: Credential, account: u16) -> User {
        User {
            number: 0,
            name: name.to_owned(),
            credential,
            account,
            permissions: None,
            ways: Transports::ALL,
        }
    }

    /// Whether name, credential, transports and account are equal.
    fn is_same(&self, other: &User) -> bool {
        let who = |user: &User| (user.account, user.ways);
        who(self) == who(other) && (&self.name, &self.credential) == (&other.name, &other.credential)
    }

    fn key(&self) -> (&str, bool, Transports) {
        (&self.name, self.credential == Credential::Nkey, self.ways)
    }
}

impl Credential {
    /// Whether the secret is stored unhashed.
    pub fn is_plain(&self) -> bool {
        matches!(self, Credential::Password(Secret::Plain(_)) | Credential::Token(Secret::Plain(_)))
    }
}

/// Secrets stay out of logs.
impl std::fmt::Debug for Credential {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Credential::Password(_) => "Password",
            Credential::Token(_) => "Token",
            Credential::Nkey => "Nkey",
        })
    }
}

impl Secret {
    /// Parses a secret from a settings file.
    pub fn new(text: &str) -> Secret {
        let bcrypt = ["$2a$", "$2b$", "$2x$", "$2y$"].iter().any(|prefix| text.starts_with(prefix));
        if bcrypt { Secret::Bcrypt(text.to_owned()) } else { Secret::Plain(text.to_owned()) }
    }
}

impl Default for Access {
    fn default() -> Access {
        Access {
            accounts: vec![Account {
                name: GLOBAL_ACCOUNT.to_owned(),
                number: 0,
                streams: None,
                policy: AccountPolicy::default(),
            }],
            users: Vec::new(),
            no_auth_user: None,
            links: Vec::new(),
            websocket_no_auth_user: None,
            mqtt_no_auth_user: None,
            open: Transports::NONE,
            by_certificate: Transports::NONE,
            refuses_mqtt_websocket: false,
            delegation: Delegation::None,
            system_account: None,
            has_default_system_account: false,
            is_audited: false,
            auth_plaintext: false,
            secures_all_dialects: false,
            nats_headers: true,
            span_percent: 0,
            given: IssuedIds { accounts: 1, users: 0 },
        }
    }
}

impl Access {
    /// A copy with plain secrets replaced by `hide` and hashes cleared. If clients' secrets are replaced the
    /// same way, all decisions that need no verification stay the same.
    pub fn with_secrets_hidden(&self, hide: impl Fn(&str) -> String) -> Access {
        let mut hidden = self.clone();
        for user in &mut hidden.users {
            if let Credential::Password(secret) | Credential::Token(secret) = &mut user.credential {
                match secret {
                    Secret::Plain(text) => *text = hide(text),
                    Secret::Bcrypt(hash) => hash.clear(),
                }
            }
        }
        hidden
    }

    /// Whether clients on this transport must map to a user.
    pub fn required(&self, how: impl Into<ConnectionType>) -> bool {
        self.delegation != Delegation::None || !self.users.is_empty() && !self.open.has(how)
    }

    /// Whether some clients log in, so that not all are the same user.
    pub fn has_logins(&self) -> bool {
        self.delegation != Delegation::None || !self.users.is_empty()
    }

    /// The user for clients on this transport that present no credentials.
    pub fn unnamed(&self, how: impl Into<ConnectionType>) -> Option<u32> {
        let ConnectionType { transport, is_mqtt } = how.into();
        let of_websocket = self.websocket_no_auth_user.filter(|_| transport == Transport::WebSocket);
        let of_listener = if is_mqtt { self.mqtt_no_auth_user } else { of_websocket };
        of_listener.or(self.no_auth_user)
    }

    /// Whether all clients on this transport must present credentials.
    pub fn asks_everyone(&self, how: impl Into<ConnectionType>) -> bool {
        let how = how.into();
        self.required(how) && self.unnamed(how).is_none()
    }

    /// Whether connected clients are unaffected if `other` replaces this configuration.
    pub fn has_same_users(&self, other: &Access) -> bool {
        let unnamed = |access: &Access| {
            (access.no_auth_user, access.websocket_no_auth_user, access.mqtt_no_auth_user, access.open)
        };
        self.users == other.users
            && unnamed(self) == unnamed(other)
            && self.delegation == other.delegation
            && (self.delegation == Delegation::None || self.accounts == other.accounts)
    }

    /// Adds the only WebSocket user, who cannot use other transports. MQTT clients keep their users, and need
    /// this one only if they would otherwise get in without a login.
    pub fn reserve_websocket_for(&mut self, user: User) {
        let is_mqtt_open = !self.required(ConnectionType::MQTT);
        self.reserve(|how| how.transport == Transport::WebSocket && (!how.is_mqtt || is_mqtt_open), user);
    }

    /// Adds the only MQTT user, who cannot use other dialects.
    #[doc(hidden)]
    pub fn reserve_mqtt_for(&mut self, user: User) {
        self.reserve(|how| how.is_mqtt, user);
    }

    fn reserve(&mut self, is_reserved: impl Fn(ConnectionType) -> bool, user: User) {
        let open = if self.users.is_empty() { Transports::ALL } else { self.open };
        self.open = open.filtered(|how| !is_reserved(how));
        self.users.iter_mut().for_each(|other| other.ways = other.ways.filtered(|how| !is_reserved(how)));
        self.add_user(User { ways: Transports::ALL.filtered(is_reserved), ..user });
    }

    /// Keeps a user from logging in, except where it is the user for clients without credentials.
    #[doc(hidden)]
    pub fn disable_login(&mut self, number: u32) {
        if let Some(place) = self.place_of_user(number) {
            self.users[place].ways = self.users[place].ways.filtered(|how| self.unnamed(how) == Some(number));
        }
    }

    /// Whether any client authenticates by signing a nonce.
    pub fn wants_nonce(&self) -> bool {
        self.delegation == Delegation::Operator
            || self.users.iter().any(|user| user.credential == Credential::Nkey)
    }

    pub fn allow_streams(&mut self, number: u16, limits: Option<AccountLimits>) {
        if let Some(account) = self.accounts.iter_mut().rfind(|account| account.number == number) {
            account.streams = limits;
        }
    }

    pub fn policy_mut(&mut self, number: u16) -> Option<&mut AccountPolicy> {
        let place = self.accounts.binary_search_by_key(&number, |account| account.number).ok()?;
        Some(&mut self.accounts[place].policy)
    }

    pub fn accounts(&self) -> &[Account] {
        &self.accounts
    }

    pub fn users(&self) -> &[User] {
        &self.users
    }

    /// Finds or creates an account and returns its number. `None` if the numbers are exhausted.
    pub fn add_account(&mut self, name: &str) -> Option<u16> {
        if let Some(account) = self.accounts.iter().find(|account| account.name == name) {
            return Some(account.number);
        }
        self.push_account(name)
    }

    /// Adds an account that is known to be new.
    pub fn push_account(&mut self, name: &str) -> Option<u16> {
        let number = next_account(&mut self.given)?;
        assert!(self.accounts.last().is_none_or(|last| last.number < number), "accounts are sorted");
        self.accounts.push(Account {
            name: name.to_owned(),
            number,
            streams: None,
            policy: AccountPolicy::default(),
        });
        Some(number)
    }

    /// Keeps the accounts of `before`, because an operator's accounts are not in the settings.
    pub fn keep_accounts_of(&mut self, before: &Access) {
        self.accounts.clone_from(&before.accounts);
        self.given.accounts = before.given.accounts;
    }

    /// Returns the user's number.
    pub fn add_user(&mut self, user: User) -> u32 {
        let number = next_user(&mut self.given);
        assert!(self.users.last().is_none_or(|last| last.number < number), "users are sorted");
        self.users.push(User { number, ..user });
        number
    }

    pub fn add_users(&mut self, users: Vec<User>) {
        for user in users {
            self.add_user(user);
        }
    }

    pub fn account(&self, number: u16) -> Option<&Account> {
        let place = self.accounts.binary_search_by_key(&number, |account| account.number).ok()?;
        Some(&self.accounts[place])
    }

    /// The user's index in [`Access::users`].
    pub fn place_of_user(&self, number: u32) -> Option<usize> {
        self.users.binary_search_by_key(&number, |user| user.number).ok()
    }

    pub fn user(&self, number: u32) -> Option<&User> {
        Some(&self.users[self.place_of_user(number)?])
    }

    /// The exclusive upper bound of account numbers.
    pub fn account_numbers(&self) -> usize {
        self.given.accounts as usize
    }

    /// Adopts secrets that are unchanged but encoded differently, so that their clients stay authenticated.
    pub fn take_over_secrets(&mut self, now: &Access, mut says_same: impl FnMut(&Secret, &Secret) -> bool) {
        let written: BTreeMap<_, &Credential> =
            now.users.iter().map(|user| (user.key(), &user.credential)).collect();
        for user in &mut self.users {
            let Some(&written) = written.get(&user.key()) else { continue };
            let same = match (&user.credential, written) {
                (Credential::Password(before), Credential::Password(now))
                | (Credential::Token(before), Credential::Token(now)) => {
                    before != now && says_same(before, now)
                }
                _ => false,
            };
            if same {
                user.credential = written.clone();
            }
        }
    }

    /// Renumbers for a reload: known accounts and users keep their numbers, and new ones get unused numbers.
    pub fn succeed(&mut self, before: &Access) -> Result<(), String> {
        let mut given = before.given;
        let known: BTreeMap<&str, u16> =
            before.accounts.iter().map(|account| (&*account.name, account.number)).collect();
        let mut renumbered = BTreeMap::new();
        for account in &mut self.accounts {
            let number = known.get(&*account.name).copied().or_else(|| next_account(&mut given));
            let number = number.ok_or("account numbers are exhausted: restart the server")?;
            renumbered.insert(account.number, number);
            account.number = number;
        }
        self.system_account = self.system_account.map(|number| renumbered[&number]);
        self.links.iter_mut().for_each(|link| {
            (link.from, link.to) = (renumbered[&link.from], renumbered[&link.to]);
        });
        let known: BTreeMap<_, &User> = before.users.iter().map(|user| (user.key(), user)).collect();
        let mut numbers = BTreeMap::new();
        for user in &mut self.users {
            user.account = renumbered[&user.account];
            let same = known.get(&user.key()).filter(|other| other.is_same(user));
            let number = same.map_or_else(|| next_user(&mut given), |same| same.number);
            numbers.insert(user.number, number);
            user.number = number;
        }
        for unnamed in [&mut self.no_auth_user, &mut self.websocket_no_auth_user, &mut self.mqtt_no_auth_user]
        {
            *unnamed = unnamed.and_then(|number| numbers.get(&number).copied());
        }
        self.accounts.sort_unstable_by_key(|account| account.number);
        self.users.sort_unstable_by_key(|user| user.number);
        assert!(
            self.accounts.windows(2).all(|pair| pair[0].number < pair[1].number),
            "duplicate account number"
        );
        self.given = given;
        Ok(())
    }
}

fn next_account(given: &mut IssuedIds) -> Option<u16> {
    let number = u16::try_from(given.accounts).ok()?;
    given.accounts += 1;
    Some(number)
}

fn next_user(given: &mut IssuedIds) -> u32 {
    given.users += 1;
    given.users
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringbolt_protocol::nats::Connect;

    fn access() -> Access {
        let password = |secret| Credential::Password(Secret::new(secret));
        with_users(&[
            ("ann", password("secret"), 0),
            ("bob", password("$2a$04$x"), 0),
            ("UKEY", Credential::Nkey, 0),
            ("", Credential::Token(Secret::new("t0ken")), 0),
            ("guest", password("guest"), 0),
        ])
    }

    fn with_users(users: &[(&str, Credential, u16)]) -> Access {
        let mut access = Access::default();
        for (name, credential, account) in users {
            access.add_user(User::new(name, credential.clone(), *account));
        }
        access
    }

    fn claim(json: &str) -> UserMatch {
        let mut options = Connect::default();
        options.merge(json.as_bytes()).expect("options");
        let guest = Some(5);
        Access { no_auth_user: guest, ..access() }
            .claim(options.credentials(), b"nonce", None, Transport::Tcp)
            .compared()
    }

    #[test]
    fn a_client_is_who_it_proves_to_be() {
        assert_eq!(claim(r#"{"user":"ann","pass":"secret"}"#), UserMatch::User(1));
        assert_eq!(claim(r#"{"auth_token":"t0ken"}"#), UserMatch::User(4));
        assert_eq!(claim("{}"), UserMatch::User(5));
        for wrong in [
            r#"{"user":"ann","pass":"secreT"}"#,
            r#"{"user":"ann"}"#,
            r#"{"user":"","pass":"secret"}"#,
            r#"{"user":"eve","pass":"x"}"#,
            r#"{"auth_token":"secret"}"#,
            r#"{"nkey":"ann","sig":"x"}"#,
            r#"{"jwt":"x"}"#,
        ] {
            assert!(matches!(claim(wrong), UserMatch::Nobody(_)), "{wrong}");
        }
    }

    #[test]
    fn slow_verifications_are_offloaded() {
        let bcrypt = Verification::Bcrypt { hash: "$2a$04$x".to_owned(), secret: "p".to_owned() };
        assert_eq!(claim(r#"{"user":"bob","pass":"p"}"#), UserMatch::Unproven(2, bcrypt));
        let signature = Verification::Signature {
            public_key: "UKEY".to_owned(),
            message: b"nonce".to_vec(),
            signature: "s".to_owned(),
        };
        assert_eq!(claim(r#"{"nkey":"UKEY","sig":"s"}"#), UserMatch::Unproven(3, signature));
    }

    fn with_accounts(names: &[&str]) -> Access {
        let mut access = Access::default();
        for name in names {
            let number = access.add_account(name).expect("a number is free");
            access.add_user(User::new(name, Credential::Password(Secret::new("p")), number));
        }
        access
    }

    fn numbers(access: &Access) -> Vec<(&str, u16)> {
        access.accounts().iter().map(|account| (&*account.name, account.number)).collect()
    }

    #[test]
    fn a_number_stands_for_the_same_account_for_ever() {
        let mut access = Access::default();
        for (names, expected) in [
            (&["A"][..], &[("$G", 0), ("A", 1)][..]),
            (&["A", "B"], &[("$G", 0), ("A", 1), ("B", 2)]),
            (&["A", "C", "B"], &[("$G", 0), ("A", 1), ("B", 2), ("C", 3)]),
            (&["C"], &[("$G", 0), ("C", 3)]),
            (&["B", "C", "A"], &[("$G", 0), ("C", 3), ("B", 4), ("A", 5)]),
        ] {
            let mut next = with_accounts(names);
            let link = AccountLink {
                kind: LinkKind::Stream,
                from: next.add_account(names[0]).expect("the account exists"),
                pattern: "x".to_owned(),
                to: 0,
                mapping: Mapping::Same,
                allows_trace: false,
            };
            next.links.push(link);
            next.succeed(&access).expect("a number is free");
            assert_eq!(numbers(&next), expected);
            let from = next.account(next.links[0].from).expect("an account");
            assert_eq!(from.name, names[0], "links are renumbered");
            for user in next.users() {
                let account = next.account(user.account).expect("an account");
                assert_eq!(account.name, user.name, "users are renumbered");
            }
            access = next;
        }
        assert_eq!(access.account(2), None, "the first B was removed");
    }

    #[test]
    fn a_user_keeps_its_number_as_long_as_it_is_proven_alike_in_the_same_account() {
        let password = |secret| Credential::Password(Secret::new(secret));
        let before = with_users(&[("ann", password("a"), 0), ("bob", password("b"), 0)]);
        let number = |access: &Access, name: &str| {
            access.users().iter().find(|user| user.name == name).map(|user| user.number)
        };
        for (bob, kept) in [
            (("bob", password("b"), 0), true),
            (("bob", password("c"), 0), false),
            (("bob", Credential::Nkey, 0), false),
            (("bob", password("b"), 1), false),
        ] {
            let mut now = with_users(&[("eve", password("b"), 0), bob, ("ann", password("a"), 0)]);
            now.add_account("A");
            now.no_auth_user = number(&now, "ann");
            now.succeed(&before).expect("a number is free");
            assert_eq!(number(&now, "ann"), Some(1));
            assert_eq!(now.no_auth_user, Some(1));
            assert_eq!(number(&now, "bob") == Some(2), kept, "{now:?}");
            let fresh = number(&now, "eve").expect("a user");
            assert!(fresh > 2 && now.place_of_user(fresh).is_some(), "{now:?}");
        }
    }

    #[test]
    fn numbers_of_accounts_are_not_given_again_when_they_run_out() {
        let mut before = Access::default();
        before.given.accounts = u32::from(u16::MAX);
        let mut last = with_accounts(&["A"]);
        last.succeed(&before).expect("the last number");
        assert_eq!(last.account(u16::MAX).map(|account| &*account.name), Some("A"));
        with_accounts(&["A"]).succeed(&last).expect("no number is needed");
        let error = with_accounts(&["A", "B"]).succeed(&last).expect_err("numbers are exhausted");
        assert!(error.contains("restart"), "{error}");
    }
}
