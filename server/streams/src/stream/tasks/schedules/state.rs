//! Carries out the requests for schedules, one at a time.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use serde_json::json;

use super::census::Census;
use super::erasure;
use super::firings::Firings;
use super::plan::{FIRING, PLAN, capability_of, describe, describe_unreadable, subject, tenant_of};
use super::request::{Operation, Request};
use crate::base::codes;
use crate::base::error::{Error, LOST, SEALED, TOO_MANY_REQUESTS};
use crate::base::filter::Filter;
use crate::base::scheduler::earliest;
use crate::base::task_protocol::{Denied, SCHEDULE, SCHEDULE_STREAM};
use crate::base::task_relay::{Body, Parts, Relay};
use crate::base::time::SECOND;
use crate::context::turn::Turn;
use crate::index::messages::Stored;
use crate::machine::command::{Command, Message, Outcome, Purge};
use crate::stream::tasks::answers::{Refusal, send_json, send_repeat};
use crate::stream::tasks::damage::read_record;
use crate::stream::tasks::erasures::Erasures;
use crate::stream::tasks::request::Sent;
use crate::stream::tasks::site::{Site, read};
use crate::stream::tasks::tombstones::Tombstones;
use crate::stream::waiters::Waiter;

const STEPS: i64 = 4096;
const PAGE_BYTES_MAX: usize = 64 << 10;
const LATE: &str = "the request may be older than the removal of its schedule or tenant: repeat it";

/// The JSON of an answer, or `None` after a command was proposed.
type Progress = Poll<Result<Option<String>, Refusal>>;

#[derive(Debug, Default)]
pub struct Schedules {
    requests: VecDeque<Request>,
    request_bytes: usize,
    /// The proposal number of the first request's command, and then its outcome.
    proposal: Option<u64>,
    outcome: Option<Outcome>,
    pub firings: Firings,
    census: Census,
    erasures: Erasures<erasure::Progress>,
    tombstones: Tombstones,
}

impl Schedules {
    pub fn bytes(&self) -> usize {
        self.request_bytes
            + self.firings.bytes()
            + self.census.bytes()
            + self.erasures.bytes()
            + self.tombstones.bytes()
    }

    /// Each capability that has stopped schedules, with their number.
    pub fn stopped(&self) -> impl Iterator<Item = (&str, u64)> {
        self.census.stopped()
    }

    pub fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    pub fn push(&mut self, request: Request, turn: &Turn<'_>) -> Result<(), Refusal> {
        TOO_MANY_REQUESTS.when(self.request_bytes > turn.requests_overflow_bytes())?;
        self.request_bytes += request.bytes;
        self.requests.push_back(request);
        Ok(())
    }

    pub fn receive(&mut self, Relay { session, via, body, .. }: Relay, now: u64) {
        if let Body::Erase(erasure) = body {
            self.erasures.receive((session, via), erasure, now);
        }
    }

    pub fn on_outcome(&mut self, number: u64, outcome: Outcome, now: u64) {
        match self.proposal.take_if(|own| *own == number) {
            Some(_) => self.outcome = Some(outcome),
            None => self.firings.on_outcome(number, &outcome, now),
        }
    }

    /// Returns when the next turn is due.
    pub fn work(&mut self, site: &mut Site<'_, '_>) -> Option<u64> {
        let now = site.turn.clock.now;
        let due = |can_continue: bool| if can_continue { 0 } else { now + SECOND };
        if let Some(can_continue) = site.run(STEPS, |site| self.tombstones.load(site)) {
            return Some(due(can_continue));
        }
        earliest([
            site.run(STEPS, |site| self.serve_requests(site)).map(due),
            site.run(STEPS, |site| self.firings.work(site)).map(due).or(self.firings.due()),
            site.run(STEPS, |site| self.census.work(site)).map(due).or(self.census.due()),
            self.erasures.serve(site, |it, done, site| {
                erasure::erase(it, done, &self.firings, &mut self.tombstones, site)
            }),
            self.tombstones.expire(site),
        ])
    }

    /// Tells all clients to repeat their requests.
    pub fn resign(&self, account: &str, turn: &mut Turn<'_>) {
        for request in &self.requests {
            send_repeat(request.reply.within(account), "", turn);
        }
    }

    pub fn check(&self) {
        assert_eq!(self.request_bytes, self.requests.iter().map(|request| request.bytes).sum::<usize>());
        self.firings.check();
    }

    fn serve_requests(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(request) = self.requests.front_mut().filter(|_| self.proposal.is_none()) {
            let progress = ready!(match (&self.outcome, &mut request.operation) {
                (Some(Outcome::Refused(error)), _) => Poll::Ready(Err(error.clone().into())),
                (Some(Outcome::Stored(sequence, _)), _) => confirm(Some(*sequence), site),
                (Some(_), _) => Poll::Ready(Ok(Some(removal(true)))),
                (None, Operation::Schedule { key, tenant, sent, .. })
                    if is_late((key, tenant, *sent), &self.tombstones, site) =>
                    Poll::Ready(Err(Refusal::new(503, LATE))),
                (None, Operation::Schedule { key, plan, .. }) =>
                    store(key, plan, request.shortage.as_ref(), site),
                (None, Operation::Unschedule { key }) => remove(key, &mut self.tombstones, site),
                (None, Operation::List { filter, next, page }) =>
                    list(filter, &request.denied, next, page, site),
            });
            let to = request.reply.within(&site.machine.birth.account);
            match progress {
                Ok(Some(text)) => send_json(to, &text, false, site.turn),
                Err(refusal) => refusal.send(to, site.turn),
                Ok(None) => {
                    self.proposal = Some(site.log.proposed);
                    break;
                }
            }
            self.outcome = None;
            self.request_bytes -= request.bytes;
            self.requests.pop_front();
            ready!(site.turn.budget.take(16));
        }
        Poll::Ready(())
    }
}

