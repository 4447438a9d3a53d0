//! The agents of one account, with a bitmap for each capability, name, zone and state of health.

use super::api::{Health, Pick, Query};
use super::notes::{Outcome, Profile, Status};
use crate::base::ids::Nanos;
use crate::base::random::Random;
use ringbolt_streams::breaker::{Breaker, State};
use slab::Slab;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fmt::Write;

/// Agents are similar up to this multiple of the least load, plus the margin. The margin also keeps an idle
/// agent's running calls from counting as nothing.
const SIMILAR_FACTOR: f32 = 1.5;
const LOAD_MARGIN: f32 = 0.05;
/// A busy agent skips expired calls without a reply, so those count against it only after this long a
/// silence.
const SILENT_NANOS: u64 = 30_000_000_000;
/// Limit on the breakers that one lookup makes half-open.
const REVIEWED_MAX: usize = 16;

#[derive(Debug)]
pub struct Agent {
    pub profile: Profile,
    pub status: Status,
    /// These three follow the calls that this server has routed, and are not copied to peers.
    breaker: Breaker,
    errors: u64,
    answered_at: Option<Nanos>,
}

impl Agent {
    pub fn new(profile: Profile, status: Status) -> Agent {
        Agent { profile, status, breaker: Breaker::default(), errors: 0, answered_at: None }
    }

    pub fn write_json(&self, out: &mut String) {
        let (members, Status { load, healthy }) = (&self.profile.members, self.status);
        write!(out, "{{{members},\"load\":{load},\"healthy\":{healthy}").expect("a string accepts writes");
        if self.errors > 0 || self.breaker.state() != State::Closed {
            let (errors, breaker) = (self.errors, self.breaker.state().name());
            write!(out, r#","errors":{errors},"breaker":"{breaker}""#).expect("a string accepts writes");
        }
        out.push('}');
    }
}

/// A set of rows, as the sorted non-zero words of a bitmap with their positions.
#[derive(Default, Debug)]
struct Rows(Vec<(usize, u64)>);

impl Rows {
    fn set(&mut self, row: usize, is_member: bool) {
        let (position, bit) = (row / 64, 1 << (row % 64));
        match self.0.binary_search_by_key(&position, |word| word.0) {
            Ok(at) if is_member => self.0[at].1 |= bit,
            Ok(at) if self.0[at].1 == bit => {
                self.0.remove(at);
                self.0.shrink_to(2 * self.0.len());
            }
            Ok(at) => self.0[at].1 &= !bit,
            Err(at) if is_member => self.0.insert(at, (position, bit)),
            Err(_) => {}
        }
    }
}

#[derive(Default, Debug)]
struct Index(BTreeMap<Box<str>, Rows>);

impl Index {
    fn set(&mut self, term: &str, row: usize, is_member: bool) {
        let rows = self.0.entry(term.into()).or_default();
        rows.set(row, is_member);
        if rows.0.is_empty() {
            self.0.remove(term);
        }
    }

    fn get(&self, term: &str) -> Option<&Rows> {
        self.0.get(term)
    }
}

#[derive(Default, Debug)]
pub struct Table {
    pub agents: Slab<Box<Agent>>,
    pub bytes: usize,
    /// By row, the reported load plus that of the calls since. A lookup reads only this and the bitmaps.
    loads: Vec<f32>,
    /// By row, the unanswered calls.
    running: Vec<u32>,
    rows_by_id: BTreeMap<Box<str>, usize>,
    /// The number of agents with each inbox.
    inboxes: BTreeMap<Box<str>, usize>,
    capabilities: Index,
    names: Index,
    zones: Index,
    healthy: Rows,
    unhealthy: Rows,
    workers: Rows,
    /// The agents whose breaker admits no further call. They rank last, since they are better than none.
    avoided: Rows,
    /// The rows of the open breakers, by the time at which they become half-open.
    open_breakers: BTreeSet<(u64, usize)>,
}

#[derive(Default, Debug)]
pub struct Found {
    /// The best matches, in order.
    pub rows: Vec<usize>,
    pub total: usize,
    pub steps: usize,
}

impl Table {
    pub fn insert(&mut self, agent: Agent) -> usize {
        self.bytes += agent.profile.bytes();
        let (status, row) = (agent.status, self.agents.insert(Box::new(agent)));
        self.loads.resize(self.loads.len().max(row + 1), 0.0);
        self.running.resize(self.loads.len(), 0);
        let Profile { id, inbox, .. } = &self.agents[row].profile;
        self.rows_by_id.insert(id.as_str().into(), row);
        *self.inboxes.entry(inbox.as_str().into()).or_default() += 1;
        self.index(row, true);
        self.set_status(row, status);
        row
    }

