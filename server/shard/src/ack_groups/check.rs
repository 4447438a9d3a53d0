//! Invariant checks of ack groups, for tests and simulations.

use super::group::Group;
use super::members::RetainedMemory;
use super::{AckGroups, breaker};
use crate::base::ids::Nanos;
use crate::delivery::Delivery;
use crate::message::retained::State;
use std::collections::BTreeMap;

impl AckGroups {
    /// Verifies all totals and indexes, and that no deliverable message is waiting.
    pub fn check(&self, delivery: &Delivery) {
        let bytes = self.tasks.values().map(|task| task.weight()).sum::<usize>();
        assert_eq!(self.bytes, bytes, "bytes of retained messages");
        let (mut tasks, mut bytes, mut in_flight) = (0, 0, 0);
        for (key, group) in self.groups.iter() {
            group.check();
            let own = || self.tasks.values().filter(|task| task.group == key);
            assert_eq!(group.tasks, own().count(), "messages of a group");
            assert_eq!(group.bytes, own().map(|task| task.weight()).sum::<usize>(), "bytes of a group");
            let named = self.names.get(&(group.account, group.name.clone()));
            assert_eq!(named, Some(&key), "the name index matches");
            (tasks, bytes) = (tasks + group.tasks, bytes + group.bytes);
            in_flight += group.in_flight();
        }
        assert_eq!((tasks, bytes), (self.tasks.len(), self.bytes), "messages of all groups");
        assert_eq!(self.in_flight, in_flight, "messages in flight");
        self.usage.check(self.groups.iter().map(|(_, group)| group));
        assert_eq!(self.groups.len(), self.names.len(), "the name index matches");
        let groups_bytes = self.groups.iter().map(|(_, group)| group.own_bytes()).sum::<usize>();
        assert_eq!(self.groups_bytes, groups_bytes, "memory of groups");
        let groups = || self.groups.iter().map(|(_, group)| group);
        assert_eq!(self.interest_bytes, groups().map(Group::interest_bytes).sum::<usize>(), "member memory");
        self.groups.check();
        self.sharing.directory.check();
        assert!(self.sharing.offers.len() <= self.offers.open(), "the offer is outstanding");
        self.dead_letters.check();
        self.unpublished.check();
        self.check_states();
        self.check_members();
        self.check_waits(delivery);
    }

    /// Verifies each message's state against the indexes.
    fn check_states(&self) {
        let (mut timers, mut deadlines, mut offered, mut in_backoff) = (0, 0, 0, 0);
        for (&id, task) in self.tasks.iter() {
            let timer = match task.state {
                State::Waiting => None,
                State::Offered(shard) => {
                    offered += 1;
                    assert!(self.offers.is_open(shard), "the offer is outstanding");
                    None
                }
                State::Backoff(timer) => {
                    in_backoff += 1;
                    assert!(self.in_backoff.contains(&(task.group, id)), "the backoff is indexed");
                    Some(timer)
                }
                State::InFlight { member, connection, timer } => {
                    let held = self.groups[task.group].members.holds(member, connection, id);
                    assert!(held, "the member holds the message");
                    timer
                }
            };
            assert!(timer.is_none_or(|timer| self.timers.is_of(timer, id)), "a timer belongs to its message");
            timers += usize::from(timer.is_some());
            if let (State::Waiting, Some(deadline)) = (task.state, task.deadline) {
                assert!(self.deadlines.contains(&(deadline, id)), "the deadline is indexed");
                deadlines += 1;
            }
        }
        assert!(offered <= self.offers.open(), "the offer is outstanding");
        assert_eq!(self.in_backoff.len(), in_backoff, "messages in backoff");
        assert_eq!(self.timers.check(), timers, "timers of all messages");
        assert_eq!(self.deadlines.len(), deadlines, "deadlines of waiting messages");
    }

    /// Verifies the member indexes.
    fn check_members(&self) {
        let (mut open, mut leaving, mut kept_for) = (0, 0, BTreeMap::new());
        for (group, members) in self.groups.iter().map(|(key, group)| (key, &group.members)) {
            for (key, member) in members.keyed() {
                if let breaker::State::Open(until) = member.breaker.state() {
                    let is_indexed = self.breakers.contains(&(Nanos(until), group, key));
                    assert!(is_indexed, "the open breaker is indexed");
                    open += 1;
                }
            }
            for (key, member) in members.leaving() {
                let known = self.leaving.get(&member.connection);
                assert!(known.is_some_and(|own| own.contains(&(group, key))), "the member is indexed");
                leaving += 1;
            }
            for connection in members.connection_ids() {
                let kept: &mut RetainedMemory = kept_for.entry(connection).or_default();
                *kept = kept.with(RetainedMemory::default(), members.kept_for(connection));
            }
        }
        kept_for.retain(|_, kept| *kept != RetainedMemory::default());
        assert_eq!(self.kept_for, kept_for, "memory that groups keep for connections");
        assert_eq!(self.breakers.len(), open, "breakers that are open");
        let known: usize = self.leaving.values().map(|own| own.len()).sum();
        assert_eq!(known, leaving, "departed members");
    }

    /// Verifies that every wait has a wake-up, and that no deliverable message is waiting.
    fn check_waits(&self, delivery: &Delivery) {
        let settled = self.ready.is_empty() && self.outbox_waits.is_settled() && self.stranded.is_settled();
        assert!(settled && !self.unsettled && !self.has_relocations(), "follow-ups remain");
        let mut waits = 0;
        for (connection, wait, group) in self.outbox_waits.iter() {
            let refused = self.groups.get(group).and_then(|group| group.members.refused_by(connection));
            assert!(refused.is_some_and(|refused| refused.wait == wait), "outbox waits match refusals");
            let receiver = delivery.receivers.get(connection);
            let leaves = receiver.is_some_and(|receiver| !receiver.outbox.is_empty());
            let is_asked =
                self.outboxes_later.contains(&connection) || self.outbox_waits.is_asked_later(connection);
            assert!(leaves || is_asked, "the wait has no wake-up");
            waits += 1;
        }
        let refusals = self.groups.iter().map(|(_, group)| group.members.refusals());
        assert_eq!(waits, refusals.sum::<usize>(), "outbox waits match refusals");
        for (key, group) in self.groups.iter() {
            let is_served =
                self.changed.is_empty() && self.changing.is_empty() && !self.ready_later.contains(&key);
            let idle = is_served && group.keeps_waiting(&self.tasks, delivery);
            assert!(!idle, "a deliverable message is waiting");
            let searched = group.search.place().is_none() || self.stranded.knows(key);
            assert!(searched, "an active search is not scheduled");
        }
    }
}
