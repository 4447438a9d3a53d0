//! Accepts or refuses a new task, or a new generation of one.

use super::proposals::Purpose;
use super::queue::Queue;
use super::state::Ledger;
use super::task::Place;
use crate::base::codes;
use crate::base::error::{Error, SEALED, refuse};
use crate::base::task_protocol::{
    CLOCKS_DISAGREE, CURRENT_STEP, FINAL, INPUT, RUNS, STREAM, SUBMITTED, TENANT, decode, is_token,
    queue_stream,
};
use crate::base::task_relay::{Parts, QueueLimits, header_text, key_of};
use crate::base::time::{CENTURY, SECOND};
use crate::context::turn::Turn;
use crate::machine::command::{ChildLink, Message, TaskRecords};
use crate::machine::task_eras::TICKET_BITS;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::clock_lag::{EarlyDeadline, Lag, open_step_back};
use crate::stream::tasks::records::{Ancestor, Submission, failure, input_record, link_headers};
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::step::{Condition, Step};

/// How long a submission waits for the first word from its queue.
const HELD_NANOS: u64 = 4 * SECOND;
/// With its children, one tenant may fill nine tenths of a queue.
const CHILDREN_PER_FREE_PLACE: u64 = 9;

/// The generation that a retry replaces.
pub(super) struct Earlier {
    /// The sequence of its record `final`.
    pub end: u64,
    pub submission: Submission,
    pub step: Option<Step>,
    /// Its job, unless the request has the input.
    pub job: Option<Parts>,
}

pub(super) struct Start {
    /// The sequence of the record `submitted` that is replaced, or 0.
    pub submitted: u64,
    pub parent: Option<Place>,
    pub ancestors: Vec<Ancestor>,
    pub earlier: Option<Box<Earlier>>,
}

/// The Unix times of a new generation.
pub(super) struct Times {
    /// The earliest start, and the wait for it if that is in the future.
    begin: u64,
    delay: Option<Condition>,
    /// The caller's deadline.
    deadline: Option<u64>,
    early_deadline: Option<EarlyDeadline>,
}

impl Ledger {
    pub(super) fn start(&mut self, request: Box<Request>, mut start: Start, site: &mut Site<'_, '_>) {
        let times = match times_of(&request, site) {
            Ok(times) => times,
            Err(refusal) => return self.refuse(&request, &refusal, site),
        };
        let key = self.table.wake_queue(&request.capability);
        let queue = &self.table[key];
        let Some(limits) = &queue.limits else {
            return self.table[key].held.push_back((site.turn.clock.now + HELD_NANOS, request));
        };
        if request.series.is_some_and(|series| queue.has_task_of(series)) {
            return self.refuse(&request, &Refusal::new(422, "its last task is unfinished"), site);
        }
        let id = &request.id.clone();
        let kept_step = start.earlier.as_mut().and_then(|earlier| earlier.step.take());
        let (block, payload): (&[u8], &[u8]) =
            match start.earlier.as_ref().and_then(|earlier| earlier.job.as_ref()) {
                Some(job) => (job.headers(), job.payload()),
                None => (&request.headers, &request.input),
            };
        let submission = self.submission_for(&request, &start, block, site);
        if start.earlier.is_none()
            && let Err(refusal) = self.tombstones.check(&request, &submission, site)
        {
            return self.refuse(&request, &refusal, site);
        }
        let lifetime = default_lifetime(queue.keys.is_held(submission.key), site);
        let deadline = times.deadline.unwrap_or(times.begin.saturating_add(lifetime));
        let input = input_record(&request.capability, &submission.job_headers(id, deadline, block), payload);
        let room = check_room(queue, limits, input.payload().len() as u64, site)
            .and_then(|()| check_share(queue, limits, &submission));
        let end = match request.shortage.clone().map_or(room, Err) {
            Ok(()) => None,
            // Nobody would see this refusal, and no wait cures it. The parent gets it as the child's end.
            Err(error) if request.revived_link.is_some() && error.err_code == codes::MESSAGE_TOO_LARGE => {
                Some(failure("rejected", &error.description))
            }
            Err(error) => {
                let error = site.turn.report_refusal(&site.machine.birth.account, STREAM, error);
                return self.refuse(&request, &error.into(), site);
            }
        };
        let step = first_step(kept_step, &submission, deadline, times).map(|step| step.record());
        let submitted = submission.record(Some(deadline));
        let input_hash = submission.input_hash.as_ref().map_or(&[][..], |hash| hash);
        let link = (!submission.parent.is_empty())
            .then(|| link_headers(id, (&request.capability, &submission.tenant), end.as_deref()));
        // With `submitted` last, a backup that ends between these records has no part of a task.
        let mut stored = vec![
            Message { subject: INPUT, headers: input.headers(), payload: input.payload() },
            Message { subject: SUBMITTED, headers: &submitted, payload: input_hash },
        ];
        if let Some((headers, payload)) = &step {
            stored.insert(1, Message { subject: CURRENT_STEP, headers, payload });
        }
        let mut removed = if start.earlier.is_some() { vec![RUNS, FINAL] } else { Vec::new() };
        if let Some(headers) = &end {
            stored.retain(|record| record.subject != INPUT);
            stored.push(Message { subject: FINAL, headers, payload: b"" });
            removed.retain(|&kind| kind != FINAL);
        }
        let records = TaskRecords {
            id,
            is_new: true,
            submitted: start.submitted,
            end: start.earlier.as_ref().map_or(0, |earlier| earlier.end),
            stored,
            removed,
            link: link.as_ref().map(|headers| ChildLink {
                number: submission.child,
                record: Message { subject: &submission.parent, headers, payload: b"" },
            }),
        };
        let tenant = self.table.change_tenants(key, |tenants, bytes| tenants.add(&submission.tenant, bytes));
        if request.only_awaited {
            self.table.await_retry(site.log.proposed + 1, submission.parent.clone());
        }
        self.proposals.propose_from(
            &mut self.table,
            Some(&input.whole),
            key,
            records,
            Purpose::Start(request, tenant),
            site,
        );
    }

