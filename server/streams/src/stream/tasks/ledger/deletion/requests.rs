//! Takes and answers the requests `delete`, and gives each deletion its turns.

use std::task::{Poll, ready};

use serde_json::json;

use super::state::{Deletion, Stage};
use crate::base::error::TOO_MANY_REQUESTS;
use crate::base::task_protocol::{CANCEL, SCHEDULE_STREAM, STREAM, decode};
use crate::base::time::SECOND;
use crate::stream::tasks::answers::{Refusal, send_json};
use crate::stream::tasks::erasures::is_protected;
use crate::stream::tasks::ledger::state::Ledger;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::Site;

const DELETIONS_MAX: usize = 128;
/// A client gets a cursor after this long, well before its request times out.
const ANSWER_NANOS: u64 = 2 * SECOND;
const FORGET_NANOS: u64 = 10 * SECOND;

fn is_same_selection(first: &Request, second: &Request) -> bool {
    let selection = |it: &Request| (it.id.clone(), it.tenant.clone(), it.generation, it.cancels);
    selection(first) == selection(second)
        && first.capability == second.capability
        && first.denied == second.denied
}

impl Ledger {
    /// Starts a deletion, or continues the one that the cursor names. With an unknown cursor, it starts anew.
    pub(in super::super) fn delete(&mut self, request: Box<Request>, site: &mut Site<'_, '_>) {
        let now = site.turn.clock.now;
        let is_continued = |it: &&mut Deletion| {
            Some(it.cursor) == request.cursor && is_same_selection(&it.request, &request)
        };
        if let Some(deletion) = self.deletions.items.iter_mut().find(is_continued) {
            self.request_bytes -= request.bytes();
            deletion.request = request;
            deletion.answer_at = Some(now + ANSWER_NANOS);
            return;
        }
        if let Err(refusal) = self.check_deletion(&request, site) {
            return self.refuse(&request, &refusal, site);
        }
        self.request_bytes -= request.bytes();
        let (stage, roots) = match request.id.clone() {
            id if id.is_empty() => (Stage::Unscheduling, Vec::new()),
            id if request.cancels => (Stage::Collecting, vec![id]),
            id => (Stage::Checking, vec![id]),
        };
        self.deletions.items.push_back(Deletion {
            cursor: site.turn.random() >> 12 | 1,
            has_tenant_left: request.id.is_empty(),
            request,
            answer_at: Some(now + ANSWER_NANOS),
            forget_at: 0,
            stage,
            deleted: 0,
            obstacle: String::new(),
            roots,
            next_record: 0,
            path: Vec::new(),
            batch: Vec::new(),
            streams: vec![SCHEDULE_STREAM.into()],
            question: site.turn.random() | 1,
            attempts: 0,
            command: 0,
            repeat_at: 0,
        });
    }

    fn check_deletion(&self, request: &Request, site: &mut Site<'_, '_>) -> Result<(), Refusal> {
        TOO_MANY_REQUESTS.when(self.deletions.items.len() >= DELETIONS_MAX)?;
        if is_protected(site) {
            return Err(Refusal::new(412, format!("stream {STREAM} is sealed, or has deny_delete")));
        }
        // Leaving out the denied tasks would report a success that is none.
        if !request.reaches("") && request.capability.is_empty() {
            return Err(Refusal::new(
                403,
                "this user may not delete all tasks, so it must name a capability",
            ));
        }
        site.turn.budget.charge(self.queues.len());
        let queues = self.queues.iter().filter(|(_, queue)| request.reaches(&queue.capability));
        match queues.map(|(_, queue)| queue.tenants.count(&request.tenant)).sum::<u64>() {
            count if count == 0 || request.cancels => Ok(()),
            count => {
                let tenant = decode(request.tenant.as_bytes());
                let advice = format!("cancel them first, or send {CANCEL}: true");
                Err(Refusal::new(412, format!("tenant {tenant:?} has {count} unfinished tasks: {advice}")))
            }
        }
    }

    /// Returns when the next turn is due.
    pub(in super::super) fn serve_deletions(&mut self, site: &mut Site<'_, '_>) -> Option<u64> {
        self.deletions.items.front()?;
        let mut deletions = std::mem::take(&mut self.deletions);
        let due = deletions.serve(site, |deletion, site| {
            if let Poll::Ready(outcome) = self.advance_deletion(deletion, site) {
                deletion.stage = Stage::Ended(outcome);
            }
            if deletion.answer(site) { Poll::Pending } else { Poll::Ready(()) }
        });
        self.deletions = deletions;
        due
    }

    fn advance_deletion(
        &mut self,
        deletion: &mut Deletion,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<(), Refusal>> {
        deletion.obstacle.clear();
        loop {
            deletion.stage = match deletion.stage {
                Stage::Checking => {
                    ready!(self.walk(deletion, site))?;
                    deletion.roots = vec![deletion.request.id.clone()];
                    Stage::Collecting
                }
                Stage::Unscheduling => {
                    ready!(deletion.await_streams(site));
                    Stage::Canceling(0, 0)
                }
                Stage::Canceling(..) => {
                    ready!(self.cancel_tenant(deletion, site));
                    Stage::Collecting
                }
                Stage::Collecting => {
                    ready!(self.walk(deletion, site))?;
                    if deletion.batch.is_empty() && !std::mem::take(&mut deletion.has_tenant_left) {
                        return Poll::Ready(Ok(()));
                    }
                    deletion.ask_queues(site);
                    Stage::ClearingQueues
                }
                Stage::ClearingQueues => {
                    ready!(deletion.await_streams(site));
                    deletion.ask_others(site);
                    Stage::ClearingOthers
                }
                Stage::ClearingOthers => {
                    ready!(deletion.await_streams(site));
                    Stage::Removing(0)
                }
                Stage::Removing(_) => {
                    ready!(self.remove_batch(deletion, site));
                    Stage::Counting(0)
                }
                Stage::Counting(_) => {
                    ready!(deletion.count_removed(site));
                    if deletion.batch.is_empty() { Stage::Collecting } else { Stage::Removing(0) }
                }
                Stage::Ended(ref outcome) => return Poll::Ready(outcome.clone()),
            };
        }
    }

    /// A stream has nothing left of a deletion's batch.
    pub(in super::super) fn on_erased(&mut self, question: u64, stream: &str) {
        if let Some(deletion) = self.deletions.items.iter_mut().find(|deletion| deletion.question == question)
        {
            deletion.streams.retain(|name| name != stream);
        }
    }
}

impl Deletion {
    /// Answers the request if that is due. Returns whether the deletion stays.
    fn answer(&mut self, site: &mut Site<'_, '_>) -> bool {
        let now = site.turn.clock.now;
        let Some(due) = self.answer_at else { return now < self.forget_at };
        let to = self.request.reply.within(&site.machine.birth.account);
        let mut answer = json!({ "deleted": self.deleted });
        match &self.stage {
            Stage::Ended(Err(refusal)) => refusal.send(to, site.turn),
            Stage::Ended(Ok(())) => send_json(to, &answer.to_string(), false, site.turn),
            _ if now < due => {}
            _ => {
                answer["cursor"] = self.cursor.to_string().into();
                if !self.obstacle.is_empty() {
                    answer["waiting"] = self.obstacle.as_str().into();
                }
                send_json(to, &answer.to_string(), false, site.turn);
                self.deleted = 0;
                self.answer_at = None;
                self.forget_at = now + FORGET_NANOS;
            }
        }
        !matches!(self.stage, Stage::Ended(_))
    }
}
