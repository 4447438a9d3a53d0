//! Connections that have a grant, and their revalidation after a change.

use super::identity::{Identity, account_key};
use super::jwt::account_validation::AccountJwt;
use super::jwt::claims::{SigningKey, to_limit};
use super::output::Output;
use super::registry::Registry;
use ringbolt_shard::auth::Grant;
use ringbolt_shard::auth::Login;
use ringbolt_shard::control::ControlCommand;
use ringbolt_shard::{CloseReason, PublisherId};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The limit on updated grants per change and account. The remaining clients must reconnect.
const AMENDED_BYTES_MAX: usize = 64 << 20;

struct Session {
    identity: Identity,
    account: u16,
    is_leaf: bool,
    /// False if only a delayed MQTT will remains, which counts towards no limit.
    is_connected: bool,
    /// The order of login.
    serial: u64,
    time_window_end: Option<u64>,
    /// A hash of the grant, which itself may be large.
    digest: [u8; 32],
}

#[derive(Default)]
pub struct Sessions {
    all: BTreeMap<PublisherId, Session>,
    /// By account, and whether they are leaf nodes.
    counts: BTreeMap<(u16, bool), usize>,
    serial: u64,
}

impl Sessions {
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// The number of an account's other sessions of the same kind.
    pub fn others(&self, account: u16, &Login { at, is_leaf, .. }: &Login) -> usize {
        let own = self.all.get(&at).is_some_and(|own| own.account == account);
        self.counts.get(&(account, is_leaf)).map_or(0, |count| count - usize::from(own))
    }

    pub fn begin(
        &mut self,
        &Login { at, is_leaf, .. }: &Login,
        identity: Identity,
        grant: &Grant,
        time_window_end: Option<u64>,
    ) {
        self.end(at);
        self.serial += 1;
        *self.counts.entry((grant.account, is_leaf)).or_default() += 1;
        self.all.insert(
            at,
            Session {
                identity,
                account: grant.account,
                is_leaf,
                is_connected: true,
                serial: self.serial,
                time_window_end,
                digest: digest(grant),
            },
        );
    }

    pub fn end(&mut self, at: PublisherId) {
        if let Some(mut session) = self.all.remove(&at) {
            session.disconnect(&mut self.counts);
        }
    }

    /// Ends the session of a closed connection, unless its will waits.
    pub fn leave(&mut self, at: PublisherId) {
        if self.all.get(&at).is_some_and(|session| session.is_connected) {
            self.end(at);
        }
    }

    /// Keeps a closed connection's session under review. Returns the command for one that has ended already.
    pub fn keep_for_will(&mut self, at: PublisherId) -> Option<Output> {
        let Some(session) = self.all.get_mut(&at) else {
            return Some(Output::To(at.shard, ControlCommand::Dismiss(at.connection, CloseReason::Expired)));
        };
        session.disconnect(&mut self.counts);
        None
    }

    /// Revalidates sessions, oldest first: those that depend on the account whose old JWT is `before`, or
    /// else all.
    pub fn review(&mut self, before: Option<&AccountJwt>, registry: &mut Registry, now: u64) {
        let depends = |session: &Session| {
            before.is_none_or(|before| {
                session.identity.users().any(|user| account_key(user) == before.token.sub)
            })
        };
        let mut concerned: Vec<_> = self.all.iter_mut().filter(|(_, session)| depends(session)).collect();
        concerned.sort_unstable_by_key(|(_, session)| session.serial);
        let (mut accounts, mut dismissed) = (BTreeMap::<_, (usize, usize)>::new(), Vec::new());
        for (&at, session) in concerned {
            let (staying, amended_bytes) = accounts.entry((session.account, session.is_leaf)).or_default();
            let outcome = if *amended_bytes < AMENDED_BYTES_MAX {
                session.revalidate(before, staying, registry, now)
            } else {
                Err(CloseReason::Throttled)
            };
            let command = match outcome {
                Ok(grant) => {
                    let digest = digest(&grant);
                    if std::mem::replace(&mut session.digest, digest) == digest {
                        continue;
                    }
                    *amended_bytes += grant.own_bytes();
                    ControlCommand::Amend(at.connection, Box::new(grant))
                }
                Err(reason) => {
                    dismissed.push(at);
                    ControlCommand::Dismiss(at.connection, reason)
                }
            };
            registry.outputs.push(Output::To(at.shard, command));
        }
        dismissed.into_iter().for_each(|at| self.end(at));
    }
}

impl Session {
    fn disconnect(&mut self, counts: &mut BTreeMap<(u16, bool), usize>) {
        if std::mem::take(&mut self.is_connected) {
            *counts.get_mut(&(self.account, self.is_leaf)).expect("every connection is counted") -= 1;
        }
    }

    /// `staying` counts the account's older sessions that remain connected.
    fn revalidate(
        &self,
        before: Option<&AccountJwt>,
        staying: &mut usize,
        registry: &Registry,
        now: u64,
    ) -> Result<Grant, CloseReason> {
        let granted = self.identity.grant(registry, now).map_err(|denial| denial.reason);
        // A scope also restricts addresses, times and bearer tokens, which only a new login can check.
        let has_other_scope = before.is_some_and(|before| {
            let mut users = self.identity.users().filter(|user| account_key(user) == before.token.sub);
            let Some(now) = registry.account_jwt(&before.token.sub) else { return false };
            users.any(|user| {
                before.signer(&user.iss).and_then(SigningKey::template)
                    != now.signer(&user.iss).and_then(SigningKey::template)
            })
        });
        if has_other_scope && matches!(granted, Ok(_) | Err(CloseReason::Authorization)) {
            return Err(CloseReason::Disowned);
        }
        let (mut grant, _) = granted?;
        if grant.account != self.account || self.identity.uses_callout(registry) {
            return Err(CloseReason::Disowned);
        }
        if self.is_connected && *staying >= connections_max(&self.identity, self.is_leaf, registry) {
            return Err(CloseReason::AccountConnectionsMax);
        }
        *staying += usize::from(self.is_connected);
        grant.end_by(self.time_window_end, CloseReason::Expired);
        Ok(grant)
    }
}

/// The limit on clients or on leaf nodes of this identity's account.
pub fn connections_max(identity: &Identity, is_leaf: bool, registry: &Registry) -> usize {
    let account_jwt = identity.users().next().and_then(|user| registry.account_jwt(account_key(user)));
    let limits = account_jwt.map(|account_jwt| &account_jwt.token.nats.limits);
    limits.map_or(usize::MAX, |limits| to_limit(if is_leaf { limits.leaf } else { limits.conn }))
}

fn digest(grant: &Grant) -> [u8; 32] {
    Sha256::digest(postcard::to_stdvec(grant).expect("plain data")).into()
}