    /// `block` has the headers for the job.
    pub(super) fn submission_for(
        &self,
        request: &Request,
        start: &Start,
        block: &[u8],
        site: &mut Site<'_, '_>,
    ) -> Submission {
        let mut submission =
            start.earlier.as_ref().map(|earlier| earlier.submission.clone()).unwrap_or_default();
        if submission.child == 0 {
            submission.parent = request.parent.clone();
        }
        if start.earlier.is_none() {
            submission.ancestors.clone_from(&start.ancestors);
            submission.input_hash = request.input_hash;
        }
        submission.tenant = match start.parent {
            _ if !request.tenant.is_empty() => request.tenant.clone(),
            Some(parent) => self.table[parent.queue].tenants.name(self.table.task(parent).tenant).into(),
            None => header_text(block, TENANT).filter(|name| is_token(name)).unwrap_or_default().into(),
        };
        Submission {
            capability: request.capability.clone(),
            ticket: new_ticket(site),
            generation: submission.generation + 1,
            has_fixed_deadline: request.lifetime.is_some(),
            named_deadline: request.deadline,
            key: key_of(block),
            is_revived: request.revived_link.is_some(),
            series: request.series.or(submission.series),
            ..submission
        }
    }
}

pub fn new_ticket(site: &mut Site<'_, '_>) -> u64 {
    site.machine.task_era() << TICKET_BITS | site.turn.random() >> (64 - TICKET_BITS) | 1
}

/// The Unix time, if this node can trust its clock.
pub fn agreed_time(site: &Site<'_, '_>) -> Result<u64, Refusal> {
    match site.turn.expiry_time() {
        0 => Err(Refusal::new(503, "the cluster has not agreed on the time yet")),
        unix => Ok(unix),
    }
}

/// The time that a step has by default. The records that a client writes for it outlast that.
/// A step that `awaits_key` gets the most, because the key's holder may stay suspended for any time. So does
/// one that starts while the clock may be behind by any amount: no majority confirms it, or it has stepped
/// back before this process began.
pub fn default_lifetime(awaits_key: bool, site: &Site<'_, '_>) -> u64 {
    let age = site.machine.config.max_age;
    let behind = open_step_back(site);
    let is_unconfirmed = site.turn.common.wall_clock.doubt(site.turn.clock.now) == Some(0)
        || behind == 0 && Lag::of_step(site).is_some();
    if age > 0 && !awaits_key && !is_unconfirmed {
        CENTURY.min(behind.saturating_add(age as u64 / 2))
    } else {
        CENTURY
    }
}