    pub fn remove(&mut self, row: usize) -> Agent {
        self.index(row, false);
        self.healthy.set(row, false);
        self.unhealthy.set(row, false);
        self.bytes -= self.agents[row].profile.bytes();
        self.running[row] = 0;
        self.change_breaker(row, |breaker| *breaker = Breaker::default());
        let agent = *self.agents.remove(row);
        let Profile { id, inbox, .. } = &agent.profile;
        self.rows_by_id.remove(id.as_str());
        match self.inboxes.get_mut(inbox.as_str()) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.inboxes.remove(inbox.as_str()),
        }
        agent
    }

    pub fn agents_at(&self, inbox: &str) -> usize {
        self.inboxes.get(inbox).copied().unwrap_or(0)
    }

    pub fn set_status(&mut self, row: usize, status: Status) {
        self.agents[row].status = status;
        // Negative zero would sort last.
        self.loads[row] = status.load.abs() as f32;
        self.healthy.set(row, status.healthy);
        self.unhealthy.set(row, !status.healthy);
    }

    pub fn count_call(&mut self, row: usize) {
        self.loads[row] += self.agents[row].profile.load_per_call as f32;
    }

    /// An agent that was dropped and has returned starts from 0, although its earlier calls still end.
    pub fn count_running(&mut self, id: &str, change: i64) {
        if let Some(&row) = self.rows_by_id.get(id) {
            self.running[row] = (i64::from(self.running[row]) + change).clamp(0, u32::MAX.into()) as u32;
            self.update_avoided(row);
        }
    }

    /// Counts the end of a call for or against its agent.
    pub fn judge(&mut self, id: &str, outcome: Outcome, now: Nanos) {
        let Some(&row) = self.rows_by_id.get(id) else { return };
        let agent = &mut self.agents[row];
        agent.errors += u64::from(outcome.is_error());
        if outcome == Outcome::Answered {
            agent.answered_at = Some(now);
        }
        let is_busy = agent.answered_at.is_some_and(|time| now.since(time) < SILENT_NANOS);
        self.change_breaker(row, |breaker| match outcome {
            Outcome::Answered => _ = breaker.succeeded(),
            Outcome::TimedOut if is_busy => {}
            Outcome::Failed | Outcome::TimedOut => _ = breaker.failed(now.0),
            Outcome::Rejected | Outcome::Unknown => {}
        });
    }

    /// Makes a bounded number of the breakers that are due half-open. Each lookup does this first.
    pub fn review_breakers(&mut self, now: Nanos) {
        for _ in 0..REVIEWED_MAX {
            let Some(&(_, row)) = self.open_breakers.first().filter(|due| due.0 <= now.0) else { return };
            self.change_breaker(row, |breaker| _ = breaker.tick(now.0));
        }
    }

    fn change_breaker(&mut self, row: usize, change: impl FnOnce(&mut Breaker)) {
        let breaker = &mut self.agents[row].breaker;
        if let State::Open(until) = breaker.state() {
            self.open_breakers.remove(&(until, row));
        }
        change(breaker);
        if let State::Open(until) = breaker.state() {
            self.open_breakers.insert((until, row));
        }
        self.update_avoided(row);
    }

    fn update_avoided(&mut self, row: usize) {
        self.avoided.set(row, self.running[row] >= self.agents[row].breaker.admits(u32::MAX));
    }

    pub fn has_worker(&self, query: &Query) -> bool {
        let matches = self.matches(query);
        self.workers.0.iter().any(|&(position, word)| matches[position] & word != 0)
    }

