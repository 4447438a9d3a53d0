//! Logins that wait for a shard, a resolver, a callout or a key. One address may take at most half of the
//! capacity that the others leave.

use super::callout::CalloutRequest;
use super::identity::Identity;
use super::jwt::claims::User;
use super::jwt::token::{AuthError, Token, is_signed};
use ringbolt_shard::auth::Login;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const WAITING_MAX: usize = 8192;

/// See [`Login::source`].
pub type Source = Option<IpAddr>;

/// A login after its signature checks. These are the slowest step and need no state, so they run outside the
/// auth service.
#[derive(Debug)]
pub struct VerifiedLogin {
    pub(super) login: Login,
    pub(super) user: Result<Token<User>, AuthError>,
    /// The client signed the nonce with the user's key.
    pub(super) has_seed: bool,
}

impl VerifiedLogin {
    pub fn new(mut login: Login) -> VerifiedLogin {
        let credentials = &mut login.credentials;
        if login.is_mqtt {
            // MQTT has one secret. As in nats-server, it is the password, the token and, if valid, the JWT.
            credentials.pass = format!("{}{}{}", credentials.pass, credentials.auth_token, credentials.jwt);
            credentials.auth_token.clone_from(&credentials.pass);
            credentials.jwt.clone_from(&credentials.pass);
        }
        let user =
            if credentials.jwt.is_empty() { Err("no JWT") } else { Token::<User>::decode(&credentials.jwt) };
        if login.is_mqtt && user.is_err() {
            credentials.jwt.clear();
        }
        let has_seed =
            user.as_ref().is_ok_and(|user| is_signed(&user.sub, &login.challenge, &credentials.sig));
        VerifiedLogin { login, user, has_seed }
    }
}

pub struct PendingLogin {
    pub login: Login,
    /// `None` until the callout responds or the token is verified, on a server without an operator.
    pub identity: Option<Identity>,
    pub has_seed: bool,
    pub request: Option<CalloutRequest>,
    /// The accounts that were looked up for this login.
    pub fetched: BTreeSet<String>,
    /// The deadline, and a serial number to break ties.
    pub until: (u64, u64),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum WaitReason {
    Barrier(u64),
    Account(String),
    /// The callout's response for this user key.
    Callout(String),
    /// The OpenID Connect provider may have added the key of the token.
    Keys,
    /// The peers of a full resolver may know that the account is deleted.
    Sync,
}

#[derive(Default)]
pub struct PendingLogins {
    all: BTreeMap<(u64, u64), (WaitReason, PendingLogin)>,
    by_awaited: BTreeSet<(WaitReason, (u64, u64))>,
    by_source: BTreeMap<Source, usize>,
}

impl PendingLogins {
    pub fn count(&self) -> usize {
        self.all.len()
    }

    pub fn has_capacity_for(&self, login: &Login) -> bool {
        self.by_source.get(&login.source()).unwrap_or(&0) + self.all.len() < WAITING_MAX
    }

    pub fn add(&mut self, wait_reason: WaitReason, pending: PendingLogin) {
        *self.by_source.entry(pending.login.source()).or_default() += 1;
        self.by_awaited.insert((wait_reason.clone(), pending.until));
        self.all.insert(pending.until, (wait_reason, pending));
        debug_assert_eq!(self.all.len(), self.by_awaited.len(), "each login has one wait reason");
    }

    /// The login with the earliest deadline among those waiting for this reason.
    pub fn first(&self, wait_reason: &WaitReason) -> Option<&PendingLogin> {
        let (found, until) = self.by_awaited.range((wait_reason.clone(), (0, 0))..).next()?;
        (found == wait_reason).then(|| &self.all[until].1)
    }

    pub fn take(&mut self, wait_reason: &WaitReason) -> Option<PendingLogin> {
        Some(self.remove(self.first(wait_reason)?.until).1)
    }

    pub fn due(&self) -> Option<u64> {
        self.all.keys().next().map(|&(at, _)| at)
    }

    pub fn take_overdue(&mut self, now: u64) -> Option<(WaitReason, PendingLogin)> {
        let first = *self.all.keys().next().filter(|(at, _)| *at <= now)?;
        Some(self.remove(first))
    }

    fn remove(&mut self, until: (u64, u64)) -> (WaitReason, PendingLogin) {
        let (wait_reason, pending) = self.all.remove(&until).expect("the login is pending");
        self.by_awaited.remove(&(wait_reason.clone(), until));
        let source = pending.login.source();
        if let Some(count @ 2..) = self.by_source.remove(&source) {
            self.by_source.insert(source, count - 1);
        }
        (wait_reason, pending)
    }
}