pub(super) fn times_of(request: &Request, site: &Site<'_, '_>) -> Result<Times, Refusal> {
    let unix = agreed_time(site)?;
    if site.turn.is_time_vague() && (request.lifetime.is_some() || request.start.is_some()) {
        return Err(Refusal::new(503, CLOCKS_DISAGREE));
    }
    let begin = request.begin(unix);
    request.check_lifetime(begin - unix)?;
    // Only durations move with a correction of the clock. A time that the caller has named stays.
    let delay = (begin > unix).then(|| {
        let lag = request.delay.and(Lag::of(site));
        let later_clock = lag.map(|lag| lag.later_clock(unix, begin.saturating_add(lag.most)));
        let named = request.delay.is_none().then_some(begin);
        Condition { until: Some(begin), named, later_clock, ..Condition::default() }
    });
    let deadline = request.lifetime.map(|lifetime| unix.saturating_add(lifetime));
    let early_deadline = deadline.and_then(|due| {
        let lag = Lag::of_step(site)?;
        let until = due.saturating_add(lag.most).min(request.deadline.unwrap_or(u64::MAX));
        (until > due).then(|| EarlyDeadline { due, later_clock: lag.later_clock(unix, until) })
    });
    let deadline = early_deadline.map(|early| early.later_clock.until).or(deadline);
    Ok(Times { begin, delay, deadline, early_deadline })
}

/// The step with which a generation begins, if it needs a record. `kept` is that of the generation before.
fn first_step(kept: Option<Step>, submission: &Submission, deadline: u64, times: Times) -> Option<Step> {
    let is_new = kept.is_none();
    if is_new && times.delay.is_none() && times.early_deadline.is_none() {
        return None;
    }
    let mut step = kept.unwrap_or_default().continued_by(submission, Some(deadline));
    if is_new {
        step.waiting = times.delay;
    }
    step.early_deadline = times.early_deadline;
    Some(step)
}

/// Checks the limit of a task's tenant. Without one, a tenant may have as many tasks as the queue has free
/// places. Children have a wider limit, because their parents could fill that one and then never end.
fn check_share(queue: &Queue, limits: &QueueLimits, submission: &Submission) -> Result<(), Error> {
    let Submission { tenant, parent, capability, .. } = submission;
    if tenant.is_empty() {
        return Ok(());
    }
    let free = limits.jobs_max.saturating_sub((queue.tasks.len() + queue.reserved) as u64);
    let own = limits.tenant_tasks.get(tenant).or(queue.tenants.limit(tenant));
    let own = *own.or(limits.tenant_tasks.get("")).unwrap_or(&free);
    let most = if parent.is_empty() { own } else { own.max(free.saturating_mul(CHILDREN_PER_FREE_PLACE)) };
    let count = queue.tenants.count(tenant);
    if count < most {
        return Ok(());
    }
    let tenant = decode(tenant.as_bytes());
    let text =
        format!("tenant {tenant:?} has reached its limit for {capability}, with {count} unfinished tasks");
    Err(Error::new(codes::STORE_FAILED, text))
}

pub(super) fn check_size(bytes: u64, bytes_max: u64, turn: &Turn<'_>) -> Result<(), Error> {
    let bytes_max = bytes_max.min(turn.host.payload_bytes_max() as u64);
    refuse! {
        bytes > bytes_max
            => codes::MESSAGE_TOO_LARGE, "a task may have {bytes_max} bytes with its headers, not {bytes}";
    }
    Ok(())
}

/// Checks the limits of `TASKS` for a job of this size, whose queue takes `bytes_max`.
pub(super) fn check_records(bytes: u64, bytes_max: u64, site: &Site<'_, '_>) -> Result<(), Error> {
    let config = &site.machine.config;
    let messages = &site.machine.messages;
    SEALED.when(config.sealed)?;
    check_size(bytes, bytes_max.min(config.max_msg_size as u64), site.turn)?;
    refuse! {
        messages.count >= config.max_msgs as u64
            => codes::STORE_FAILED, "stream {STREAM} refused the task: maximum messages exceeded";
        messages.bytes + site.log.bytes as u64 + bytes > config.max_bytes as u64
            => codes::STORE_FAILED, "stream {STREAM} refused the task: maximum bytes exceeded";
    }
    Ok(())
}

/// Checks the limits of both streams for a job of this size.
fn check_room(queue: &Queue, limits: &QueueLimits, bytes: u64, site: &Site<'_, '_>) -> Result<(), Error> {
    check_records(bytes, limits.job_bytes_max, site)?;
    let (amount, setting) = match queue.tasks.len() + queue.reserved {
        count if count as u64 >= limits.jobs_max => ("messages", "max_msgs"),
        _ if limits.is_full => ("bytes", "max_bytes and the free storage"),
        _ => return Ok(()),
    };
    let capability = &queue.capability;
    let advice = format!("see {setting} of stream {}", queue_stream(capability));
    let text = format!("the queue of {capability} refused the task: maximum {amount} exceeded; {advice}");
    Err(Error::new(codes::STORE_FAILED, text))
}
