//! Gives effect to the options of members that differ from each other, as they do during a deploy.
//!
//! Most options concern a message that one member holds, so each member has its own [`Terms`]. `pending`,
//! `reserve` and `balance` concern the backlog, which all members share. The group counts who has stated
//! which value, so that a member takes its values along when it leaves.

use crate::queue_groups::options::AckOptions;
use std::collections::BTreeMap;

/// Approximate memory of the map of counts: its first node, and each entry.
const NODE_BYTES: usize = 152;
const ENTRY_BYTES: usize = 32;

/// The options that apply to one member and to the messages that it holds.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    pub wait_nanos: u64,
    pub backoff_nanos: (u64, u64),
    pub in_flight_max: u32,
    pub deliveries_max: u16,
    pub poison_members: u8,
    pub breaker: bool,
    /// What the member has stated for the whole group.
    pending_max: Option<u32>,
    reserve: Option<u32>,
    states_balance: bool,
}

impl AckOptions {
    /// All members of a keyed group do, so its strategy never changes while it has any.
    pub(super) fn states_balance(&self) -> bool {
        self.states("balance") || self.states("key")
    }
}

impl Terms {
    /// The group supplies the options that the member leaves out.
    pub fn new(own: &AckOptions, group: &AckOptions) -> Terms {
        let of = |key| if own.states(key) { own } else { group };
        Terms {
            wait_nanos: of("wait").wait_nanos,
            backoff_nanos: of("backoff").backoff_nanos,
            in_flight_max: of(if own.states("prefetch") { "prefetch" } else { "inflight" }).in_flight_max,
            deliveries_max: of("max").deliveries_max,
            poison_members: of("poison").poison_members,
            breaker: of("breaker").breaker,
            pending_max: own.states("pending").then_some(own.pending_max),
            reserve: own.states("reserve").then_some(own.reserve),
            states_balance: own.states_balance(),
        }
    }

    fn shared_options(&self) -> impl Iterator<Item = SharedOption> {
        let balance = self.states_balance.then_some(SharedOption::Balance);
        [self.pending_max.map(SharedOption::Pending), self.reserve.map(SharedOption::Reserve), balance]
            .into_iter()
            .flatten()
    }
}

/// A stated option that can apply only to the whole group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum SharedOption {
    Pending(u32),
    Reserve(u32),
    Balance,
}

#[derive(Debug, Default)]
pub struct SharedOptions {
    /// The number of subscribed members that state each value.
    counts: BTreeMap<SharedOption, u32>,
    /// The group's values when the latest member joined that left them out.
    followed_pending: Option<u32>,
    followed_reserve: Option<u32>,
}

impl SharedOptions {
    pub fn bytes(&self) -> usize {
        if self.counts.is_empty() { 0 } else { NODE_BYTES + self.counts.len() * ENTRY_BYTES }
    }

    pub fn has_balance(&self) -> bool {
        self.counts.contains_key(&SharedOption::Balance)
    }

    pub fn add(&mut self, terms: &Terms, group: &mut AckOptions) {
        if terms.pending_max.is_none() {
            // A low limit would drop jobs long after the member that stated it has left.
            self.followed_pending = Some(group.pending_max.max(AckOptions::default().pending_max));
        }
        if terms.reserve.is_none() {
            self.followed_reserve = Some(group.reserve);
        }
        terms.shared_options().for_each(|option| *self.counts.entry(option).or_default() += 1);
        self.apply(group);
    }

    pub fn remove(&mut self, terms: &Terms, group: &mut AckOptions) {
        for option in terms.shared_options() {
            let count = self.counts.remove(&option).expect("the option was counted");
            self.counts.extend((count > 1).then(|| (option, count - 1)));
        }
        // An empty map keeps a node.
        if self.counts.is_empty() {
            self.counts.clear();
        }
        self.apply(group);
    }

    /// The highest stated values apply, or else those that the remaining members have followed.
    fn apply(&self, group: &mut AckOptions) {
        group.pending_max = match self.counts.range(..SharedOption::Reserve(0)).next_back() {
            Some((&SharedOption::Pending(most), _)) => most,
            _ => self.followed_pending.unwrap_or(group.pending_max),
        };
        group.reserve = match self.counts.range(..SharedOption::Balance).next_back() {
            Some((&SharedOption::Reserve(slots), _)) => slots,
            _ => self.followed_reserve.unwrap_or(group.reserve),
        };
    }
}
