//! Parses and validates the requests of tasks. Durations and times are in nanoseconds.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use compact_str::{CompactString, format_compact};
use ringbolt_protocol::command::Flags;
use ringbolt_protocol::headers::{self, MESSAGE_ID, PRIORITY, RESULT, ServerHeaders, VERSION_LINE};
pub use ringbolt_protocol::tasks::Verb;
use serde::Deserialize;
use serde_json::{Value, json};
use twox_hash::XxHash3_64;

use super::answers::Refusal;
use super::output::cursor::Cursor;
use super::records::{HEADER_BYTES_MAX, State, fields, has_prefix, is_passed_on};
use super::signal_notes::user_of;
use crate::base::error::Error;
use crate::base::headers::put;
use crate::base::scheduler::earliest;
use crate::base::task_protocol::{
    AFTER, CANCEL, CHANGED_SINCE, CHUNK, COUNT, CURSOR, DEADLINE, DELAY, DELETION, Denied, ERASE, GENERATION,
    ID, ID_PREFIX, KEY, LAST_ERROR, LENGTHS, LIMIT, ONLY_AWAITED, PARENT, PARENT_CAPABILITY, PARENT_RUN,
    QUESTION, RETRY_INPUT, RUN, SERIES, SIGNAL, SIGNAL_ID, SIGNAL_ID_SCOPE, SINCE, SKIP_WAITING, START,
    STATE, STEP, STREAM, TENANT, TIMEOUT, TOKEN_BYTES_MAX, TRIAL, UNTIL, WAIT, WORKER_KEPT, encode,
    is_capability, is_token,
};
use crate::base::task_run::Run;
use crate::base::time::{CENTURY, MILLISECOND, parse_duration};
use crate::consumer::lanes::parse_deadline;
use crate::context::input::Input;
use crate::context::reply::{Client, Reply};
use crate::context::turn::Turn;

const LISTED_DEFAULT: usize = 100;
const LISTED_MAX: usize = 1000;
/// The headers that servers add to a request.
const ADDED_BYTES_MAX: usize = 128;

/// When a request that changes tasks may have been sent.
#[derive(Clone, Copy, Debug, Default)]
pub enum Sent {
    /// It has no id and no tenant, or has come through a node that does not measure this. It counts as new.
    #[default]
    Unmarked,
    /// At this monotonic time or later. It may precede the start of this node.
    Since(i64),
    /// This node has not compared its clock with that of the client's node.
    Unknown,
}

impl Sent {
    /// Whether the request may have been sent by this monotonic time.
    pub fn may_precede(self, time: u64) -> bool {
        match self {
            Sent::Unmarked => false,
            Sent::Since(since) => since <= time as i64,
            Sent::Unknown => true,
        }
    }

    /// Reads the header [`SINCE`], which the client's node has set.
    pub fn read(value: &str, client: Client, turn: &Turn<'_>) -> Sent {
        let network = &turn.common.network;
        let offset = match client.ingress.filter(|ingress| ingress.node != network.node) {
            Some(ingress) => network.monotonic_offsets.get(&ingress.node).copied(),
            None => Some(0),
        };
        let since = value.parse().ok().zip(offset).map(|(own, offset): (i64, _)| own.saturating_add(offset));
        // A time in the future is that of an earlier run of its node.
        since.filter(|&since| since <= turn.clock.now as i64).map_or(Sent::Unknown, Sent::Since)
    }
}

/// What a count tells apart besides the capabilities.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Grouping {
    States,
    /// The states, and the errors of failed tasks.
    Errors,
}

