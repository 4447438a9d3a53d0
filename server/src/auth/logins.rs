//! Decides logins. A login that had to wait is evaluated again from the start.

use super::AuthService;
use super::callout::CalloutRequest;
use super::identity::{Identity, account_key};
use super::jwt::token::{Token, is_key};
use super::oidc::{KeysRead, Unverified};
use super::output::Output;
use super::pending_logins::{PendingLogin, VerifiedLogin, WaitReason};
use super::resolver_sync;
use super::sessions::connections_max;
use ringbolt_shard::auth::{Denial, Grant, Login};
use ringbolt_shard::control::{ControlCommand, SystemMessage};
use ringbolt_shard::{AccountId, CloseReason};
use std::collections::BTreeSet;

enum NotGranted {
    Wait(WaitReason),
    Denied(Denial),
}

impl<D: Into<Denial>> From<D> for NotGranted {
    fn from(denial: D) -> NotGranted {
        NotGranted::Denied(denial.into())
    }
}

/// A failure that is not the client's fault. It gets no error message, so that it reconnects.
fn retry_later(cause: &str) -> Denial {
    Denial::new(CloseReason::Throttled, cause)
}

impl AuthService {
    pub(super) fn login(&mut self, VerifiedLogin { mut login, user, has_seed }: VerifiedLogin, now: u64) {
        let trust = &self.registry.trust;
        let identity = if !self.waiting.has_capacity_for(&login) {
            Err(retry_later("too many pending logins"))
        } else if !trust.operators.is_empty() {
            let user = if user.is_err() && !trust.sentinel.is_empty() {
                login.credentials.jwt.clone_from(&trust.sentinel);
                Token::decode(&trust.sentinel)
            } else {
                user
            };
            user.map(|user| Some(Identity::Jwt(Box::new(user)))).map_err(Denial::from)
        } else {
            Ok(None)
        };
        self.logins += 1;
        let until = (now + self.timeout_nanos, self.logins);
        match identity {
            Ok(identity) => self.try_login(
                PendingLogin { login, identity, has_seed, request: None, fetched: BTreeSet::new(), until },
                now,
            ),
            Err(denial) => self.send_result(&login, Err(denial)),
        }
    }

    pub(super) fn resume_logins(&mut self, wait_reason: &WaitReason, now: u64) {
        while let Some(pending) = self.waiting.take(wait_reason) {
            self.try_login(pending, now);
        }
    }

    /// Decides the logins that need not wait for the resolver's peers any longer.
    pub(super) fn resume_after_sync(&mut self, now: u64) {
        for pending in Vec::from_iter(std::iter::from_fn(|| self.waiting.take(&WaitReason::Sync))) {
            self.try_login(pending, now);
        }
    }

    /// Decides the logins that wait for keys. One that came during this reading may wait for the next.
    pub(super) fn take_keys(&mut self, KeysRead { from, keys, request }: KeysRead, now: u64) {
        if self.registry.trust.oidc.as_ref().is_none_or(|oidc| oidc.jwks != from) {
            return;
        }
        let has_failed = keys.is_none();
        if let Some(keys) = keys {
            (self.keys, self.keys_after_login) = (keys, request);
        }
        let waiting = Vec::from_iter(std::iter::from_fn(|| self.waiting.take(&WaitReason::Keys)));
        for pending in waiting {
            if !has_failed {
                self.try_login(pending, now);
            } else if pending.until.1 <= request {
                self.send_result(
                    &pending.login,
                    Err(retry_later("the OIDC keys cannot be read: check oidc.jwks")),
                );
            } else {
                self.waiting.add(WaitReason::Keys, pending);
            }
        }
    }

    /// A token is refused for its signature only by keys that were read after it had arrived.
    fn verify_token(&mut self, pending: &PendingLogin) -> Result<Identity, NotGranted> {
        let (credentials, number) = (&pending.login.credentials, pending.until.1);
        let token = if credentials.jwt.is_empty() { &credentials.auth_token } else { &credentials.jwt };
        match self.keys.verify(token) {
            Ok(claims) => Ok(Identity::Oidc(claims)),
            Err(Unverified::NotJwt) => Err("the token is not a JWT".into()),
            Err(Unverified::ByTheseKeys(_)) if number > self.keys_after_login => {
                self.registry.outputs.push(Output::FetchKeys(number));
                Err(NotGranted::Wait(WaitReason::Keys))
            }
            Err(_) if self.keys.is_empty() => {
                Err(retry_later("no OIDC signing key is loaded: check oidc.jwks").into())
            }
            Err(Unverified::ByTheseKeys(why)) => Err(why.into()),
        }
    }

