//! Authenticates clients of both dialects.

use super::principal::PendingAuth;
use super::sender::{Sender, Stage};
use crate::auth::{ClientInfo, Denial, Grant, Login, Method, Permissions, Protocol, UserMatch, Verification};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{AccountId, Nanos, PublisherId};
use crate::budget::memory_accounting::{MemoryKind, may_have};
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::control::{ConnectionEvent, ControlEvent};
use crate::event::turn::Turn;
use crate::metrics::Counter;
use crate::monitoring::incidents::{Severity, quoted};
use ringbolt_protocol::nats::connect::Credentials;
use std::rc::Rc;

/// Limit on the user name kept from an unauthenticated client.
const NAME_BYTES_MAX: usize = 300;

/// The pause for a client that logs in too often.
const RENEWAL_NANOS: u64 = 1_000_000_000;

/// The contents of a login.
pub struct AuthRequest<'a> {
    pub credentials: &'a Credentials,
    /// The nonce that the client had to sign.
    pub challenge: &'a [u8],
    pub program: &'a dyn Fn() -> ClientInfo,
}

/// An authenticated identity.
#[derive(Debug)]
pub enum Identity<'a> {
    /// Authentication is not required.
    Anyone,
    Listed(u32),
    Granted(&'a Grant),
}

pub type AuthResult<'a> = Result<Identity<'a>, Denial>;

