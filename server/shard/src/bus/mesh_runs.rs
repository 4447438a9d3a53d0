//! Delivers a run from another shard. The subject is matched once, and each subscriber's bytes are encoded
//! once.

use super::Bus;
use super::publish::is_late_fan_out;
use crate::budget::steps::{RUN_STEPS, steps_of};
use crate::delivery::run::{COMMON_BYTES_MIN, Run};
use crate::event::turn::Turn;
use crate::message::mesh_batch::MeshPublish;
use crate::message::mesh_run::MeshRun;
use crate::message::{Message, Publication};
use crate::router::Size;

impl Bus {
    /// `common` holds the fields that the messages share. Messages that are handled singly are deferred once
    /// the event has fewer than `until` steps left.
    pub(super) fn receive_run(
        &mut self,
        common: MeshPublish<'_>,
        received: MeshRun<'_>,
        until: i64,
        turn: &mut Turn<'_>,
    ) {
        let mut spans = std::mem::take(&mut self.sinks.delivery.spans);
        spans.clear();
        spans.extend(received.spans());
        let run = Run::from_mesh(received, &spans);
        let delivered = self.deliver_run_from_shard(&common, run, turn);
        run.after(delivered).each(&common.publication, |&publication| {
            let publish = MeshPublish { publication, ..common };
            if self.must_defer(&publish, until, turn) || self.publish_from_shard(publish, false, turn) {
                self.defer(publish, turn);
            }
        });
        self.sinks.delivery.spans = spans;
    }

    /// Delivers as much of the run as can be delivered together, and returns that number of messages.
    fn deliver_run_from_shard(
        &mut self,
        common: &MeshPublish<'_>,
        mut run: Run<'_>,
        turn: &mut Turn<'_>,
    ) -> usize {
        let Publication { account, publisher, .. } = common.publication;
        let Some(namespace) = self.accounts.known_namespace(account) else { return 0 };
        let id = namespace.subjects.resolve_of_shard(common.subject, common.way.subject_hash);
        let (subject, _, match_set) = namespace.subjects.match_set(id, &namespace.router);
        let message = Message { subject, publication: &Publication { subject: id, ..common.publication } };
        let is_behind = !self.fan_outs.is_empty() && self.fan_outs.has_queued(publisher);
        // The runs of one batch share this allowance.
        let steps = self.sinks.delivery.turns.of(RUN_STEPS) as i64 - turn.taken();
        if is_behind || steps <= 0 || !match_set.by_receiver || self.requests.tracks(account, subject) {
            return 0;
        }
        let mut steps_each = 1;
        if self.sinks.delivery.has_long_ids {
            let steps_of_ids;
            (run, steps_of_ids) = self.sinks.delivery.within_long_ids(&match_set.plain, run, steps);
            steps_each += steps_of_ids;
        }
        if match_set.is_costly() {
            // Under memory pressure, a large message shares its encoding only when it is published alone.
            let is_large = run.payload_bytes >= COMMON_BYTES_MIN * run.messages() as usize;
            if is_large && match_set.has_many_alike() && self.sinks.delivery.pressure.is_throttling()
                || is_late_fan_out(match_set, Size::default(), &self.sinks)
                || self.sinks.delivery.is_large_fan_out(match_set, Size::default(), turn)
            {
                return 0;
            }
            run = self.sinks.delivery.fit_run(match_set, run, &message, steps);
            turn.charge(match_set.steps(run.bytes_to(subject)));
        }
        turn.charge(steps_of(run.bytes()) + run.messages() as usize * steps_each);
        if run.messages() > 0 {
            self.sinks.delivery.deliver_run(&match_set.plain, &run, &message, turn);
        }
        run.messages() as usize
    }
}