/// The answer to `unschedule`.
pub fn removal(is_removed: bool) -> String {
    json!({ "removed": is_removed }).to_string()
}

fn propose(command: &Command<'_>, site: &mut Site<'_, '_>) -> Progress {
    SEALED.when(site.machine.config.sealed)?;
    let waiter = Waiter::Tasks { number: site.log.proposed + 1, is_new: command.stores_messages() };
    site.log.propose(site.turn.clock.unix, command, waiter);
    Poll::Ready(Ok(None))
}

fn confirm(sequence: Option<u64>, site: &mut Site<'_, '_>) -> Progress {
    let ages = site.machine.ages();
    let plan = ready!(read(&mut site.machine.messages, sequence));
    Poll::Ready(Ok(Some(
        plan.and_then(|plan| describe(plan, ages, &site.machine.birth.account, site.turn))
            .ok_or(LOST)?
            .to_string(),
    )))
}

fn is_late((key, tenant, sent): (&str, &str, Sent), tombstones: &Tombstones, site: &Site<'_, '_>) -> bool {
    let capability = key.split_once('.').map_or("", |(_, capability)| capability);
    tombstones.may_precede(sent, &[(SCHEDULE, key, "")], site)
        || !tenant.is_empty() && tombstones.may_precede_tenant(sent, tenant, capability, site)
}

fn store(key: &str, plan: &Parts, shortage: Option<&Error>, site: &mut Site<'_, '_>) -> Progress {
    let subject = &subject(PLAN, key);
    let messages = &mut site.machine.messages;
    let last = ready!(messages.last_of(subject, &mut site.turn.budget));
    let stored = ready!(read(messages, last));
    site.turn.budget.charge_bytes(2 * plan.bytes());
    if stored.is_some_and(|stored| stored.parts() == (plan.headers(), plan.payload())) {
        return confirm(last, site);
    }
    // Tenants choose their names without knowing of each other.
    let new = stored.map(|old| Stored { header_bytes: plan.header_bytes, whole: &plan.whole, ..old });
    if let [Some(old), Some(new)] = [stored, new].map(|plan| plan.and_then(tenant_of))
        && old != new
    {
        let text = "the schedule exists for another tenant; put the tenant into its name";
        return Poll::Ready(Err(Refusal::new(422, text)));
    }
    shortage.cloned().map_or(Ok(()), Err)?;
    // At `max_bytes` the stream would discard other plans. The second half is for firings.
    let bytes = messages.bytes + messages.size(subject, true, plan.bytes()) + site.log.bytes as u64;
    if bytes > site.machine.config.max_bytes as u64 / 2 {
        let text = format!("stream {SCHEDULE_STREAM} has no room for the schedule: raise its max_bytes");
        return Poll::Ready(Err(Error::new(codes::STORE_FAILED, text).into()));
    }
    propose(&Command::Publish(Message { subject, headers: plan.headers(), payload: plan.payload() }), site)
}

fn remove(key: &str, tombstones: &mut Tombstones, site: &mut Site<'_, '_>) -> Progress {
    if !site.machine.config.sealed {
        tombstones.add_name((SCHEDULE, key, ""), site);
    }
    if site.machine.messages.count_of(&subject(PLAN, key)) == 0 {
        return Poll::Ready(Ok(Some(removal(false))));
    }
    // A wildcard for both would be compared with every schedule. Firings without a plan submit nothing.
    let purge = |kind| Command::Purge(Purge { filter: subject(kind, key), ..Purge::default() });
    ready!(propose(&purge(PLAN), site))?;
    propose(&purge(FIRING), site)
}

fn list(
    filter: &Filter,
    denied: &Denied,
    next: &mut u64,
    page: &mut String,
    site: &mut Site<'_, '_>,
) -> Progress {
    let ages = site.machine.ages();
    while page.len() < PAGE_BYTES_MAX.min(site.turn.host.payload_bytes_max() / 2) {
        let end = site.machine.end();
        let mut range = end.min(*next)..end;
        let found = site.machine.messages.next(filter, &mut range, &mut site.turn.budget);
        *next = range.start;
        let Some(entry) = ready!(found) else {
            return Poll::Ready(Ok(Some(format!(r#"{{"schedules":[{page}]}}"#))));
        };
        *next = entry.sequence;
        let subject = site.machine.messages.subject(entry).to_owned();
        site.turn.budget.charge_bytes(16 * denied.bytes());
        let fields = match ready!(read_record(&mut site.machine.messages, PLAN, Some(entry.sequence))) {
            _ if denied.covers(capability_of(&subject)) => None,
            Ok(plan) => plan.and_then(|plan| describe(plan, ages, &site.machine.birth.account, site.turn)),
            Err(_) => describe_unreadable(&subject),
        };
        if let Some(fields) = fields {
            page.push_str(if page.is_empty() { "" } else { "," });
            page.push_str(&fields.to_string());
        }
        *next += 1;
    }
    Poll::Ready(Ok(Some(format!(r#"{{"schedules":[{page}],"cursor":"{next}"}}"#))))
}
