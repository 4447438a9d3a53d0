//! Takes and answers the requests `delete`, and gives each deletion its turns.
//!
//! A deletion outlasts its requests and its leader, and several run at once. `Deletions` owns them all, so
//! the rest of the ledger can only ask whether one covers a task.

use std::task::Poll;

use compact_str::CompactString;
use serde_json::json;

use super::eraser::Eraser;
use super::marks::marked;
use super::state::{Deletion, Stage, Tasks, late_copy};
use crate::base::error::TOO_MANY_REQUESTS;
use crate::base::node::NodeId;
use crate::base::task_protocol::{CANCEL, DELETION, ID, QUEUES, STREAM, TENANT, decode};
use crate::base::time::SECOND;
use crate::stream::tasks::answers::{Refusal, send_json};
use crate::stream::tasks::erasures::is_protected;
use crate::stream::tasks::ledger::table::Table;
use crate::stream::tasks::ledger::task::Place;
use crate::stream::tasks::records::Submission;
use crate::stream::tasks::request::{Listed, Request};
use crate::stream::tasks::rounds::Rounds;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::tombstones::Tombstones;

const DELETIONS_MAX: usize = 128;
/// A client gets a cursor after this long, well before its request times out.
const ANSWER_NANOS: u64 = 2 * SECOND;
const FORGET_NANOS: u64 = 10 * SECOND;
/// A marked deletion goes on without its client, unless something stays in its way for this long.
const HINDERED_NANOS_MAX: u64 = 600 * SECOND;

fn has_same_tasks(first: &Request, second: &Request) -> bool {
    (&first.id, &first.tenant, &first.listed) == (&second.id, &second.tenant, &second.listed)
}

fn is_same_selection(first: &Request, second: &Request) -> bool {
    let options = |it: &Request| (it.generation, it.cancels, it.erases);
    has_same_tasks(first, second)
        && options(first) == options(second)
        && first.capability == second.capability
        && first.denied == second.denied
}

/// The name of the tombstone which says that this deletion has been made. It covers the selection, in case a
/// client gives two deletions one identity.
pub(super) fn identity_of(request: &Request) -> Option<String> {
    let Request { deletion, id, tenant, listed, .. } = request;
    Some(format!("{} {id} {tenant} {listed:?}", (*deletion)?))
}

#[derive(Debug, Default)]
pub struct Deletions {
    running: Rounds<Deletion>,
    /// The deletions that earlier leaders have marked are among those.
    has_resumed: bool,
    eraser: Eraser,
}

impl Deletions {
    /// Takes over the deletions and the erasure of earlier leaders, at the first call.
    pub fn resume(&mut self, site: &mut Site<'_, '_>) {
        if !std::mem::replace(&mut self.has_resumed, true) {
            self.running.items.extend(marked(site));
            self.eraser.resume(site.machine);
        }
    }

    /// Continues the deletion that the cursor or the identity names, or starts one.
    pub fn take(
        &mut self,
        request: Box<Request>,
        table: &Table,
        tombstones: &mut Tombstones,
        site: &mut Site<'_, '_>,
    ) {
        let now = site.turn.clock.now;
        let is_continued = |it: &&mut Deletion| {
            Some(it.cursor) == request.cursor.or(request.deletion) && is_same_selection(&it.request, &request)
        };
        if let Some(deletion) = self.running.items.iter_mut().find(is_continued) {
            deletion.request = request;
            deletion.answer_at = Some(now + ANSWER_NANOS);
            return;
        }
        let is_made = identity_of(&request)
            .is_some_and(|identity| tombstones.has((DELETION, &identity, &request.capability), site));
        let checked =
            TOO_MANY_REQUESTS.when(self.running.items.len() >= DELETIONS_MAX).map_err(Refusal::from);
        if let Err(refusal) = checked
            .and_then(|()| if is_made { Ok(()) } else { self.check(&request, table, tombstones, site) })
        {
            return refusal.send(request.reply.within(&site.machine.birth.account), site.turn);
        }
        let cursor = request.deletion.unwrap_or_else(|| site.turn.random() >> 12 | 1);
        let mut deletion = Deletion::new(request, cursor, now);
        deletion.answer_at = Some(now + ANSWER_NANOS);
        if is_made {
            // Only its erasure may be left.
            deletion.stage = deletion.close(Ok(()), site);
            return self.running.items.push_back(deletion);
        }
        if deletion.is_of_tenant() {
            tombstones.add_name((TENANT, &deletion.request.tenant, &deletion.request.capability), site);
        } else {
            deletion.may_be_late = self.may_be_late(&deletion.request, tombstones, site);
        }
        self.running.items.iter_mut().for_each(|earlier| deletion.take_over(earlier, now));
        self.running.items.push_back(deletion);
    }

