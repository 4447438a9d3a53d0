//! Accounts: who there is, what each may do, the subjects of each, and what they have from one another.

pub mod imports;
mod namespace;

use crate::auth::{Access, Delegation, Permissions, Transport, User};
use crate::base::ids::{AccountId, HashSeed};
use crate::budget::steps::TurnLength;
use crate::limits::Limits;
use crate::router::subjects::{Quota, Round};
use imports::Imports;
use namespace::{Namespace, Removed};
use std::rc::Rc;

/// What forgetting takes of a long turn.
const FORGETTING_STEPS: usize = 1024;
/// After the last round that had much to look at: one finds what is unused, and one forgets it.
const LAST_ROUNDS: u8 = 2;

#[derive(Debug)]
pub struct Accounts {
    access: Access,
    pub links: Imports,
    /// By place among the users.
    permissions: Vec<Option<Rc<Permissions>>>,
    /// What a client may do that may not be here any more.
    nothing: Rc<Permissions>,
    /// By number of account; empty where an account went.
    spaces: Vec<Namespace>,
    removed: Removed,
    /// The account whose unused subjects are being forgotten, by number; those before it follow.
    forgetting: Option<(usize, Round)>,
    /// Rounds that follow though little is left: that little is spread over many pages.
    rounds_left: u8,
    seed: HashSeed,
    quota: Rc<Quota>,
}

impl Accounts {
    pub fn new(access: &Access, reply_key: [u64; 4], seed: HashSeed, limits: &Limits) -> Accounts {
        let mut accounts = Accounts {
            links: Imports::new(&access.links, reply_key),
            permissions: access.users().iter().map(|user| user.permissions.clone().map(Rc::new)).collect(),
            nothing: Rc::new(Permissions::nothing()),
            spaces: Vec::new(),
            removed: Removed::default(),
            forgetting: None,
            rounds_left: 0,
            seed,
            quota: Quota::new(limits.subjects_max, limits.routes_bytes_max()),
            access: access.clone(),
        };
        accounts.make_spaces(access.account_numbers());
        accounts
    }

    pub fn access(&self) -> &Access {
        &self.access
    }

    pub fn spaces(&self) -> impl Iterator<Item = &Namespace> {
        self.spaces.iter()
    }

    /// The subjects of an account that somebody is in.
    #[inline]
    pub fn space(&mut self, account: AccountId) -> &mut Namespace {
        &mut self.spaces[usize::from(account.0)]
    }

    /// Likewise, unless the settings that name it have not come here: then nobody here can be in it.
    #[inline]
    pub fn known_space(&mut self, account: AccountId) -> Option<&mut Namespace> {
        self.spaces.get_mut(usize::from(account.0))
    }

    /// Whether there is such an account.
    pub fn has(&self, account: AccountId) -> bool {
        self.access.account(account.0).is_some()
    }

    /// The subjects of an account that another shard speaks of, unless it went. Its shard may have newer
    /// settings, which will come here too and name it.
    pub fn space_of_other(&mut self, account: AccountId) -> Option<&mut Namespace> {
        let number = usize::from(account.0);
        if number >= self.access.account_numbers() {
            self.make_spaces(number + 1);
        } else {
            self.access.account(account.0)?;
        }
        Some(&mut self.spaces[number])
    }

    /// The account of a user, and what it may do, if there is a user of that number.
    pub fn user(&self, number: u32) -> Option<(AccountId, Option<Rc<Permissions>>)> {
        let place = self.access.place_of_user(number)?;
        debug_assert_eq!(self.permissions.len(), self.access.users().len(), "what each user may do");
        Some((AccountId(self.access.users()[place].account), self.permissions[place].clone()))
    }

    /// What a client may do that is that user, or that named none.
    pub fn rights_of(&self, user: Option<u32>, transport: Transport) -> Option<&Rc<Permissions>> {
        if !self.admits(user, transport) {
            return Some(&self.nothing);
        }
        self.permissions[self.access.place_of_user(user?)?].as_ref()
    }

    /// Whether a client may be here that is that user, or that named none.
    pub fn admits(&self, user: Option<u32>, transport: Transport) -> bool {
        user.map_or(!self.access.required(transport), |number| self.access.place_of_user(number).is_some())
    }

    /// Takes over who there is from now on. Clients of accounts that went must leave them before
    /// [`Accounts::empty_removed`].
    pub fn change(&mut self, access: &Access) -> Access {
        let before = std::mem::replace(&mut self.access, access.clone());
        if access.delegation == Delegation::Operator {
            self.access.keep_accounts_of(&before);
            return before;
        }
        debug_assert!(before.account_numbers() <= access.account_numbers(), "numbers are never given again");
        self.permissions = access.users().iter().map(|user| self.shared(user, &before)).collect();
        self.links = Imports::new(&access.links, self.links.key());
        self.make_spaces(access.account_numbers());
        before
    }

