//! A shard's view of the accounts: their users, subject namespaces and imports.

pub mod imports;
mod mappings;
mod namespace;
mod renamed_tasks;

use crate::auth::ConnectionType;
use crate::auth::account_policy::AccountPolicy;
use crate::auth::jwt_authority::JwtAuthority;
use crate::auth::{Access, AccountLink, Delegation, Permissions, User};
use crate::base::ids::{AccountId, HashSeed};
use crate::budget::steps::TurnLength;
use crate::limits::Limits;
use crate::metrics::{Counter, Counters};
use crate::router::subjects::{Quota, Round, SubjectId};
use crate::router::{IndexView, Patterns, Rules};
use imports::Imports;
use mappings::Mappings;
use namespace::{Namespace, Removed};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The budget for cache eviction in a long turn.
const EVICTION_STEPS: usize = 1024;
/// Extra rounds after the cache has become small: one marks unused subjects and one evicts them.
const LAST_ROUNDS: u8 = 2;

#[derive(Debug)]
pub struct Accounts {
    access: Access,
    revision: u64,
    pub imports: Imports,
    pub mappings: Mappings,
    /// By account number.
    pub jwt_authorities: BTreeMap<u16, JwtAuthority>,
    /// Spans are exported, or some account has had `msg_trace`.
    pub reads_trace_parents: bool,
    /// Indexed like the users.
    permissions: Vec<Option<Rc<Permissions>>>,
    /// The indexes of the users, sorted by account and name. Empty until the first search after a reload.
    users_by_name: Vec<usize>,
    /// The permissions of a client that has lost access.
    nothing: Rc<Permissions>,
    /// Indexed by account number. Removed accounts have empty entries.
    namespaces: Vec<Namespace>,
    removed: Removed,
    /// The account whose unused subjects are being evicted. Lower numbers follow.
    evicting: Option<(usize, Round)>,
    /// Rounds to run although few subjects remain, because those are spread over many pages.
    rounds_left: u8,
    seed: HashSeed,
    quota: Rc<Quota>,
    pub shared_index: Option<Rc<IndexView>>,
    has_links: bool,
}

impl Accounts {
    pub fn new(access: &Access, reply_key: [u64; 4], seed: HashSeed, limits: &Limits) -> Accounts {
        let mut accounts = Accounts {
            imports: Imports::new(&access.links, reply_key),
            mappings: Mappings::default(),
            reads_trace_parents: access.span_percent > 0,
            permissions: access.users().iter().map(|user| user.permissions.clone().map(Rc::new)).collect(),
            jwt_authorities: BTreeMap::new(),
            users_by_name: Vec::new(),
            nothing: Rc::new(Permissions::nothing()),
            namespaces: Vec::new(),
            removed: Removed::default(),
            evicting: None,
            rounds_left: 0,
            seed,
            quota: Quota::new(limits.subjects_max, limits.routes_bytes_max()),
            access: access.clone(),
            revision: 0,
            shared_index: None,
            has_links: false,
        };
        accounts.create_namespaces(access.account_numbers());
        access.accounts().iter().for_each(|account| accounts.set_policy(account.number, &account.policy));
        accounts
    }

    /// Makes all accounts use the shared index. They must have no interest yet.
    pub fn share_interest(&mut self, view: IndexView) {
        let view = self.shared_index.insert(Rc::new(view));
        for (namespace, number) in self.namespaces.iter_mut().zip(0..=u16::MAX) {
            namespace.router.share(Rc::clone(view), AccountId(number));
        }
    }

    pub fn enable_links(&mut self) {
        self.has_links = true;
        self.namespaces.iter_mut().for_each(|namespace| namespace.router.enable_links());
    }

    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Changes whenever an account may have gained or lost streams.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Finds a configured user, and returns the steps that this took.
    pub fn find_user(&mut self, account: AccountId, name: &str) -> (Option<&User>, usize) {
        let users = self.access.users();
        let places = &mut self.users_by_name;
        let key = |&place: &usize| (users[place].account, users[place].name.as_str());
        let steps = 4 * (users.len() - places.len());
        if places.is_empty() {
            places.extend(0..users.len());
            places.sort_unstable_by_key(key);
        }
        let index = places.binary_search_by(|place| key(place).cmp(&(account.0, name))).ok();
        (index.map(|index| &users[places[index]]), steps)
    }