    fn check(
        &self,
        request: &Request,
        table: &Table,
        tombstones: &Tombstones,
        site: &mut Site<'_, '_>,
    ) -> Result<(), Refusal> {
        if !request.tenant.is_empty() && self.may_be_late(request, tombstones, site) {
            return Err(late_copy());
        }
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
        site.turn.budget.charge(table.queues().len());
        let queues = table.queues().iter().filter(|(_, queue)| request.reaches(&queue.capability));
        match queues.map(|(_, queue)| queue.tenants.count(&request.tenant)).sum::<u64>() {
            count if count == 0 || request.cancels => Ok(()),
            count => {
                let tenant = decode(request.tenant.as_bytes());
                let advice = format!("cancel them first, or send {CANCEL}: true");
                Err(Refusal::new(412, format!("tenant {tenant:?} has {count} unfinished tasks: {advice}")))
            }
        }
    }

    /// Whether a deletion may be the copy of one that has ended, and so would remove later tasks.
    fn may_be_late(&self, request: &Request, tombstones: &Tombstones, site: &mut Site<'_, '_>) -> bool {
        let ids = request.listed.iter().flat_map(Listed::keys).chain([&request.id]).map(|id| (ID, id));
        let names = ids.chain([(TENANT, &request.tenant)]);
        let names = Vec::from_iter(names.map(|(header, name)| (header, name.as_str(), &*request.capability)));
        site.turn.budget.charge(4 * names.len());
        // A running deletion keeps renewing its tombstone, and its client cannot have gone on yet.
        let is_running = |it: &Deletion| it.covered.is_some() && has_same_tasks(&it.request, request);
        !self.running.items.iter().any(is_running) && tombstones.may_precede(request.sent, &names, site)
    }

    /// Returns when the next turn is due.
    pub fn serve(&mut self, tasks: &mut Tasks<'_>, site: &mut Site<'_, '_>) -> Option<u64> {
        self.running.items.front()?;
        self.running.serve(site, |deletion, site| {
            let now = site.turn.clock.now;
            if deletion.advance(tasks, &mut self.eraser, site).is_pending() && deletion.obstacle.is_empty() {
                deletion.unhindered_at = now;
            }
            let is_closed = matches!(deletion.stage, Stage::Closing(_) | Stage::Erasing(_) | Stage::Ended(_));
            if !is_closed && deletion.is_abandoned(now) && deletion.unhindered_at + HINDERED_NANOS_MAX <= now
            {
                let (account, obstacle) = (&site.machine.birth.account, &deletion.obstacle);
                let text = format_args!("a deletion of tasks in account {account:?} is given up: {obstacle}");
                site.turn.host.log(true, text);
                deletion.stage = deletion.close(Err(Refusal::new(503, obstacle.clone())), site);
            }
            if deletion.answer(site) { Poll::Pending } else { Poll::Ready(()) }
        })
    }

    /// The engine has named the queues that a deletion's question is for.
    pub fn on_listed_queues(&mut self, question: u64, names: Vec<CompactString>) {
        let is_asking = |it: &&mut Deletion| it.question.number() == question && it.streams == [QUEUES];
        if let Some(deletion) = self.running.items.iter_mut().find(is_asking) {
            deletion.streams = names;
            deletion.question.on_answer(None);
        }
    }