#[derive(Debug, Default)]
pub struct Request {
    pub verb: Verb,
    pub reply: Reply,
    /// Empty if a read names none.
    pub capability: CompactString,
    pub id: CompactString,
    /// The id is that of a child or of a schedule's time, so nobody could choose another if it is taken.
    pub has_derived_id: bool,
    pub denied: Denied,
    /// The headers for the job, without the block's last line, and its input.
    pub headers: Vec<u8>,
    pub input: Vec<u8>,
    /// Tells a repeat from another use of the id. A derived id has none: a later attempt may give a named
    /// child another input, and a schedule may be replaced while it submits.
    pub input_hash: Option<[u8; 8]>,
    pub has_key: bool,
    /// The request replays a dead letter, and has its job.
    pub is_replay: bool,
    /// The submission only asks whether it would be refused. See [`TRIAL`].
    pub is_trial: bool,
    /// Set if the ledger retries a child for its parent: the parent's id, and the number of the link.
    pub revived_link: Option<Box<(CompactString, u64)>>,
    /// The time from the submission to the deadline.
    pub lifetime: Option<u64>,
    /// The deadline, if the caller has named a Unix time.
    pub deadline: Option<u64>,
    pub wait: Option<u64>,
    pub generation: Option<u64>,
    pub state: Option<State>,
    /// A list selects only those tasks in that state that are delayed or suspended.
    pub only_waiting: bool,
    /// Of those, it selects only the ones that wait for a signal.
    pub only_asking: bool,
    /// A list leaves out the tasks that are delayed or suspended.
    pub skips_waiting: bool,
    /// A list selects only the tasks that were submitted or have ended since this Unix time.
    pub changed_since: u64,
    /// A list has the numbers of its tasks instead of their statuses.
    pub count: Option<Grouping>,
    /// A list includes the last of each task's `errors`.
    pub wants_last_error: bool,
    pub until_signal: bool,
    /// The Unix time before which the task does not start.
    pub start: Option<u64>,
    /// The time from the submission to that start, if the caller has named a duration.
    pub delay: Option<u64>,
    /// These four may be empty.
    pub tenant: CompactString,
    pub parent: CompactString,
    pub parent_capability: CompactString,
    /// The child that must precede this one.
    pub after: CompactString,
    /// The name of a signal, and the hash of its id.
    pub signal: Option<CompactString>,
    pub signal_id: Option<u64>,
    /// The id of an answer also marks its repeat for a later question.
    pub has_id_for_task: bool,
    /// The sender of a signal, or empty.
    pub user: Box<str>,
    /// A signal is refused unless it starts this step.
    pub step: Option<u64>,
    /// The signal is the answer to this question.
    pub question: Option<CompactString>,
    /// The run of a worker's request, or of the parent that submits a child.
    pub run: Option<Run>,
    /// With a checkpoint, the chunks of the step's output that later attempts do not write again.
    pub kept: u64,
    /// The hash of the name of a schedule whose tasks must not overlap.
    pub series: Option<u64>,
    /// A retry is refused for a child that its parent does not wait for.
    pub only_awaited: bool,
    /// A deletion cancels unfinished tasks, and overwrites the bytes of what it has removed.
    pub cancels: bool,
    pub erases: bool,
    /// The tasks to delete, unless the request names an id or a tenant.
    pub listed: Option<Listed>,
    /// The hash of [`DELETION`].
    pub deletion: Option<u64>,
    /// A list selects only the ids that begin with this, in their encoded form.
    pub id_prefix: CompactString,
    pub sent: Sent,
    pub limit: usize,
    pub cursor: Option<u64>,
    /// The position of a viewer.
    pub viewer: Option<Box<Cursor>>,
    /// Why the server or the account had no room for a new task when the request arrived.
    pub shortage: Option<Error>,
    /// Only the memory that consumers need was left then.
    pub lacks_memory: bool,
    /// A deletion names a capability that has no queue.
    pub lacks_queue: bool,
    /// The answer says that the request has changed nothing.
    pub existed: bool,
}

pub fn wrong(name: &str, expected: &str, value: &str) -> Refusal {
    let shown: String = value.chars().take(64).collect();
    Refusal::invalid(format!("{name} must be {expected}, not {shown:?}"))
}

fn unknown_verb(name: &str) -> Refusal {
    let public = Verb::ALL.iter().filter(|&&verb| verb != Verb::Cut).map(|verb| verb.name());
    wrong("the verb", &format!("one of {}", Vec::from_iter(public).join(", ")), name)
}

pub fn check_capability(capability: &str, is_optional: bool) -> Result<(), Refusal> {
    if is_capability(capability) || is_optional && capability.is_empty() {
        return Ok(());
    }
    let expected = "up to 8 words of ASCII letters, digits, - and _, joined by dots, in at most 47 bytes";
    Err(wrong("the capability", expected, capability))
}

pub fn token<'a>(name: &str, value: &'a str) -> Result<&'a str, Refusal> {
    let expected = || {
        format!(
            "1 to {TOKEN_BYTES_MAX} bytes of text without control characters, with each byte other than an \
             ASCII letter, a digit, - or _ written as %XX"
        )
    };
    is_token(value).then_some(value).ok_or_else(|| wrong(name, &expected(), value))
}

