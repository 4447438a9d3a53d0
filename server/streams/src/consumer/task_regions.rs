//! Keeps a job from starting if its task was canceled in another cluster.
//!
//! Under version 0.3.0, the clusters of a supercluster share one stream of records, and a canceled job stays
//! in its queue. Once this cluster has its own stream, no worker looks at the shared one. The queue therefore
//! does, with a publish whose conditions cannot both hold. Without an answer, the job runs.

use super::delivery::{StreamName, StreamView};
use super::dispatch::Outcome;
use super::progress::Next;
use super::state::Consumer;
use crate::base::group_protocol::{OUTCOME_REPLIES, StoreAnswer};
use crate::base::headers::put_headers;
use crate::base::task_protocol::{CANCELED, FINAL, record_subject};
use crate::base::task_relay::JobName;
use crate::base::time::SECOND;
use crate::context::host::{Incoming, Requester};
use crate::context::turn::Turn;
use crate::index::messages::Stored;

const ANSWER_NANOS: u64 = 5 * SECOND;
/// The refusal of the first condition. An answer carries no error code.
const HAS_FINAL_RECORD: &str = "wrong last sequence";

impl Consumer {
    /// Returns whether a job's first delivery now waits for the other cluster.
    pub(super) fn ask_shared_records(
        &mut self,
        job: Stored<'_>,
        stream: StreamName<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let sequence = job.sequence;
        let is_unasked = self.tasks().is_some_and(|tasks| !tasks.asked.contains(sequence));
        if !is_unasked || !turn.host.has_other_clusters() || self.sent_deliveries(sequence) > 0 {
            return false;
        }
        let Some(name) = JobName::read(sequence, job.parts().0).filter(|name| name.ticket == 0) else {
            return false;
        };
        // A worker can join a moment before the first session, but not before the cluster has its own
        // records.
        let has_ledger = self.tasks().is_some_and(|tasks| tasks.has_ledger);
        if !has_ledger && self.group().members.all.iter().all(|(_, member)| member.worker.is_none()) {
            return false;
        }
        let end = record_subject(&name.id, FINAL);
        let mut headers = Vec::new();
        put_headers(
            &mut headers,
            b"",
            format_args!(
                "Nats-Expected-Last-Subject-Sequence: 0\r\nNats-Expected-Last-Subject-Sequence-Subject: \
                 {end}\r\nNats-Expected-Last-Msg-Id: none of them"
            ),
        );
        let is_sent = turn.host.publish_in_other_cluster(Incoming {
            account: stream.account,
            asker: Requester { correlation_id: self.group().tenure, ..Requester::default() },
            subject: &record_subject(&name.id, "claimed"),
            reply: &format!("{OUTCOME_REPLIES}{}.{sequence}", stream.name),
            headers: &headers,
            payload: b"",
        });
        turn.budget.charge(16 + turn.host.steps());
        if let Some(tasks) = self.tasks_mut().filter(|_| is_sent) {
            tasks.asked.insert(sequence);
            tasks.unanswered.insert(sequence);
            self.lanes_mut().staged.retain(|&staged| staged != sequence);
            self.revoke_permit(sequence);
            self.reserve(sequence);
            self.progress.reschedule(sequence, Next::Timer(turn.clock.now + ANSWER_NANOS));
        }
        is_sent
    }

    /// Takes the other cluster's answer, or its absence. Returns whether the job has waited for that.
    pub(super) fn on_shared_records(
        &mut self,
        sequence: u64,
        answer: Option<&StoreAnswer>,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let has_waited = self.tasks_mut().is_some_and(|tasks| tasks.unanswered.remove(sequence))
            && self.progress.pending.get(&sequence).is_some_and(|pending| pending.death.is_none())
            && !self.group().outcomes.contains_key(&sequence);
        match answer {
            _ if !has_waited => {}
            // Only a cancellation ends a task that has neither run nor expired.
            Some(StoreAnswer::Refused(why)) if why.starts_with(HAS_FINAL_RECORD) => {
                let mut outcome = Outcome { is_failure: true, ticket: turn.random(), ..Outcome::default() };
                put_headers(&mut outcome.headers, b"", format_args!("{CANCELED}: true"));
                self.group().insert_outcome(sequence, outcome);
                self.send_outcome(sequence, origin, turn);
            }
            _ => self.progress.queue_redelivery(sequence),
        }
        has_waited
    }
}