    pub fn namespaces(&self) -> impl Iterator<Item = &Namespace> {
        self.namespaces.iter()
    }

    /// The namespace of an account that has clients.
    #[inline]
    pub fn namespace(&mut self, account: AccountId) -> &mut Namespace {
        &mut self.namespaces[usize::from(account.0)]
    }

    /// The namespace, or `None` if the settings that add the account have not reached this shard.
    #[inline]
    pub fn known_namespace(&mut self, account: AccountId) -> Option<&mut Namespace> {
        self.namespaces.get_mut(usize::from(account.0))
    }

    /// Whether there is such an account.
    pub fn has(&self, account: AccountId) -> bool {
        self.access.account(account.0).is_some()
    }

    /// The namespace of an account named by another shard, unless it was removed. That shard may have newer
    /// settings, so an unknown account is created.
    pub fn remote_namespace(&mut self, account: AccountId) -> Option<&mut Namespace> {
        let number = usize::from(account.0);
        if number >= self.access.account_numbers() {
            self.create_namespaces(number + 1);
        } else {
            self.access.account(account.0)?;
        }
        Some(&mut self.namespaces[number])
    }

    /// A user's account and permissions.
    pub fn user(&self, number: u32) -> Option<(AccountId, Option<Rc<Permissions>>)> {
        let place = self.access.place_of_user(number)?;
        debug_assert_eq!(self.permissions.len(), self.access.users().len(), "permissions per user");
        Some((AccountId(self.access.users()[place].account), self.permissions[place].clone()))
    }

    /// The permissions of a user, or of an anonymous client.
    pub fn permissions_of(&self, user: Option<u32>, transport: ConnectionType) -> Option<&Rc<Permissions>> {
        if !self.admits(user, transport) {
            return Some(&self.nothing);
        }
        self.permissions[self.access.place_of_user(user?)?].as_ref()
    }

    /// Whether a user, or an anonymous client, may be connected.
    pub fn admits(&self, user: Option<u32>, transport: ConnectionType) -> bool {
        user.map_or(!self.access.required(transport), |number| self.access.place_of_user(number).is_some())
    }

    /// Applies new access settings and returns the old ones. Clients must leave removed accounts before
    /// [`Accounts::empty_removed`].
    pub fn change(&mut self, access: &Access) -> Access {
        self.revision += 1;
        self.users_by_name.clear();
        let before = std::mem::replace(&mut self.access, access.clone());
        if access.delegation == Delegation::Operator {
            self.access.keep_accounts_of(&before);
            return before;
        }
        debug_assert!(
            before.account_numbers() <= access.account_numbers(),
            "account numbers are never reused"
        );
        self.permissions = access.users().iter().map(|user| self.shared(user, &before)).collect();
        for account in before.accounts().iter().chain(access.accounts()) {
            let [old, new] = [&before, access].map(|own| own.account(account.number).map(|own| &own.policy));
            if old != new {
                self.set_policy(account.number, new.unwrap_or(&AccountPolicy::default()));
            }
        }
        self.imports.replace_all(&access.links);
        if before.links != access.links {
            (0..self.namespaces.len()).for_each(|number| self.index_rules(AccountId(number as u16)));
        }
        self.create_namespaces(access.account_numbers());
        before
    }

    pub fn set_policy(&mut self, number: u16, policy: &AccountPolicy) {
        self.mappings.replace(AccountId(number), &policy.mappings);
        self.index_rules(AccountId(number));
        self.reads_trace_parents |= policy.trace.is_some();
        if let Some(own) = self.access.policy_mut(number) {
            own.clone_from(policy);
        }
    }

    /// Replaces an account's imports. Returns the number of links examined.
    pub fn set_imports(&mut self, importer: u16, links: &[AccountLink]) -> usize {
        let mut sources = self.imports.sources_of(importer);
        sources.extend(links.iter().map(|link| link.from));
        let mut examined = self.imports.replace(importer, links);
        for source in sources.into_iter().map(AccountId) {
            examined += self.imports.of(source).len();
            self.index_rules(source);
        }
        examined
    }