    /// Handles a failed account lookup. The users of that account must retry later.
    pub(super) fn resume_without_account(&mut self, key: &str, now: u64) {
        while let Some(pending) = self.waiting.take(&WaitReason::Account(key.to_owned())) {
            if pending.identity.iter().flat_map(Identity::users).any(|user| account_key(user) == key) {
                self.send_result(&pending.login, Err(retry_later("the account resolver failed")));
            } else {
                self.try_login(pending, now);
            }
        }
    }

    pub(super) fn expire_logins(&mut self, now: u64) {
        while let Some((wait_reason, pending)) = self.waiting.take_overdue(now) {
            let denial = match wait_reason {
                WaitReason::Barrier(barrier) => {
                    let shard = self
                        .reached
                        .iter()
                        .position(|&reached| reached < barrier)
                        .expect("a shard has not reached the barrier");
                    let warning =
                        format!("shard {shard} is slow to apply an account update, which delays logins");
                    self.registry.outputs.push(Output::Warning(warning.clone()));
                    retry_later(&warning)
                }
                WaitReason::Account(_) | WaitReason::Sync => retry_later("the account resolver timed out"),
                WaitReason::Keys => retry_later("the OIDC provider did not send its keys in time"),
                // Some services reject a login by not responding.
                WaitReason::Callout(_) => "the auth callout timed out".into(),
            };
            self.send_result(&pending.login, Err(denial));
        }
    }

    /// Handles a message to the server's inbox. Only the account that got the request may respond.
    pub(super) fn handle_response(&mut self, message: &SystemMessage, now: u64) {
        let Some(key) = message.subject.strip_prefix(&self.server.inbox("")) else { return };
        if let Some(token) = key.strip_prefix(resolver_sync::INBOX) {
            if Some(message.account) == self.system_account {
                self.handle_sync_reply(token, &message.payload, now);
            }
            return;
        }
        // Several peers may answer, and the first need not have the newest JWT.
        let is_wanted = self.fetching.contains_key(key)
            || self.shares_accounts() && self.registry.account_jwt(key).is_some();
        if Some(message.account) == self.system_account && is_wanted && !message.payload.is_empty() {
            return self.fetched(key, Ok(Some(String::from_utf8_lossy(&message.payload).into_owned())), now);
        }
        let wait_reason = WaitReason::Callout(key.to_owned());
        let request = self.waiting.first(&wait_reason).and_then(|pending| pending.request.clone());
        let Some(request) = request.filter(|request| request.account == message.account) else { return };
        let mut pending = self.waiting.take(&wait_reason).expect("looked up above");
        let account_jwt = self.registry.account_jwt(&request.issuer);
        let may_sign = |key: &str| {
            key == request.issuer || account_jwt.is_some_and(|account_jwt| account_jwt.signer(key).is_some())
        };
        match request.handle_response(&message.payload, &self.server, may_sign, now) {
            Ok(user) => {
                let sentinel =
                    if let Some(Identity::Jwt(sentinel)) = pending.identity { Some(sentinel) } else { None };
                pending.identity = Some(Identity::Callout { user: Box::new(user), sentinel });
                self.try_login(pending, now);
            }
            Err(denial) => self.send_result(&pending.login, Err(denial)),
        }
    }

    fn try_login(&mut self, mut pending: PendingLogin, now: u64) {
        match self.decide(&mut pending, now) {
            Ok(grant) => self.send_result(&pending.login, Ok(Box::new(grant))),
            Err(NotGranted::Wait(wait_reason)) => self.waiting.add(wait_reason, pending),
            Err(NotGranted::Denied(mut denial)) => {
                denial.user = match &pending.identity {
                    Some(Identity::Oidc(claims)) => claims["sub"].as_str().map(str::to_owned),
                    identity => identity.iter().flat_map(Identity::users).next().map(|user| user.sub.clone()),
                };
                self.send_result(&pending.login, Err(denial));
            }
        }
    }

    fn send_result(&mut self, login: &Login, verdict: Result<Box<Grant>, Denial>) {
        self.registry
            .outputs
            .push(Output::To(login.at.shard, ControlCommand::Verdict(login.at.connection, verdict)));
    }