    /// A stream has nothing left of a deletion's batch.
    pub fn on_erased(&mut self, question: u64, stream: &str) {
        if let Some(deletion) = self.running.items.iter_mut().find(|it| it.question.number() == question) {
            deletion.streams.retain(|name| name != stream);
        }
    }

    pub fn on_scrubbed(&mut self, token: u64, node: NodeId) {
        self.eraser.on_scrubbed(token, node);
    }

    /// Gives the eraser its turn, and returns when the next is due.
    pub fn erase(&mut self, site: &mut Site<'_, '_>) -> Option<u64> {
        self.eraser.work(site)
    }

    pub fn bytes(&self) -> usize {
        self.running.items.iter().map(Deletion::bytes).sum()
    }

    /// The requests that are not answered yet.
    pub fn requests(&self) -> impl Iterator<Item = &Request> {
        self.running.items.iter().filter(|it| it.answer_at.is_some()).map(|it| &*it.request)
    }

    /// See [`Deletion::precedes_sessions`].
    pub fn precede_sessions(&self, now: u64) -> bool {
        self.running.items.iter().any(|it| it.precedes_sessions(now))
    }

    /// Whether an unfinished task is doomed, or is about to be.
    pub fn covers(&self, place: Place, table: &Table) -> bool {
        let (queue, task) = (&table[place.queue], table.task(place));
        let covers = |deletion: &Deletion| {
            deletion.request.cancels
                && deletion.covers(
                    (&task.id, place.position),
                    queue.tenants.name(task.tenant),
                    &queue.capability,
                )
        };
        table.is_doomed(place) || self.running.items.iter().any(covers)
    }

    /// Refuses the retry of a covered task, whose new submission would escape its deletion.
    pub fn check_not_covered(&self, id: &str, position: u64, submission: &Submission) -> Result<(), Refusal> {
        let Submission { tenant, capability, .. } = submission;
        let covers =
            |it: &Deletion| it.covers((id, position), tenant, capability) || it.covers_descendant(submission);
        if self.running.items.iter().any(covers) {
            return Err(Refusal::new(412, format!("task {:?} is being deleted", decode(id.as_bytes()))));
        }
        Ok(())
    }
}

impl Deletion {
    /// Whether only its mark keeps the deletion going, and nothing is lost if it ends.
    fn is_abandoned(&self, now: u64) -> bool {
        let has_client = self.answer_at.is_some() || now < self.forget_at;
        !has_client && self.doomed.is_empty() && !self.precedes_sessions(now)
    }

    /// Continues an earlier deletion of the same tasks, which may have removed the root of those behind a
    /// gap. One without a client ends, because a client that gives up and starts again would add a mark each
    /// time.
    fn take_over(&mut self, earlier: &mut Deletion, now: u64) {
        if !is_same_selection(&earlier.request, &self.request) || earlier.marks.is_empty() {
            return;
        }
        self.gaps.extend(&earlier.gaps);
        if earlier.is_abandoned(now) {
            self.marks.append(&mut earlier.marks);
            (earlier.stage, earlier.covered, earlier.cursor) = (Stage::Ended(Ok(Vec::new())), None, 0);
        }
    }

    /// Answers the request if that is due. Returns whether the deletion stays.
    fn answer(&mut self, site: &mut Site<'_, '_>) -> bool {
        let now = site.turn.clock.now;
        let Some(due) = self.answer_at else { return !self.is_abandoned(now) || !self.marks.is_empty() };
        let account = &site.machine.birth.account;
        let to = self.request.reply.within(account);
        match &self.stage {
            Stage::Ended(Err(refusal)) => refusal.send(to, site.turn),
            Stage::Ended(Ok(unreachable)) => {
                let mut answer =
                    self.request.report(self.deleted, self.is_capability_unknown, account, site.turn);
                if !unreachable.is_empty() {
                    answer["unreachable"] = json!(unreachable);
                }
                if let Some(refused) = self.selection.refusals() {
                    answer["refused"] = refused;
                }
                send_json(to, &answer.to_string(), false, site.turn);
            }
            _ if now < due => {}
            _ => {
                let mut answer = json!({ "deleted": self.deleted, "cursor": self.cursor.to_string() });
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
