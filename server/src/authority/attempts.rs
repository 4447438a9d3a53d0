//! Logins, and those of them that wait for something. No address takes more places than it leaves to others.

use super::basis::Basis;
use super::callout::Question;
use super::claims::User;
use super::token::{Fault, Token, is_signed};
use ringbolt_shard::auth::Login;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const WAITING_MAX: usize = 8192;

/// See [`Login::source`].
pub type Source = Option<IpAddr>;

/// A login whose signatures are checked: that takes longest, and needs nothing that the authority knows.
#[derive(Debug)]
pub struct Checked {
    pub(super) login: Login,
    pub(super) user: Result<Token<User>, Fault>,
    /// The client has the seed of that user.
    pub(super) has_seed: bool,
}

impl Checked {
    pub fn new(login: Login) -> Checked {
        let shown = &login.credentials;
        let user = if shown.jwt.is_empty() { Err("no JWT") } else { Token::<User>::decode(&shown.jwt) };
        let has_seed = user.as_ref().is_ok_and(|user| is_signed(&user.sub, &login.challenge, &shown.sig));
        Checked { login, user, has_seed }
    }
}

pub struct Attempt {
    pub login: Login,
    /// Nothing, until a callout without an operator is answered.
    pub basis: Option<Basis>,
    pub has_seed: bool,
    pub question: Option<Question>,
    /// Accounts that were asked for on its behalf.
    pub fetched: BTreeSet<String>,
    /// When it is given up, and its place among those that are then.
    pub until: (u64, u64),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Awaited {
    Barrier(u64),
    Account(String),
    /// Of the callout, about that key.
    Answer(String),
}

#[derive(Default)]
pub struct Waiting {
    all: BTreeMap<(u64, u64), (Awaited, Attempt)>,
    by_awaited: BTreeSet<(Awaited, (u64, u64))>,
    by_source: BTreeMap<Source, usize>,
}

impl Waiting {
    pub fn count(&self) -> usize {
        self.all.len()
    }

    pub fn has_room_for(&self, login: &Login) -> bool {
        self.by_source.get(&login.source()).unwrap_or(&0) + self.all.len() < WAITING_MAX
    }

    pub fn add(&mut self, awaited: Awaited, attempt: Attempt) {
        *self.by_source.entry(attempt.login.source()).or_default() += 1;
        self.by_awaited.insert((awaited.clone(), attempt.until));
        self.all.insert(attempt.until, (awaited, attempt));
        debug_assert_eq!(self.all.len(), self.by_awaited.len(), "each waits for one thing");
    }

    /// The first that waits for that.
    pub fn first(&self, awaited: &Awaited) -> Option<&Attempt> {
        let (found, until) = self.by_awaited.range((awaited.clone(), (0, 0))..).next()?;
        (found == awaited).then(|| &self.all[until].1)
    }

    pub fn take(&mut self, awaited: &Awaited) -> Option<Attempt> {
        Some(self.remove(self.first(awaited)?.until).1)
    }

    pub fn due(&self) -> Option<u64> {
        self.all.keys().next().map(|&(at, _)| at)
    }

    pub fn take_overdue(&mut self, now: u64) -> Option<(Awaited, Attempt)> {
        let first = *self.all.keys().next().filter(|(at, _)| *at <= now)?;
        Some(self.remove(first))
    }

    fn remove(&mut self, until: (u64, u64)) -> (Awaited, Attempt) {
        let (awaited, attempt) = self.all.remove(&until).expect("it waits");
        self.by_awaited.remove(&(awaited.clone(), until));
        let source = attempt.login.source();
        if let Some(count @ 2..) = self.by_source.remove(&source) {
            self.by_source.insert(source, count - 1);
        }
        (awaited, attempt)
    }
}
