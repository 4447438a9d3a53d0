//! Makes the consumers of other nodes wait for a slow reader on this one.
//!
//! The reader's subject is announced in a reserved queue group, so the mark cannot outlive a route.

use super::state::Job;
use crate::base::ids::AccountId;
use crate::bus::Bus;
use crate::bus::sinks::Sinks;
use crate::cluster::ledger::Topic;
use crate::cluster::link::SLOW_GROUP;
use crate::cluster::notes::Note;
use crate::event::turn::Turn;
use ringbolt_protocol::subject::Subject;

/// Limit on the marked subjects of a shard.
const MARKED_MAX: usize = 1024;

impl Sinks {
    /// Call this after a stream delivery to the connection in `slot`.
    #[inline]
    pub fn check_reader(&mut self, slot: u32, account: AccountId, subject: &str) {
        let bytes_max = self.congestion_bytes();
        if self.links.channels.node.is_some()
            && let Some(reader) = self.delivery.receivers.at(slot)
            && reader.outbox.queued_bytes() > bytes_max
            && self.links.slow_subjects.len() < MARKED_MAX
            && Subject::relaxed(subject.as_bytes()).is_ok()
            && !subject.split('.').any(|token| matches!(token, "*" | ">"))
        {
            let topic = Topic::new(account, subject, Some(SLOW_GROUP));
            if self.links.slow_subjects.insert(topic.clone()) {
                self.links.jobs.push_front(Job::MarkSlow(reader.id, topic));
            }
        }
    }
}

impl Bus {
    pub(super) fn mark_slow(&mut self, topic: &Topic, is_slow: bool, turn: &mut Turn<'_>) {
        if !is_slow {
            self.sinks.links.slow_subjects.remove(topic);
        }
        let (shard, account, subject) = (self.sinks.own, topic.account, topic.pattern.to_string());
        self.tell_all_shards(Note::SlowReader { shard, account, subject, is_slow }, turn);
    }
}