    /// Whether a further call to this agent should rather go to a similar one.
    pub fn shares_calls(&self, row: usize) -> bool {
        self.running[row] > 0 && self.agents[row].profile.load_per_call == 0.0
    }

    /// Finds agents of the same tier as `best`, with a similar load and no `load_per_call`. Their order gives
    /// each a share of the running calls that is inversely proportional to its load.
    pub fn find_similar(&self, query: &Query, zone: &str, best: usize, limit: usize, salt: u64) -> Found {
        let (matches, near) = (self.matches(query), self.rows_in(zone));
        let total: usize = matches.iter().map(|word| word.count_ones() as usize).sum();
        let avoided = self.union([&self.avoided]);
        let has_best = |rows: &[u64]| rows[best / 64] >> (best % 64) & 1 == 1;
        let load_max = self.loads[best] * SIMILAR_FACTOR + LOAD_MARGIN;
        let similar = tier(&matches, [(&avoided, has_best(&avoided)), (&near, has_best(&near))])
            .filter(|&row| self.loads[row] <= load_max && self.agents[row].profile.load_per_call == 0.0);
        let cost = |row: usize| (self.loads[row] + LOAD_MARGIN) * (self.running[row] as f32 + 1.0);
        let rows = lowest(similar, cost, limit, salt);
        Found { steps: 4 * (2 + near.len() / 32) + total / 4 + 4 * rows.len(), rows, total }
    }

    /// Finds up to `limit` agents, preferring `zone` unless it is empty. `salt` breaks ties.
    pub fn find(&self, query: &Query, zone: &str, limit: usize, salt: u64) -> Found {
        let (matches, near) = (self.matches(query), self.rows_in(zone));
        let total: usize = matches.iter().map(|word| word.count_ones() as usize).sum();
        let rows = match query.pick {
            Pick::All => {
                let first = query.cursor.unwrap_or(0) as usize;
                members(matches.iter().copied()).filter(|&row| row >= first).take(limit).collect()
            }
            pick => {
                let (avoided, mut rows) = (self.union([&self.avoided]), Vec::new());
                let cost = |row: usize| if pick == Pick::Least { self.loads[row] } else { 0.0 };
                for (is_avoided, is_near) in [(false, true), (false, false), (true, true), (true, false)] {
                    if rows.len() < limit.min(total) {
                        let part = tier(&matches, [(&avoided, is_avoided), (&near, is_near)]);
                        rows.extend(lowest(part, cost, limit - rows.len(), salt));
                    }
                }
                rows
            }
        };
        let terms = 3 + query.all.len() + query.any.len() + query.none.len();
        Found { steps: terms * (2 + near.len() / 32) + total / 16 + 4 * rows.len(), rows, total }
    }

    fn rows_in(&self, zone: &str) -> Vec<u64> {
        self.union(self.zones.get(zone).filter(|_| !zone.is_empty()))
    }

    fn matches(&self, query: &Query) -> Vec<u64> {
        let mut matches = match query.health {
            Health::Healthy => self.union([&self.healthy]),
            Health::Unhealthy => self.union([&self.unhealthy]),
            Health::Any => self.union([&self.healthy, &self.unhealthy]),
        };
        let any_of =
            |terms: &[String]| self.union(terms.iter().filter_map(|term| self.capabilities.get(term)));
        let mut keep = |words: Vec<u64>| matches.iter_mut().zip(words).for_each(|(own, word)| *own &= word);
        query.name.iter().for_each(|name| keep(self.union(self.names.get(name))));
        query.all.chunks(1).for_each(|one| keep(any_of(one)));
        if !query.any.is_empty() {
            keep(any_of(&query.any));
        }
        keep(any_of(&query.none).into_iter().map(|word| !word).collect());
        matches
    }