/// The list of a deletion is parsed and logged in one turn.
const DELETED_MAX: usize = 4096;
/// With an id of the greatest length.
pub const LISTED_TASK_BYTES: usize = 256;

/// The tasks that a deletion names. By id, the only generation that may be deleted.
pub type Listed = BTreeMap<CompactString, Option<u64>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListedTask {
    id: String,
    generation: Option<NonZeroU64>,
}

fn parse_listed(payload: &[u8]) -> Result<Listed, Refusal> {
    let expected = || format!(r#"the list must be a JSON array of up to {DELETED_MAX} objects with an "id""#);
    let entries: Option<Vec<ListedTask>> = (payload.len() <= DELETED_MAX * LISTED_TASK_BYTES)
        .then(|| serde_json::from_slice(payload).ok())
        .flatten();
    let entries = entries.filter(|entries| entries.len() <= DELETED_MAX);
    let read =
        |ListedTask { id, generation }| Ok((token("an id", &encode(&id))?.into(), generation.map(u64::from)));
    entries.ok_or_else(|| Refusal::invalid(expected()))?.into_iter().map(read).collect()
}

pub fn duration(name: &str, value: &str) -> Result<u64, Refusal> {
    let nanos = parse_duration(value)
        .filter(|&nanos| nanos <= CENTURY && (nanos > 0 || matches!(name, WAIT | DELAY)));
    nanos.ok_or_else(|| wrong(name, "a duration such as 1500ms or 10m, above 0 and up to 100 years", value))
}

/// Reads `Task-Delay` or `Task-Start` as a Unix time.
pub fn start_time(name: &str, value: &str, unix: u64) -> Result<u64, Refusal> {
    if name == DELAY {
        return Ok(unix.saturating_add(duration(name, value)?));
    }
    let time = parse_deadline(value.as_bytes()).filter(|&time| time.saturating_sub(unix) <= CENTURY);
    time.ok_or_else(|| wrong(name, "a time in RFC 3339, within 100 years", value))
}

pub fn number(name: &str, value: &str) -> Result<u64, Refusal> {
    value.parse().ok().filter(|&number| number > 0).ok_or_else(|| wrong(name, "a number above 0", value))
}

pub fn kept(value: &str) -> Result<u64, Refusal> {
    value.parse().map_err(|_| wrong(WORKER_KEPT, "a number", value))
}

fn run(name: &str, value: &str) -> Result<Run, Refusal> {
    Run::parse(value).ok_or_else(|| wrong(name, "that of the job", value))
}

fn flag(name: &str, value: &str) -> Result<bool, Refusal> {
    value.parse().map_err(|_| wrong(name, "true or false", value))
}

impl Request {
    /// The last answer to a deletion.
    pub fn report(&self, deleted: u64, is_capability_unknown: bool, account: &str, turn: &Turn<'_>) -> Value {
        let mut answer = json!({ "deleted": deleted });
        if is_capability_unknown {
            answer["unknown_capability"] = true.into();
        }
        let regions = if self.tenant.is_empty() { Vec::new() } else { turn.host.other_regions(account) };
        if !regions.is_empty() {
            answer["other_regions"] = json!(regions);
        }
        answer
    }

    /// `tokens` are those of the subject after the prefix of requests.
    pub fn read(tokens: &str, input: Input<'_>, turn: &mut Turn<'_>) -> Result<Box<Request>, Refusal> {
        let (name, capability) = tokens.split_once('.').unwrap_or((tokens, ""));
        let is_served = |verb: &Verb| verb.stream() == STREAM && *verb != Verb::Configure;
        let verb = Verb::parse(name).filter(is_served).ok_or_else(|| unknown_verb(name))?;
        check_capability(capability, verb.may_omit_capability())?;
        if input.headers.len() > HEADER_BYTES_MAX + ADDED_BYTES_MAX {
            return Err(Refusal::invalid(format!("the headers have more than {HEADER_BYTES_MAX} bytes")));
        }
        turn.budget.charge_bytes(8 * input.headers.len() + input.payload.len());
        let mut request = Box::new(Request {
            verb,
            reply: input.reply(),
            capability: capability.into(),
            denied: if verb.submits() { Denied::default() } else { Denied::read(input.headers) },
            is_trial: turn.is_internal(input.client) && headers::find(input.headers, TRIAL).is_some(),
            limit: LISTED_DEFAULT,
            ..Request::default()
        });
        request.read_headers(input, turn)?;
        if let Some((id, question)) = request.signal_id.as_mut().zip(request.question.as_ref())
            && !request.has_id_for_task
        {
            // A caller may give its answers to several questions one id.
            *id ^= XxHash3_64::oneshot(question.as_bytes()).rotate_left(1);
        }
        if verb == Verb::Signal {
            request.user = user_of(input.headers).into();
        }
        let selectors = [request.id.as_bytes(), request.tenant.as_bytes(), input.payload];
        if verb.submits() {
            request.complete_submission(input, turn)?;
        } else if verb == Verb::Delete && selectors.iter().filter(|it| !it.is_empty()).count() != 1 {
            return Err(Refusal::invalid(format!("{name} needs one of {ID}, {TENANT} and a list of tasks")));
        } else if request.id.is_empty() && request.generation.is_some() {
            return Err(Refusal::invalid(format!("the header {GENERATION} needs {ID}")));
        } else if request.id.is_empty() && !matches!(verb, Verb::List | Verb::Delete) {
            return Err(Refusal::invalid(format!("{name} needs the header {ID}")));
        } else if request.run.is_none() && verb.is_of_worker() {
            return Err(Refusal::invalid(format!("{name} needs the job's header {RUN}")));
        } else if matches!(verb, Verb::Signal | Verb::Checkpoint) {
            request.input = input.payload.to_vec();
        } else if verb == Verb::Delete && !input.payload.is_empty() {
            turn.budget.charge_bytes(32 * input.payload.len());
            request.listed = Some(parse_listed(input.payload)?);
        } else if !input.payload.is_empty() && !request.is_replay {
            return Err(Refusal::invalid(format!("{name} takes its options in headers, and no payload")));
        }
        Ok(request)
    }

    /// Whether the request finds the tasks of a capability.
    pub fn reaches(&self, capability: &str) -> bool {
        self.denied.lets_reach(&self.capability, capability)
    }

    pub fn bytes(&self) -> usize {
        size_of::<Request>()
            + self.reply.subject.len()
            + self.id.len()
            + self.denied.bytes()
            + self.tenant.len()
            + self.parent.len()
            + self.after.len()
            + self.id_prefix.len()
            + self.user.len()
            + self.headers.len()
            + self.input.len()
            + self.listed.as_ref().map_or(0, |listed| listed.len() * LISTED_TASK_BYTES)
    }

    /// Checks the deadline of a task that starts after this many nanoseconds.
    pub fn check_lifetime(&self, delay: u64) -> Result<(), Refusal> {
        if self.lifetime.is_some_and(|lifetime| lifetime <= delay || lifetime > CENTURY) {
            return Err(Refusal::invalid("a task's deadline must be after its start, and within 100 years"));
        }
        Ok(())
    }

    /// The Unix time of the earliest start, if the task is submitted at `unix`.
    pub fn begin(&self, unix: u64) -> u64 {
        self.delay.map_or(unix.max(self.start.unwrap_or(0)), |delay| unix.saturating_add(delay))
    }

    fn is_of_server(&self, input: Input<'_>, turn: &Turn<'_>) -> bool {
        turn.is_internal(input.client) && !self.is_trial
    }

    fn read_headers(&mut self, input: Input<'_>, turn: &Turn<'_>) -> Result<(), Refusal> {
        let mut options = Vec::new();
        for field in fields(input.headers) {
            let (name, value) =
                field.ok_or_else(|| Refusal::invalid("a header is not `Name: value` in UTF-8"))?;
            if has_prefix(name, "Task-") {
                if options.contains(&name) {
                    return Err(Refusal::invalid(format!("the header {name} is repeated")));
                }
                options.push(name);
            }
            if name == RETRY_INPUT && self.verb == Verb::Retry && turn.is_internal(input.client) {
                let job = input.payload.split_at_checked(number(name, value)? as usize);
                let (block, payload) = job.ok_or_else(|| wrong(name, "within the payload", value))?;
                self.headers = block.to_vec();
                self.input = payload.to_vec();
                self.is_replay = true;
            } else if name == SERIES && self.verb.submits() && self.is_of_server(input, turn) {
                self.series = Some(XxHash3_64::oneshot(value.as_bytes()) >> 1 | 1);
            } else if name == SINCE {
                self.sent = Sent::read(value, input.client, turn);
            } else if name == DELETION && self.verb == Verb::Delete {
                // A cursor must fit a number in JSON.
                self.deletion = Some(XxHash3_64::oneshot(token(name, value)?.as_bytes()) >> 12 | 1);
            } else if name == ERASE && self.verb == Verb::Delete {
                self.erases = flag(name, value)?;
            } else {
                self.read_header(name, value, turn.clock.unix)?;
            }
        }
        Ok(())
    }

    fn read_header(&mut self, name: &str, value: &str, unix: u64) -> Result<(), Refusal> {
        let verb = self.verb;
        match name {
            ID if verb != Verb::List => self.id = token(name, value)?.into(),
            KEY if verb.submits() => {
                headers::put(KEY, token(name, value)?.as_bytes(), self.job_headers());
                self.has_key = true;
            }
            DEADLINE if verb.adds_work() => self.limit_lifetime(duration(name, value)?),
            headers::DEADLINE if verb.adds_work() => {
                let deadline = parse_deadline(value.as_bytes());
                self.deadline = earliest([self.deadline, deadline]);
                self.limit_lifetime(
                    deadline.ok_or_else(|| wrong(name, "a time in RFC 3339", value))?.saturating_sub(unix),
                );
            }
            TIMEOUT if verb.submits() => {
                let millis = duration(name, value)?.div_ceil(MILLISECOND);
                put(self.job_headers(), format_args!("{TIMEOUT}: {millis}ms\r\n"));
            }
            WAIT if matches!(verb, Verb::Call | Verb::Wait) => self.wait = Some(duration(name, value)?),
            GENERATION if matches!(verb, Verb::Retry | Verb::Cancel | Verb::Delete) => {
                self.generation = Some(number(name, value)?);
            }
            STATE | LAST_ERROR | LIMIT | COUNT | ID_PREFIX | CHANGED_SINCE | SKIP_WAITING
                if verb == Verb::List =>
            {
                self.read_list_header(name, value)?;
            }
            ONLY_AWAITED if verb == Verb::Retry => self.only_awaited = flag(name, value)?,
            CANCEL if verb == Verb::Delete => self.cancels = flag(name, value)?,
            ID_PREFIX | CHANGED_SINCE | SKIP_WAITING => {
                return Err(Refusal::invalid(format!("this request takes no header {name}")));
            }
            QUESTION if verb == Verb::Signal => self.question = Some(token(name, value)?.into()),
            WORKER_KEPT if verb == Verb::Checkpoint => self.kept = kept(value)?,
            UNTIL if matches!(verb, Verb::Call | Verb::Wait) => match value {
                "signal" => self.until_signal = true,
                _ => return Err(wrong(name, "signal", value)),
            },
            DELAY | START if self.start.is_some() => {
                return Err(Refusal::invalid(format!("a task takes {DELAY} or {START}, not both")));
            }
            DELAY | START if verb.submits() => {
                let start = start_time(name, value, unix)?;
                self.start = Some(start);
                self.delay = (name == DELAY).then(|| start - unix);
            }
            TENANT if verb.submits() || matches!(verb, Verb::List | Verb::Delete) => {
                self.tenant = token(name, value)?.into();
            }
            PARENT if verb.submits() || verb == Verb::List => self.parent = token(name, value)?.into(),
            PARENT_CAPABILITY if !is_capability(value) => return Err(wrong(name, "a capability", value)),
            PARENT_CAPABILITY if verb.submits() => self.parent_capability = value.into(),
            AFTER if verb.submits() => self.after = token(name, value)?.into(),
            SIGNAL if verb == Verb::Signal => self.signal = Some(token(name, value)?.into()),
            SIGNAL_ID if verb == Verb::Signal => {
                self.signal_id = Some(XxHash3_64::oneshot(token(name, value)?.as_bytes()));
            }
            SIGNAL_ID_SCOPE if value != "task" => return Err(wrong(name, "task", value)),
            SIGNAL_ID_SCOPE if verb == Verb::Signal => self.has_id_for_task = true,
            STEP if verb == Verb::Signal => self.step = Some(number(name, value)?),
            CHUNK | LENGTHS if verb == Verb::Cut => {}
            RUN if verb.is_of_worker() => self.run = Some(run(name, value)?),
            PARENT_RUN if verb.submits() => self.run = Some(run(name, value)?),
            CURSOR if matches!(verb, Verb::List | Verb::Children | Verb::Delete) => {
                self.cursor = Some(number(name, value)?);
            }
            PRIORITY if !matches!(value, "critical" | "high" | "normal" | "low" | "background") => {
                return Err(wrong(name, "critical, high, normal, low or background", value));
            }
            _ if name == RESULT || has_prefix(name, "Task-") => {
                return Err(Refusal::invalid(format!("this request takes no header {name:.64}")));
            }
            _ if verb.submits() && is_passed_on(name) => {
                headers::put(name, value.as_bytes(), self.job_headers());
            }
            _ => {}
        }
        Ok(())
    }

    fn read_list_header(&mut self, name: &str, value: &str) -> Result<(), Refusal> {
        match (name, value) {
            (STATE, _) => self.select_state(value)?,
            (LAST_ERROR, _) => self.wants_last_error = flag(name, value)?,
            (SKIP_WAITING, _) => self.skips_waiting = flag(name, value)?,
            (ID_PREFIX, _) => self.id_prefix = token(name, value)?.into(),
            (CHANGED_SINCE, _) => {
                let time = parse_deadline(value.as_bytes());
                self.changed_since = time.ok_or_else(|| wrong(name, "a time in RFC 3339", value))?;
            }
            (COUNT, "states") => self.count = Some(Grouping::States),
            (COUNT, "errors") => self.count = Some(Grouping::Errors),
            (COUNT, _) => return Err(wrong(name, "states or errors", value)),
            _ => {
                let limit = value.parse().ok().filter(|limit| (1..=LISTED_MAX).contains(limit));
                self.limit = limit.ok_or_else(|| wrong(name, &format!("from 1 to {LISTED_MAX}"), value))?;
            }
        }
        Ok(())
    }

    fn select_state(&mut self, name: &str) -> Result<(), Refusal> {
        let waiting = match name {
            "delayed" => Some(State::Submitted),
            "suspended" | "asking" => Some(State::Working),
            _ => None,
        };
        let states = "submitted, delayed, working, suspended, asking, completed, failed or canceled";
        self.state = Some(waiting.or(State::parse(name)).ok_or_else(|| wrong(STATE, states, name))?);
        self.only_waiting = waiting.is_some();
        self.only_asking = name == "asking";
        Ok(())
    }

    fn limit_lifetime(&mut self, nanos: u64) {
        self.lifetime = Some(self.lifetime.map_or(nanos, |other| other.min(nanos)));
    }

    fn job_headers(&mut self) -> &mut Vec<u8> {
        if self.headers.is_empty() {
            self.headers.extend_from_slice(VERSION_LINE);
        }
        &mut self.headers
    }

    fn complete_submission(&mut self, input: Input<'_>, turn: &mut Turn<'_>) -> Result<(), Refusal> {
        if self.parent.is_empty() != self.parent_capability.is_empty() {
            return Err(Refusal::invalid(format!("a child needs both {PARENT} and {PARENT_CAPABILITY}")));
        }
        if self.parent.is_empty() && !self.after.is_empty() {
            return Err(Refusal::invalid(format!("the header {AFTER} needs {PARENT}")));
        }
        self.has_derived_id =
            !self.id.is_empty() && (!self.parent.is_empty() || self.is_of_server(input, turn));
        self.input_hash = (!self.has_derived_id).then(|| XxHash3_64::oneshot(input.payload).to_le_bytes());
        if self.id.is_empty() {
            if headers::find(input.headers, MESSAGE_ID).is_some() {
                return Err(Refusal::invalid(format!(
                    "a repeated task is recognised by {ID}, not by {MESSAGE_ID}"
                )));
            }
            self.id = format_compact!("{:016x}{:08x}", turn.random(), turn.random() as u32);
        }
        // A native client sends its priority and compression as flags.
        let flags = Flags(input.client.requester.flags);
        if headers::needed(flags, 0)
            && ServerHeaders::read(&self.headers).flags != flags.without_layout_bits()
        {
            headers::write(flags, 0, &std::mem::take(&mut self.headers), &mut self.headers);
        }
        self.input = input.payload.to_vec();
        Ok(())
    }
}
