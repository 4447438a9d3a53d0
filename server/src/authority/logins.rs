//! From a login to a verdict. One that has waited for something is decided from the start again.

use super::Authority;
use super::attempts::{Attempt, Awaited, Checked};
use super::basis::{Basis, account_key};
use super::callout::Question;
use super::output::Output;
use super::sessions::connections_max;
use super::token::{Token, is_key};
use ringbolt_shard::auth::{Denial, Grant, Login};
use ringbolt_shard::control::{ControlCommand, SystemMessage};
use ringbolt_shard::internal::reserved::SERVER_INBOX;
use ringbolt_shard::{AccountId, CloseReason};
use std::collections::BTreeSet;

/// Why there is no grant.
enum Hitch {
    Wait(Awaited),
    No(Denial),
}

impl<D: Into<Denial>> From<D> for Hitch {
    fn from(denial: D) -> Hitch {
        Hitch::No(denial.into())
    }
}

/// It is not the client's fault: it is told nothing, and comes again.
fn later(why: &str) -> Denial {
    Denial::new(CloseReason::Throttled, why)
}

impl Authority {
    pub(super) fn login(&mut self, Checked { login, user, has_seed }: Checked, now: u64) {
        let (trust, shown) = (&self.registry.trust, &login.credentials);
        let basis = if !self.waiting.has_room_for(&login) {
            Err(later("too many pending logins"))
        } else if !trust.operators.is_empty() {
            let user = if shown.jwt.is_empty() && !trust.sentinel.is_empty() {
                Token::decode(&trust.sentinel)
            } else {
                user
            };
            user.map(|user| Some(Basis::Jwt(Box::new(user)))).map_err(Denial::from)
        } else if trust.callout.is_some() {
            Ok(None)
        } else if self.keys.is_empty() {
            Err(later("no OIDC signing key is loaded: check oidc.jwks"))
        } else {
            let token = if shown.jwt.is_empty() { &shown.auth_token } else { &shown.jwt };
            self.keys.verify(token).map(|claims| Some(Basis::Oidc(claims))).map_err(Denial::from)
        };
        self.logins += 1;
        let until = (now + self.patience_nanos, self.logins);
        match basis {
            Ok(basis) => self.attempt(
                Attempt { login, basis, has_seed, question: None, fetched: BTreeSet::new(), until },
                now,
            ),
            Err(denial) => self.tell(&login, Err(denial)),
        }
    }

    pub(super) fn go_on_with(&mut self, awaited: &Awaited, now: u64) {
        while let Some(attempt) = self.waiting.take(awaited) {
            self.attempt(attempt, now);
        }
    }

    /// An account could not be got. Those who need it come again later.
    pub(super) fn go_on_without(&mut self, key: &str, now: u64) {
        while let Some(attempt) = self.waiting.take(&Awaited::Account(key.to_owned())) {
            if attempt.basis.iter().flat_map(Basis::users).any(|user| account_key(user) == key) {
                self.tell(&attempt.login, Err(later("the account resolver failed")));
            } else {
                self.attempt(attempt, now);
            }
        }
    }

    pub(super) fn give_up_overdue(&mut self, now: u64) {
        while let Some((awaited, attempt)) = self.waiting.take_overdue(now) {
            let denial = match awaited {
                Awaited::Barrier(barrier) => {
                    let shard =
                        self.reached.iter().position(|&reached| reached < barrier).expect("it is waited for");
                    let words =
                        format!("shard {shard} is slow to apply an account update, which delays logins");
                    self.registry.outputs.push(Output::Warning(words.clone()));
                    later(&words)
                }
                Awaited::Account(_) => later("the account resolver timed out"),
                // Services may refuse so.
                Awaited::Answer(_) => "the auth callout timed out".into(),
            };
            self.tell(&attempt.login, Err(denial));
        }
    }

    /// A message to the server's inbox; only the account that was asked may answer.
    pub(super) fn answered(&mut self, message: &SystemMessage, now: u64) {
        let key = &message.subject[SERVER_INBOX.len()..];
        if Some(message.account) == self.system_account
            && self.fetching.contains_key(key)
            && !message.payload.is_empty()
        {
            return self.fetched(key, Ok(Some(String::from_utf8_lossy(&message.payload).into_owned())), now);
        }
        let awaited = Awaited::Answer(key.to_owned());
        let question = self.waiting.first(&awaited).and_then(|attempt| attempt.question.clone());
        let Some(question) = question.filter(|question| question.account == message.account) else { return };
        let mut attempt = self.waiting.take(&awaited).expect("it was found");
        let charter = self.registry.charter(&question.issuer);
        let may_sign = |key: &str| {
            key == question.issuer || charter.is_some_and(|charter| charter.signer(key).is_some())
        };
        match question.answered(&message.payload, &self.server, may_sign, now) {
            Ok(user) => {
                let sentinel =
                    if let Some(Basis::Jwt(sentinel)) = attempt.basis { Some(sentinel) } else { None };
                attempt.basis = Some(Basis::Callout { user: Box::new(user), sentinel });
                self.attempt(attempt, now);
            }
            Err(denial) => self.tell(&attempt.login, Err(denial)),
        }
    }