    fn union<'a>(&self, sets: impl IntoIterator<Item = &'a Rows>) -> Vec<u64> {
        let mut words = vec![0; self.loads.len().div_ceil(64)];
        sets.into_iter().flat_map(|rows| &rows.0).for_each(|&(position, word)| words[position] |= word);
        words
    }

    fn index(&mut self, row: usize, is_member: bool) {
        let profile = &self.agents[row].profile;
        self.workers.set(row, is_member && profile.is_worker);
        self.names.set(&profile.name, row, is_member);
        self.zones.set(&profile.zone, row, is_member);
        profile.caps.iter().for_each(|term| self.capabilities.set(term, row, is_member));
    }
}

/// The matches that are in, or are not in, each of two sets.
fn tier(matches: &[u64], sets: [(&[u64], bool); 2]) -> impl Iterator<Item = usize> {
    members(matches.iter().enumerate().map(move |(position, &all)| {
        sets.iter().fold(all, |word, &(set, is_in)| word & if is_in { set[position] } else { !set[position] })
    }))
}

/// The rows of the lowest cost, in order.
fn lowest(
    rows: impl Iterator<Item = usize>,
    cost: impl Fn(usize) -> f32,
    limit: usize,
    salt: u64,
) -> Vec<usize> {
    let (mut best, mut worst) = (BinaryHeap::new(), u64::MAX);
    rows.for_each(|row| {
        // Floats that are not negative have the order of their bits.
        let load = u64::from(cost(row).to_bits()) << 32;
        let rank = || load | Random::new(salt ^ row as u64).number() >> 32;
        if load < worst && rank() < worst {
            best.push((rank(), row));
            if best.len() > limit {
                (worst, _) = best.pop().expect("the heap is not empty");
            }
        }
    });
    best.into_sorted_vec().into_iter().map(|(_, row)| row).collect()
}

/// The positions of a bitmap's set bits.
fn members(words: impl Iterator<Item = u64>) -> impl Iterator<Item = usize> {
    words.enumerate().flat_map(|(position, mut word)| {
        std::iter::from_fn(move || {
            let bit = (word != 0).then(|| word.trailing_zeros() as usize)?;
            word &= word - 1;
            Some(64 * position + bit)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(random: &mut Random, most: u32) -> Vec<String> {
        (0..random.below(most + 1)).map(|_| random.below(6).to_string()).collect()
    }

    #[test]
    fn lookups_agree_with_a_scan_while_agents_come_and_go() {
        let (mut table, random) = (Table::default(), &mut Random::new(1));
        for _ in 0..1500 {
            let status = Status { load: random.below(20).into(), healthy: random.below(4) > 0 };
            let (row, zone) = (random.below(300) as usize, random.below(3).to_string());
            let profile = Profile { caps: terms(random, 5), name: zone.clone(), zone, ..Profile::default() };
            match table.agents.contains(row) {
                true if random.below(2) == 0 => _ = table.remove(row),
                true => table.set_status(row, status),
                false => _ = table.insert(Agent::new(profile, status)),
            }
            let [all, any, none, mut name] = [2, 2, 1, 1].map(|most| terms(random, most));
            let query = Query { all, any, none, name: name.pop(), ..Query::default() };
            let rank = |row: usize| {
                let Agent { profile, status, .. } = &*table.agents[row];
                let has = |term| profile.caps.contains(term);
                let is_match = query.all.iter().all(has)
                    && (query.any.is_empty() || query.any.iter().any(has))
                    && !query.none.iter().any(has)
                    && query.name.iter().all(|name| *name == profile.name);
                (is_match && status.healthy).then_some((profile.zone != "1", status.load as u32))
            };
            let mut expected: Vec<_> = table.agents.iter().filter_map(|(row, _)| rank(row)).collect();
            expected.sort_unstable();
            let found = table.find(&query, "1", 12, random.number());
            assert_eq!(found.total, expected.len());
            assert!(
                found.rows.into_iter().map(rank).eq(expected.into_iter().take(12).map(Some)),
                "{query:?}"
            );
        }
        while let Some((row, _)) = table.agents.iter().next() {
            table.remove(row);
        }
        assert_eq!(table.bytes + table.capabilities.0.len() + table.names.0.len() + table.healthy.0.len(), 0);
        assert_eq!(table.inboxes.len() + table.rows_by_id.len(), 0);
    }
}
