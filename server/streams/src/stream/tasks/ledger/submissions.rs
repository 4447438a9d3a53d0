//! Accepts or refuses a new task, or a new generation of one.

use super::queue::Queue;
use super::state::{Ledger, Purpose};
use crate::base::codes;
use crate::base::error::{Error, SEALED, refuse};
use crate::base::task_protocol::{FINAL, INPUT, RUNS, STREAM, SUBMITTED, queue_stream};
use crate::base::task_relay::{Parts, QueueLimits};
use crate::base::time::{SECOND, duration_text};
use crate::machine::command::{Message, TaskRecords};
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::records::{Submission, input_headers};
use crate::stream::tasks::request::{CENTURY, Request};
use crate::stream::tasks::site::Site;

/// How long a submission waits for the first word from its queue.
const HELD_NANOS: u64 = 4 * SECOND;

pub struct Start {
    /// The sequences of the records `submitted` and `final` that are replaced, or 0.
    pub submitted: u64,
    pub end: u64,
    pub generation: u64,
    /// The earlier job, unless the request has the input.
    pub job: Option<Parts>,
}

impl Ledger {
    pub(super) fn start(&mut self, request: Box<Request>, start: &Start, site: &mut Site<'_, '_>) {
        let deadline = match deadline_of(&request, site) {
            Ok(deadline) => Some(deadline),
            Err(refusal) => return self.refuse(&request, &refusal, site),
        };
        let key = self.wake_queue(&request.capability);
        let queue = &mut self.queues[key];
        let Some(limits) = queue.limits else {
            return queue.held.push_back((site.turn.clock.now + HELD_NANOS, request));
        };
        let id = &request.id.clone();
        let capability = &queue.capability;
        let ticket = site.turn.random() >> 24 | 1;
        let submission = Submission { id, capability, ticket, generation: start.generation, deadline };
        let (job, header_bytes) = submission.job(match &start.job {
            Some(job) => (&job.headers, &job.payload),
            None => (&request.headers, &request.input),
        });
        if let Err(error) =
            request.shortage.clone().map_or_else(|| check_room(queue, limits, job.len() as u64, site), Err)
        {
            let error = site.turn.report_refusal(&site.machine.birth.account, STREAM, error);
            return self.refuse(&request, &error.into(), site);
        }
        let submitted = submission.record();
        let input = input_headers(capability, header_bytes);
        let records = TaskRecords {
            id,
            is_new: true,
            submitted: start.submitted,
            end: start.end,
            // A backup that ends between the two then has no task without its input.
            stored: vec![
                Message { subject: INPUT, headers: &input, payload: &job },
                Message { subject: SUBMITTED, headers: &submitted, payload: b"" },
            ],
            removed: if start.end == 0 { Vec::new() } else { vec![RUNS, FINAL] },
        };
        self.propose(key, records, Purpose::Start(request), site);
    }
}

/// The deadline as Unix time. The records that a client writes for a task must outlast it.
fn deadline_of(request: &Request, site: &Site<'_, '_>) -> Result<u64, Refusal> {
    let age = site.machine.config.max_age;
    let longest = if age > 0 { CENTURY.min(age as u64 / 2) } else { CENTURY };
    match (request.lifetime.unwrap_or(longest), site.turn.expiry_time()) {
        (lifetime, _) if lifetime == 0 || lifetime > longest => Err(Refusal::invalid(format!(
            "a task's deadline must be above 0 and at most {} away, half of the max_age of stream {STREAM}, \
             not {}",
            duration_text(longest),
            duration_text(lifetime)
        ))),
        (_, 0) => Err(Refusal::new(503, "the cluster has not agreed on the time yet")),
        (lifetime, unix) => Ok(unix.saturating_add(lifetime)),
    }
}

/// Checks the limits of both streams for a job of this size.
fn check_room(queue: &Queue, limits: QueueLimits, bytes: u64, site: &Site<'_, '_>) -> Result<(), Error> {
    let config = &site.machine.config;
    let messages = &site.machine.messages;
    let bytes_max =
        limits.job_bytes_max.min(config.max_msg_size as u64).min(site.turn.host.payload_bytes_max() as u64);
    SEALED.when(config.sealed)?;
    refuse! {
        bytes > bytes_max
            => codes::MESSAGE_TOO_LARGE, "a task may have {bytes_max} bytes with its headers, not {bytes}";
        messages.count >= config.max_msgs as u64
            => codes::STORE_FAILED, "stream {STREAM} refused the task: maximum messages exceeded";
        messages.bytes + site.log.bytes as u64 + bytes > config.max_bytes as u64
            => codes::STORE_FAILED, "stream {STREAM} refused the task: maximum bytes exceeded";
    }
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