    fn attempt(&mut self, mut attempt: Attempt, now: u64) {
        match self.decide(&mut attempt, now) {
            Ok(grant) => self.tell(&attempt.login, Ok(Box::new(grant))),
            Err(Hitch::Wait(awaited)) => self.waiting.add(awaited, attempt),
            Err(Hitch::No(mut denial)) => {
                denial.user = match &attempt.basis {
                    Some(Basis::Oidc(claims)) => claims["sub"].as_str().map(str::to_owned),
                    basis => basis.iter().flat_map(Basis::users).next().map(|user| user.sub.clone()),
                };
                self.tell(&attempt.login, Err(denial));
            }
        }
    }

    fn tell(&mut self, login: &Login, verdict: Result<Box<Grant>, Denial>) {
        self.registry
            .outputs
            .push(Output::To(login.at.shard, ControlCommand::Verdict(login.at.connection, verdict)));
    }

    fn decide(&mut self, attempt: &mut Attempt, now: u64) -> Result<Grant, Hitch> {
        let Some(basis) = &attempt.basis else { return Err(self.call_out(attempt, now)) };
        for user in basis.users() {
            self.have_in_force(account_key(user), &attempt.login, &mut attempt.fetched, now)?;
        }
        // A stranger is not told why.
        let (mut grant, terms) =
            basis.grant(&self.registry, now).map_err(|denial| Denial::from(&*denial.why))?;
        if matches!(basis, Basis::Jwt(_)) && !terms.bearer_token && !attempt.has_seed {
            return Err("the nonce signature is invalid: the client's seed must match its JWT".into());
        }
        let end_of_hours = terms.admit(&attempt.login, now)?;
        if basis.calls_out(&self.registry) {
            return Err(self.call_out(attempt, now));
        }
        let limit = connections_max(basis, &self.registry);
        if self.sessions.others(grant.account, attempt.login.at) >= limit {
            let account = basis.users().next().map(account_key).unwrap_or_default();
            let message = format!("account {account} has reached its limit of {limit} connections");
            return Err(Denial::new(CloseReason::AccountConnectionsMax, &message).into());
        }
        grant.end_by(end_of_hours, CloseReason::Expired);
        self.sessions.begin(attempt.login.at, basis.clone(), &grant, end_of_hours);
        Ok(grant)
    }

    /// Sees to it that every shard has an account as it is, with its imports, if there is such a one.
    fn have_in_force(
        &mut self,
        key: &str,
        login: &Login,
        fetched: &mut BTreeSet<String>,
        now: u64,
    ) -> Result<(), Hitch> {
        if !is_key(key, "A") {
            return Err("issuer_account is not a public account key".into());
        }
        let is_new = self.registry.charter(key).is_none();
        match is_new.then(|| self.registry.stored(key)) {
            Some(Ok(Some(charter))) => drop(self.registry.install(charter, now)),
            Some(Err(why)) if !self.can_fetch() => return Err(why.as_str().into()),
            _ => {}
        }
        if self.can_fetch() {
            let charter = self.registry.charter(key).filter(|charter| !charter.token.has_expired(now));
            // Only who brings an account in waits for its exporters: one of them may never come.
            let exporters = charter.iter().flat_map(|charter| &charter.imports).map(|wish| &wish.exporter);
            let lacking =
                exporters.filter(|exporter| fetched.contains(key) && self.fetching.contains_key(*exporter));
            let mut lacking = lacking.map(String::as_str).chain(charter.is_none().then_some(key));
            if let Some(lacking) = lacking.find(|key| !fetched.contains(*key)).map(str::to_owned) {
                if !self.fetch_for(&lacking, login.source(), now) {
                    return Err(later("too many pending account lookups").into());
                }
                fetched.insert(lacking.clone());
                return Err(Hitch::Wait(Awaited::Account(lacking)));
            }
            if is_new {
                self.fetch_exporters_of(key, now);
            }
        }
        self.set_barrier();
        match self.registry.entries.get(key) {
            Some(entry) if entry.barrier > self.reached_by_all() => {
                Err(Hitch::Wait(Awaited::Barrier(entry.barrier)))
            }
            _ => Ok(()),
        }
    }

    fn call_out(&mut self, attempt: &mut Attempt, now: u64) -> Hitch {
        let (registry, sentinel) = (&self.registry, attempt.basis.iter().flat_map(Basis::users).next());
        let (account, issuer, xkey) = match sentinel.and_then(|user| registry.charter(account_key(user))) {
            Some(charter) => (&charter.token.sub, &charter.token.sub, &charter.token.nats.authorization.xkey),
            None => {
                let callout = registry.trust.callout.as_ref().expect("only then a login has no basis");
                (&callout.account, &callout.issuer, &callout.xkey)
            }
        };
        let (account, user) =
            (AccountId(registry.entries[account].number), nkeys::KeyPair::new_user().public_key());
        let question = Question { account, issuer: issuer.clone(), xkey: xkey.clone(), user: user.clone() };
        let message = question.ask(&attempt.login, sentinel, &self.server, now, attempt.until.0);
        self.registry
            .outputs
            .push(Output::To(attempt.login.at.shard, ControlCommand::Publish(Box::new(message))));
        attempt.question = Some(question);
        Hitch::Wait(Awaited::Answer(user))
    }
}