impl Sender {
    /// Checks a login. `None` means that the result will come from another thread.
    pub fn authenticate(
        &mut self,
        request: &AuthRequest<'_>,
        bus: &Bus,
        turn: &mut Turn<'_>,
    ) -> Option<AuthResult<'static>> {
        debug_assert!(self.principal.pending_auth.is_none(), "a login is already pending");
        let (access, shown) = (bus.accounts.access(), request.credentials);
        let names = self.secured.as_ref().and_then(|secured| secured.names.as_ref());
        let how = self.connection_type();
        let method = access.method(shown, names, how);
        if !access.required(how) {
            self.principal.method = method;
            return Some(Ok(Identity::Anyone));
        }
        let name = shown.name();
        let name = name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned();
        let pending_auth = self.principal.pending_auth.insert(Box::new(PendingAuth {
            method,
            name,
            ..PendingAuth::default()
        }));
        let is_in_clear = self.secured.is_none() && self.peer.is_some_and(|peer| !peer.ip().is_loopback());
        let needs_tls = self.protocol == Protocol::Native || access.secures_all_dialects;
        if needs_tls && is_in_clear && shown.are_replayable() && !access.auth_plaintext {
            return Some(Err("a secret was sent without TLS: see auth_plaintext".into()));
        }
        let claim = access.claim(shown, request.challenge, names, how);
        // A capture blanks the secrets of a PROOF, so its replay needs the verdict as an event.
        let verification = match if self.protocol == Protocol::Native { claim } else { claim.compared() } {
            UserMatch::Nobody(why) => return Some(Err(why.into())),
            UserMatch::User(user) => {
                let identity = Identity::Listed(user);
                return (!self.awaits_seat(&identity, false, bus, turn)).then_some(Ok(identity));
            }
            UserMatch::Unproven(user, verification) => {
                pending_auth.user = Some(user);
                verification
            }
            UserMatch::Delegated => Verification::Login(Box::new(Login {
                at: PublisherId { shard: bus.sinks.own, connection: self.id },
                number: self.number,
                peer: self.peer,
                transport: self.transport,
                secured: self.secured.as_deref().cloned(),
                credentials: shown.clone(),
                challenge: request.challenge.to_vec(),
                program: (request.program)(),
                is_leaf: false,
                is_mqtt: self.protocol == Protocol::Mqtt,
            })),
        };
        turn.effects.verify.push((self.id, verification));
        None
    }

    /// Whether a login with valid credentials must wait for a seat in its account.
    pub fn awaits_seat(
        &mut self,
        identity: &Identity<'_>,
        is_leaf: bool,
        bus: &Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (account, user, grant) = match *identity {
            Identity::Granted(grant) => (Some(AccountId(grant.account)), None, Some(grant)),
            Identity::Listed(user) if !is_leaf => {
                (bus.accounts.user(user).map(|own| own.0), Some(user), None)
            }
            Identity::Listed(user) => (Some(self.account), Some(user), None),
            Identity::Anyone => (Some(self.account), None, None),
        };
        let waits = account.is_some_and(|account| self.claim_seat(account, (is_leaf, true), bus, turn));
        if waits {
            let pending = self.principal.pending_auth.get_or_insert_default();
            (pending.awaits_seat, pending.user, pending.grant) = (true, user, grant.cloned().map(Box::new));
        }
        waits
    }

    /// Pauses the client until the auth result arrives.
    pub fn await_auth_result(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        assert!(self.partial().is_empty(), "partial input is accounted for by stage");
        if self.stage == Stage::Ready {
            // A client that authenticates again gets a new login timeout.
            self.admitting_since = turn.now;
        }
        (self.stage, self.is_fast_path) = (Stage::Verifying, false);
        bus.sinks.delivery.pause(self.id, turn);
    }

    /// Applies an auth result. An error is the reason to close the connection.
    pub fn finish_auth(
        &mut self,
        auth_result: AuthResult<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), CloseReason> {
        let pending_auth = self.principal.pending_auth.take();
        if let Some(pending_auth) = &pending_auth {
            self.principal.method = pending_auth.method;
        }
        if let Err(mut denial) = auth_result.and_then(|identity| self.apply_identity(&identity, bus, turn)) {
            let (name, reason) =
                (denial.user.get_or_insert(pending_auth.unwrap_or_default().name), denial.reason);
            turn.counters.add(Counter::LoginsRefused, 1);
            if reason == CloseReason::Authorization {
                self.log_auth_failure(name, bus, turn);
            }
            bus.record(self.id, ConnectionEvent::Refused(denial), turn);
            return Err(reason);
        }
        turn.counters.add(Counter::LoginsAccepted, u64::from(pending_auth.is_some()));
        self.admit(bus);
        self.take_account_limits(bus);
        self.change_rates(bus, turn);
        if !std::mem::replace(&mut self.principal.is_announced, true) {
            bus.record(self.id, ConnectionEvent::Admitted, turn);
        } else if pending_auth.is_some() {
            bus.record(self.id, ConnectionEvent::Renewed, turn);
            // Each renewal adds to the event queue that all clients share.
            if bus.is_observed() && !self.lines.take_one(turn.now) {
                bus.buckets.wait_until(
                    self.id,
                    Nanos(turn.now.0 + RENEWAL_NANOS),
                    &mut bus.sinks.delivery,
                    turn,
                );
            }
        }
        Ok(())
    }

    /// Logs a failed login without its secrets.
    pub fn log_auth_failure(&self, name: &str, bus: &mut Bus, turn: &mut Turn<'_>) {
        let log_line = || match self.principal.method {
            Method::Token if name.is_empty() => "authentication error - Token \"[REDACTED]\"".to_owned(),
            _ if name.is_empty() => "authentication error".to_owned(),
            Method::Nkey => format!("authentication error - Nkey {}", quoted(name.as_bytes())),
            _ => format!("authentication error - User {}", quoted(name.as_bytes())),
        };
        bus.incidents.report(self.id, Severity::Error, true, log_line, turn);
    }

    /// Applies an identity. All clients pass through here, including anonymous ones.
    fn apply_identity(
        &mut self,
        identity: &Identity<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Denial> {
        match *identity {
            Identity::Anyone => {}
            Identity::Listed(number) => {
                let (account, permissions) =
                    bus.accounts.user(number).ok_or("the user was changed during the login")?;
                if !self.is_transport_allowed(number, bus) {
                    return Err("the user may not use this connection type".into());
                }
                self.enter(account, self.principal.user == Some(number), bus, turn)?;
                self.release_grant(bus, turn);
                (self.principal.user, self.principal.grant) = (Some(number), None);
                self.apply_permissions(permissions, bus, turn);
            }
            Identity::Granted(grant) => {
                let now = bus.identity.unix_epoch_nanos + turn.now.0;
                if grant.expiry.is_some_and(|(at, _)| at <= now)
                    || !bus.accounts.has(AccountId(grant.account))
                {
                    return Err("the grant expired during the login".into());
                }
                let is_same = self
                    .principal
                    .grant()
                    .is_some_and(|had| (had.account, &had.user) == (grant.account, &grant.user));
                self.enter(AccountId(grant.account), is_same, bus, turn)?;
                self.apply_grant(grant, bus, turn)?;
            }
        }
        Ok(())
    }

    /// Moves the client into an account. `is_same` means that its user is unchanged.
    fn enter(
        &mut self,
        account: AccountId,
        is_same: bool,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Denial> {
        debug_assert!(bus.accounts.has(account), "the user's account exists");
        debug_assert!(!is_same || account == self.account, "a user has one account");
        if is_same {
            return Ok(());
        }
        let renews = self.protocol == Protocol::Native && self.stage == Stage::Ready;
        if renews && account != self.account {
            return Err("a renewal cannot change the account".into());
        }
        // A NATS client that changes user loses its subscriptions and response permissions.
        if !renews && !bus.remove_few_subscriptions_of(self.id, turn) {
            return Err("cannot change user with many subscriptions or with ack groups".into());
        }
        self.update_delivery_checks(None, bus);
        self.account = account;
        Ok(())
    }

    /// Applies a grant for the client's current account.
    pub fn apply_grant(&mut self, grant: &Grant, bus: &mut Bus, turn: &mut Turn<'_>) -> Result<(), Denial> {
        assert_eq!(grant.account, self.account.0, "a grant cannot change the account");
        let bytes = grant.own_bytes();
        turn.charge(steps_of_text(bytes));
        let others = bus.sinks.memory.of(MemoryKind::Connections) - self.principal.bytes;
        if !may_have(0, bytes, others, bus.limits().numbers_bytes_max()) {
            return Err(Denial::new(CloseReason::Memory, "not enough memory for the user's permissions"));
        }
        let receiver = bus.sinks.delivery.receivers.get(self.id);
        if receiver.is_some_and(|receiver| receiver.subscriptions.count() > grant.subscriptions_max) {
            return Err(Denial::new(CloseReason::SubscriptionsMax, "the subscription limit is exceeded"));
        }
        self.forget_expiry(bus);
        bus.expiries.extend(grant.expiry.map(|(at, _)| (at, self.id)));
        let mut grant = grant.clone();
        let permissions = grant.permissions.take().map(|permissions| self.shared(permissions));
        (self.principal.user, self.principal.method) = (None, grant.method);
        self.principal.grant = Some(Box::new((grant, bytes)));
        self.apply_permissions(permissions, bus, turn);
        Ok(())
    }

    /// Reuses the allocation of unchanged permissions, so that pointer equality detects changes.
    fn shared(&self, permissions: Permissions) -> Rc<Permissions> {
        let known = self.principal.permissions().filter(|known| ***known == permissions);
        known.map_or_else(|| Rc::new(permissions), Rc::clone)
    }

    /// Releases the grant, but keeps its names for the log.
    pub fn release_grant(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.forget_expiry(bus);
        if let Some((grant, _)) = self.principal.grant.as_deref_mut() {
            grant.expiry = None;
            turn.effects.notices.push(ControlEvent::Left(self.id));
        }
    }

    fn forget_expiry(&self, bus: &mut Bus) {
        if let Some(at) = self.principal.expires() {
            bus.expiries.remove(&(at, self.id));
        }
    }
}