    /// Whether a message may reach another account.
    #[inline]
    pub fn is_exported(&self, account: AccountId, subject: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        self.imports.involves(account)
            && self.rules(account).is_none_or(|rules| rules.exports(subject.as_ref()))
    }

    /// The same for a cached subject.
    #[inline(always)]
    pub fn exports(&mut self, account: AccountId, subject: SubjectId) -> bool {
        self.imports.involves(account) && self.matches_export(account, subject)
    }

    /// Whether imports may lead a message to the tasks of some account.
    #[inline]
    pub fn may_become_task_request(&mut self, account: AccountId, subject: SubjectId) -> bool {
        self.imports.has_task_imports()
            && self.exports(account, subject)
            && self.imports.has_services(account)
    }

    #[inline(never)]
    fn matches_export(&mut self, account: AccountId, subject: SubjectId) -> bool {
        self.namespace(account).match_set(subject).2.is_exported
    }

    /// Whether a mapping may apply to a subject.
    #[inline]
    pub fn is_mapped(&self, account: AccountId, subject: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        !self.mappings.is_empty()
            && self.rules(account).is_none_or(|rules| rules.mapped.may_match(subject.as_ref()))
    }

    #[inline]
    fn rules(&self, account: AccountId) -> Option<&Rules> {
        Some(self.namespaces.get(usize::from(account.0))?.router.rules())
    }

    fn collect_rules(&self, account: AccountId) -> Rules {
        let mapped = self.mappings.of(account).into_iter().flat_map(|table| table.sources());
        Rules {
            exported: Patterns::new(self.imports.of(account).iter().map(|link| link.pattern.as_str())),
            mapped: Patterns::new(mapped.map(String::as_str)),
        }
    }

    /// Must follow each change to an account's mappings, or to the links that start in it.
    fn index_rules(&mut self, account: AccountId) {
        let rules = self.collect_rules(account);
        if let Some(namespace) = self.known_namespace(account) {
            namespace.router.set_rules(rules);
        }
    }

    /// Empty for a removed account.
    pub fn name(&self, account: AccountId) -> &str {
        self.access.account(account.0).map_or("", |account| &account.name)
    }

    pub fn allow_streams(&mut self, number: u16, limits: Option<ringbolt_streams::AccountLimits>) {
        self.revision += 1;
        self.access.allow_streams(number, limits);
    }

    /// Adds an account announced by the auth service.
    pub fn add(&mut self, number: u16, name: &str) {
        self.revision += 1;
        assert_eq!(self.access.push_account(name), Some(number), "accounts arrive in order");
        self.create_namespaces(self.access.account_numbers());
    }

    /// The permissions of a client that has lost access.
    pub fn nothing(&self) -> &Rc<Permissions> {
        &self.nothing
    }

    /// Clears the remote interest of accounts removed since `before`, including short-lived ones. Returns the
    /// memory freed.
    pub fn empty_removed(&mut self, before: &Access) -> usize {
        let mut bytes = 0;
        debug_assert!(
            self.access.account_numbers() <= self.namespaces.len(),
            "every account has a namespace"
        );
        for number in 0..self.access.account_numbers() {
            let was_there = number >= before.account_numbers() || before.account(number as u16).is_some();
            if was_there && self.access.account(number as u16).is_none() {
                bytes += self.namespaces[number].router.bytes();
                let namespace = self.new_namespace(number);
                self.evicting = None;
                self.removed.add(std::mem::replace(&mut self.namespaces[number], namespace));
                debug_assert_eq!(self.namespaces[number].router.bytes(), 0, "the new namespace is empty");
            }
        }
        bytes
    }

    /// Starts a round that evicts subjects unused since the last round, unless one is running.
    pub fn begin_eviction(&mut self) {
        if self.quota.is_much(self.namespaces().map(|namespace| namespace.subjects.bytes()).sum()) {
            self.rounds_left = LAST_ROUNDS + 1;
        }
        if self.evicting.is_none() && self.rounds_left > 0 {
            self.rounds_left -= 1;
            self.evicting = self.round_before(self.namespaces.len());
        }
    }

