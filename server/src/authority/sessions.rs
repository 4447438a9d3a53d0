//! Connections that have a grant, and what a change takes from them.

use super::account::Charter;
use super::basis::{Basis, account_key};
use super::claims::{SigningKey, most};
use super::output::Output;
use super::registry::Registry;
use ringbolt_shard::auth::Grant;
use ringbolt_shard::control::ControlCommand;
use ringbolt_shard::{CloseReason, PublisherId};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// Of the grants that one change sends to the clients of an account. The others connect anew.
const AMENDED_BYTES_MAX: usize = 64 << 20;

struct Session {
    basis: Basis,
    account: u16,
    /// Counted up.
    serial: u64,
    end_of_hours: Option<u64>,
    /// Of its grant, which may be large.
    digest: [u8; 32],
}

#[derive(Default)]
pub struct Sessions {
    all: BTreeMap<PublisherId, Session>,
    /// By account.
    counts: BTreeMap<u16, usize>,
    serial: u64,
}

impl Sessions {
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Those of an account beside that one.
    pub fn others(&self, account: u16, at: PublisherId) -> usize {
        let own = self.all.get(&at).is_some_and(|own| own.account == account);
        self.counts.get(&account).map_or(0, |count| count - usize::from(own))
    }

    pub fn begin(&mut self, at: PublisherId, basis: Basis, grant: &Grant, end_of_hours: Option<u64>) {
        self.end(at);
        self.serial += 1;
        *self.counts.entry(grant.account).or_default() += 1;
        self.all.insert(
            at,
            Session {
                basis,
                account: grant.account,
                serial: self.serial,
                end_of_hours,
                digest: digest(grant),
            },
        );
    }

    pub fn end(&mut self, at: PublisherId) {
        if let Some(session) = self.all.remove(&at) {
            *self.counts.get_mut(&session.account).expect("it was counted") -= 1;
        }
    }

    /// Judges those anew that rest on an account which was `before`, or all: the oldest first.
    pub fn review(&mut self, before: Option<&Charter>, registry: &mut Registry, now: u64) {
        let rests = |session: &Session| {
            before
                .is_none_or(|before| session.basis.users().any(|user| account_key(user) == before.token.sub))
        };
        let mut concerned: Vec<_> = self.all.iter_mut().filter(|(_, session)| rests(session)).collect();
        concerned.sort_unstable_by_key(|(_, session)| session.serial);
        let (mut accounts, mut dismissed) = (BTreeMap::<u16, (usize, usize)>::new(), Vec::new());
        for (&at, session) in concerned {
            let (staying, amended_bytes) = accounts.entry(session.account).or_default();
            let judged = if *amended_bytes < AMENDED_BYTES_MAX {
                session.judge(before, staying, registry, now)
            } else {
                Err(CloseReason::Throttled)
            };
            let decree = match judged {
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
            registry.outputs.push(Output::To(at.shard, decree));
        }
        dismissed.into_iter().for_each(|at| self.end(at));
    }
}

impl Session {
    /// `staying`: older ones of its account that stay.
    fn judge(
        &self,
        before: Option<&Charter>,
        staying: &mut usize,
        registry: &Registry,
        now: u64,
    ) -> Result<Grant, CloseReason> {
        let granted = self.basis.grant(registry, now).map_err(|denial| denial.reason);
        // A scope also says from where and when, and whether a nonce is signed: that takes a new login.
        let has_other_scope = before.is_some_and(|before| {
            let mut users = self.basis.users().filter(|user| account_key(user) == before.token.sub);
            let Some(now) = registry.charter(&before.token.sub) else { return false };
            users.any(|user| {
                before.signer(&user.iss).and_then(SigningKey::template)
                    != now.signer(&user.iss).and_then(SigningKey::template)
            })
        });
        if has_other_scope && matches!(granted, Ok(_) | Err(CloseReason::Authorization)) {
            return Err(CloseReason::Disowned);
        }
        let (mut grant, _) = granted?;
        if grant.account != self.account || self.basis.calls_out(registry) {
            return Err(CloseReason::Disowned);
        }
        if *staying >= connections_max(&self.basis, registry) {
            return Err(CloseReason::AccountConnectionsMax);
        }
        *staying += 1;
        grant.end_by(self.end_of_hours, CloseReason::Expired);
        Ok(grant)
    }
}

/// Of the account of such a client.
pub fn connections_max(basis: &Basis, registry: &Registry) -> usize {
    let charter = basis.users().next().and_then(|user| registry.charter(account_key(user)));
    charter.map_or(usize::MAX, |charter| most(charter.token.nats.limits.conn))
}

fn digest(grant: &Grant) -> [u8; 32] {
    Sha256::digest(postcard::to_stdvec(grant).expect("plain data")).into()
}