    pub fn allow_streams(&mut self, number: u16, limits: Option<ringbolt_streams::AccountLimits>) {
        self.access.allow_streams(number, limits);
    }

    /// The authority knows another account.
    pub fn add(&mut self, number: u16, name: &str) {
        assert_eq!(self.access.push_account(name), Some(number), "every shard is told of each, in order");
        self.make_spaces(self.access.account_numbers());
    }

    /// What a client may do that may not be here any more.
    pub fn nothing(&self) -> &Rc<Permissions> {
        &self.nothing
    }

    /// Forgets what other shards want in accounts that went since then, also those that came and went.
    ///
    /// Returns the memory that took.
    pub fn empty_removed(&mut self, before: &Access) -> usize {
        let mut bytes = 0;
        debug_assert!(self.access.account_numbers() <= self.spaces.len(), "every account has its space");
        for number in 0..self.access.account_numbers() {
            let was_there = number >= before.account_numbers() || before.account(number as u16).is_some();
            if was_there && self.access.account(number as u16).is_none() {
                bytes += self.spaces[number].router.bytes();
                let space = self.new_space();
                self.forgetting = None;
                self.removed.add(std::mem::replace(&mut self.spaces[number], space));
                debug_assert_eq!(self.spaces[number].router.bytes(), 0, "nobody wants anything there");
            }
        }
        bytes
    }

    /// Begins a round that forgets the subjects which were not used since the last, unless one goes on.
    pub fn begin_forgetting(&mut self) {
        if self.quota.is_much(self.spaces().map(|space| space.subjects.bytes()).sum()) {
            self.rounds_left = LAST_ROUNDS + 1;
        }
        if self.forgetting.is_none() && self.rounds_left > 0 {
            self.rounds_left -= 1;
            self.forgetting = self.round_before(self.spaces.len());
        }
    }

    /// The round of the account before that one.
    fn round_before(&self, number: usize) -> Option<(usize, Round)> {
        number.checked_sub(1).map(|next| (next, self.spaces[next].subjects.round()))
    }

    /// Whether something is yet to be given back.
    pub fn are_behind(&self) -> bool {
        self.forgetting.is_some() || !self.removed.is_empty()
    }

    /// Gives a piece of that back. Returns the steps that it took to forget subjects.
    pub fn give_back(&mut self, length: TurnLength) -> usize {
        self.removed.give_back();
        let most = length.of(FORGETTING_STEPS);
        let mut steps = most;
        while steps > 0
            && let Some((number, round)) = &mut self.forgetting
        {
            steps = self.spaces[*number].subjects.forget_unused(round, steps);
            if steps > 0 {
                steps -= 1;
                let number = *number;
                self.forgetting = self.round_before(number);
            }
        }
        most - steps
    }

    /// Recounts the subjects of all accounts. Returns how often they are pinned.
    pub fn check(&self) -> u64 {
        assert!(self.access.account_numbers() <= self.spaces.len(), "every account has its space");
        assert_eq!(self.permissions.len(), self.access.users().len(), "what each user may do");
        let subjects = self.spaces().map(|space| space.subjects.len()).sum();
        let routes_bytes = self.spaces().map(|space| space.subjects.routes_bytes()).sum();
        assert_eq!(self.quota.taken(), (subjects, routes_bytes), "subjects and routes of all accounts");
        self.spaces.iter().map(Namespace::check).sum()
    }

    /// What a user may do. What has not changed is the same as before, and not only equal.
    fn shared(&self, user: &User, before: &Access) -> Option<Rc<Permissions>> {
        let permissions = user.permissions.as_ref()?;
        let known = before.place_of_user(user.number).and_then(|place| self.permissions[place].as_ref());
        let known = known.filter(|known| ***known == *permissions);
        Some(known.map_or_else(|| Rc::new(permissions.clone()), Rc::clone))
    }

    fn new_space(&self) -> Namespace {
        Namespace::new(self.seed, Rc::clone(&self.quota))
    }

    /// Accounts are known by numbers below this.
    fn make_spaces(&mut self, numbers: usize) {
        assert!(numbers <= 1 << u16::BITS, "accounts have numbers");
        while self.spaces.len() < numbers {
            let space = self.new_space();
            self.spaces.push(space);
        }
    }
}