    fn decide(&mut self, pending: &mut PendingLogin, now: u64) -> Result<Grant, NotGranted> {
        if pending.identity.is_none() && self.registry.trust.callout.is_none() {
            pending.identity = Some(self.verify_token(pending)?);
        }
        let Some(identity) = &pending.identity else { return Err(self.start_callout(pending, now)) };
        for user in identity.users() {
            self.ensure_loaded(account_key(user), &pending.login, &mut pending.fetched, now)?;
        }
        // An unauthenticated client gets only the generic close reason.
        let (mut grant, user_limits) =
            identity.grant(&self.registry, now).map_err(|denial| Denial::from(&*denial.why))?;
        if matches!(identity, Identity::Jwt(_)) && !user_limits.bearer_token && !pending.has_seed {
            return Err("the nonce signature is invalid: the client's seed must match its JWT".into());
        }
        let time_window_end = user_limits.admit(&pending.login, now)?;
        if identity.uses_callout(&self.registry) {
            return Err(self.start_callout(pending, now));
        }
        let limit = connections_max(identity, pending.login.is_leaf, &self.registry);
        if self.sessions.others(grant.account, &pending.login) >= limit {
            let account = identity.users().next().map(account_key).unwrap_or_default();
            let message = format!("account {account} has reached its limit of {limit} connections");
            return Err(Denial::new(CloseReason::AccountConnectionsMax, &message).into());
        }
        grant.end_by(time_window_end, CloseReason::Expired);
        self.sessions.begin(&pending.login, identity.clone(), &grant, time_window_end);
        Ok(grant)
    }

    /// Loads an account and its imports, if it exists, and waits until every shard has its current version.
    fn ensure_loaded(
        &mut self,
        key: &str,
        login: &Login,
        fetched: &mut BTreeSet<String>,
        now: u64,
    ) -> Result<(), NotGranted> {
        if !is_key(key, "A") {
            return Err("issuer_account is not a public account key".into());
        }
        if self.awaits_sync(key) {
            return Err(NotGranted::Wait(WaitReason::Sync));
        }
        let is_new = self.registry.account_jwt(key).is_none();
        match is_new.then(|| self.registry.stored(key)) {
            Some(Ok(Some(account_jwt))) => drop(self.registry.install(account_jwt, now)),
            Some(Err(cause)) if !self.can_fetch() => return Err(cause.as_str().into()),
            _ => {}
        }
        if self.can_fetch() {
            let account_jwt =
                self.registry.account_jwt(key).filter(|account_jwt| !account_jwt.token.has_expired(now));
            // Only the login that loads an account waits for its exporters, because one of them may never
            // resolve.
            let exporters = account_jwt
                .iter()
                .flat_map(|account_jwt| &account_jwt.imports)
                .map(|import| &import.exporter);
            let missing =
                exporters.filter(|exporter| fetched.contains(key) && self.fetching.contains_key(*exporter));
            let mut missing = missing.map(String::as_str).chain(account_jwt.is_none().then_some(key));
            if let Some(missing) = missing.find(|key| !fetched.contains(*key)).map(str::to_owned) {
                if !self.fetch_for(&missing, login.source(), now) {
                    return Err(retry_later("too many pending account lookups").into());
                }
                fetched.insert(missing.clone());
                return Err(NotGranted::Wait(WaitReason::Account(missing)));
            }
            if is_new {
                self.fetch_exporters_of(key, now);
            }
            if is_new && self.shares_accounts() && self.registry.account_jwt(key).is_some() {
                self.fetch(key, None, now);
            }
        }
        self.set_barrier();
        match self.registry.entries.get(key) {
            Some(entry) if entry.barrier > self.reached_by_all() => {
                Err(NotGranted::Wait(WaitReason::Barrier(entry.barrier)))
            }
            _ => Ok(()),
        }
    }

    fn start_callout(&mut self, pending: &mut PendingLogin, now: u64) -> NotGranted {
        let (registry, sentinel) = (&self.registry, pending.identity.iter().flat_map(Identity::users).next());
        let (account, issuer, xkey) = match sentinel.and_then(|user| registry.account_jwt(account_key(user)))
        {
            Some(account_jwt) => {
                (&account_jwt.token.sub, &account_jwt.token.sub, &account_jwt.token.nats.authorization.xkey)
            }
            None => {
                let callout = registry.trust.callout.as_ref().expect("only callout logins have no identity");
                (&callout.account, &callout.issuer, &callout.xkey)
            }
        };
        let (account, user) =
            (AccountId(registry.entries[account].number), nkeys::KeyPair::new_user().public_key());
        let request =
            CalloutRequest { account, issuer: issuer.clone(), xkey: xkey.clone(), user: user.clone() };
        let message = request.encode(&pending.login, sentinel, &self.server, now, pending.until.0);
        self.registry
            .outputs
            .push(Output::To(pending.login.at.shard, ControlCommand::Publish(Box::new(message))));
        pending.request = Some(request);
        NotGranted::Wait(WaitReason::Callout(user))
    }
}
