//! Delivers a run from another shard. The subject is matched once, and each subscriber's bytes are encoded
//! once.

use super::Bus;
use super::fan_out::FanOut;
use super::runs::{MIXED_MESSAGES_MIN, Recipients};
use crate::budget::steps::{RUN_STEPS, steps_of};
use crate::delivery::run::{Form, Run};
use crate::event::turn::Turn;
use crate::message::mesh_batch::MeshPublish;
use crate::message::mesh_run::MeshRun;
use crate::message::{Message, Publication};
use crate::router::subjects::SubjectId;
use ringbolt_protocol::subject::Subject;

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
        let mut run = Run::from_mesh(received, &spans);
        // If the settings that add the account have not arrived yet, it has no local clients.
        while let Some(namespace) = self.accounts.known_namespace(common.publication.account) {
            let subject = namespace.subjects.resolve_of_shard(common.subject, common.way.subject_hash);
            let done = if run.form().is_mixed() {
                self.deliver_mixed_from_shard(&common, subject, run, turn)
            } else {
                self.deliver_run_from_shard(&common, subject, run, turn)
            };
            if done == run.spans().len() {
                break;
            }
            run = run.after(done);
            if done == 0 || !run.form().is_mixed() {
                self.receive_singly(&common, run, until, turn);
                break;
            }
        }
        self.sinks.delivery.spans = spans;
    }

    #[inline(never)]
    fn receive_singly(&mut self, common: &MeshPublish<'_>, run: Run<'_>, until: i64, turn: &mut Turn<'_>) {
        let subject = str::from_utf8(common.subject).expect("the sender has validated the subject");
        run.each(
            &Message { subject, publication: &common.publication },
            |&Message { subject, publication }| {
                let mut publish =
                    MeshPublish { subject: subject.as_bytes(), publication: *publication, way: common.way };
                if run.form().is_mixed() {
                    publish.way.subject_hash =
                        self.accounts.namespace(publication.account).subjects.hash(Subject::trusted(subject));
                }
                if self.must_defer(&publish, until, turn) || self.publish_from_shard(publish, false, turn) {
                    self.defer(publish, turn);
                }
            },
        );
    }

    /// The subjects that another shard has joined may have different recipients here. Delivers the leading
    /// messages that have the same ones, and returns their number.
    #[inline(never)]
    fn deliver_mixed_from_shard(
        &mut self,
        common: &MeshPublish<'_>,
        subject: SubjectId,
        run: Run<'_>,
        turn: &mut Turn<'_>,
    ) -> usize {
        let mut recipients = Recipients::new(&Publication { subject, ..common.publication });
        let has_natives = self.sinks.delivery.receivers.has_natives();
        let checks_replies = has_natives && matches!(run.form(), Form::MixedNats);
        let steps_max = self.sinks.delivery.turns.of(self.limits().turn_steps as usize) as i64;
        let mut messages = 0;
        for &span in run.spans() {
            let subject = run.subject_at(span);
            let continues = recipients.is_last(subject)
                || turn.taken() < steps_max && recipients.follow(subject, self, turn).is_some();
            if !continues || checks_replies && self.sinks.delivery.is_foreign(run.publish_at(span).reply) {
                break;
            }
            messages += 1;
        }
        if messages < MIXED_MESSAGES_MIN {
            return 0;
        }
        let subject = recipients.first_subject(self);
        self.deliver_run_from_shard(common, subject, run.at_most(messages), turn)
    }

    /// Delivers as much of the run as can be delivered together, and returns that number of messages.
    fn deliver_run_from_shard(
        &mut self,
        common: &MeshPublish<'_>,
        id: SubjectId,
        run: Run<'_>,
        turn: &mut Turn<'_>,
    ) -> usize {
        let Publication { account, publisher, .. } = common.publication;
        let (subject, subject_hash, match_set) = self.accounts.namespace(account).match_set(id);
        let message = Message { subject, publication: &Publication { subject: id, ..common.publication } };
        let is_behind = !self.fan_outs.is_empty() && self.fan_outs.has_queued(publisher);
        // The runs of one batch share this allowance.
        let steps = self.sinks.delivery.turns.of(RUN_STEPS) as i64 - turn.taken();
        if is_behind || steps <= 0 || self.requests.tracks(account, subject) {
            return 0;
        }
        if let Some(name) = common.way.group() {
            turn.charge(match_set.walk_steps() + match_set.search_steps());
            let Some(group) = match_set.group(name).filter(|group| !group.local.is_empty()) else { return 0 };
            let groups = std::slice::from_ref(group);
            if !self.sinks.members_take((&[], groups), &run, &message, turn) {
                return 0;
            }
            let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash, hops: 0, foreign: false };
            fan_out.deal((groups, true), &run, &message, turn);
            return run.spans().len();
        }
        if !match_set.by_receiver && match_set.plain.len() > 1 {
            return 0;
        }
        let run = self.sinks.fit_run(match_set, run, &message, (steps, steps), turn);
        if run.messages() > 0 {
            turn.charge(steps_of(run.bytes()));
            self.sinks.delivery.deliver_run(&match_set.plain, &run, &message, turn);
        }
        run.spans().len()
    }
}