    /// The round for the preceding account.
    fn round_before(&self, number: usize) -> Option<(usize, Round)> {
        number.checked_sub(1).map(|next| (next, self.namespaces[next].subjects.round()))
    }

    /// Whether there is memory left to reclaim.
    pub fn are_behind(&self) -> bool {
        self.evicting.is_some() || !self.removed.is_empty()
    }

    /// Reclaims one increment. Returns the steps spent on evicting subjects.
    pub fn give_back(&mut self, length: TurnLength) -> usize {
        self.removed.give_back();
        let most = length.of(EVICTION_STEPS);
        let mut steps = most;
        while steps > 0
            && let Some((number, round)) = &mut self.evicting
        {
            steps = self.namespaces[*number].subjects.evict_unused(round, steps);
            if steps > 0 {
                steps -= 1;
                let number = *number;
                self.evicting = self.round_before(number);
            }
        }
        most - steps
    }

    /// Verifies the totals and returns the number of pins.
    pub fn check(&self) -> u64 {
        assert!(self.access.account_numbers() <= self.namespaces.len(), "every account has a namespace");
        assert_eq!(self.permissions.len(), self.access.users().len(), "permissions per user");
        let subjects = self.namespaces().map(|namespace| namespace.subjects.len()).sum();
        let match_sets_bytes = self.namespaces().map(|namespace| namespace.subjects.match_sets_bytes()).sum();
        assert_eq!(self.quota.taken(), (subjects, match_sets_bytes), "cache totals of all accounts");
        for (namespace, number) in self.namespaces.iter().zip(0..=u16::MAX) {
            assert_eq!(*namespace.router.rules(), self.collect_rules(AccountId(number)), "indexed rules");
        }
        self.namespaces.iter().map(Namespace::check).sum()
    }

    /// Reuses the allocation of unchanged permissions, so that pointer equality detects changes.
    fn shared(&self, user: &User, before: &Access) -> Option<Rc<Permissions>> {
        let permissions = user.permissions.as_ref()?;
        let known = before.place_of_user(user.number).and_then(|place| self.permissions[place].as_ref());
        let known = known.filter(|known| ***known == *permissions);
        Some(known.map_or_else(|| Rc::new(permissions.clone()), Rc::clone))
    }

    fn new_namespace(&self, number: usize) -> Namespace {
        let mut namespace = Namespace::new(self.seed, Rc::clone(&self.quota));
        if self.has_links {
            namespace.router.enable_links();
        }
        namespace.router.set_rules(self.collect_rules(AccountId(number as u16)));
        if let Some(view) = &self.shared_index {
            namespace.router.share(Rc::clone(view), AccountId(number as u16));
        }
        namespace
    }

    /// Creates the namespaces for account numbers below `numbers`.
    fn create_namespaces(&mut self, numbers: usize) {
        assert!(numbers <= 1 << u16::BITS, "too many accounts");
        while self.namespaces.len() < numbers {
            let namespace = self.new_namespace(self.namespaces.len());
            self.namespaces.push(namespace);
        }
    }

    /// Updates the gauges that are sums over all accounts.
    pub fn count_subjects(&self, counters: &mut Counters) {
        let (mut cached, mut hits, mut misses, mut receivers, mut widest) = (0, 0, 0, 0, 0);
        let (mut match_sets_bytes, mut bytes) = (0, 0);
        for subjects in self.namespaces().map(|namespace| &namespace.subjects) {
            cached += subjects.len();
            hits += subjects.hits;
            misses += subjects.misses;
            receivers += subjects.receivers;
            widest = subjects.receivers_max.max(widest);
            match_sets_bytes += subjects.match_sets_bytes();
            bytes += subjects.bytes();
        }
        counters.set(Counter::SubjectsCached, cached as u64);
        counters.set(Counter::RouteCacheHits, hits);
        counters.set(Counter::RouteCacheMisses, misses);
        counters.set(Counter::RouteReceivers, receivers);
        counters.set(Counter::RouteReceiversMax, widest);
        counters.set(Counter::RoutesBytes, match_sets_bytes as u64);
        counters.set(Counter::MemorySubjects, bytes as u64);
    }
}
