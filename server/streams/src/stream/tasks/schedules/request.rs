//! Parses and validates the requests `schedule`, `unschedule` and `schedules`.

use compact_str::CompactString;
use ringbolt_protocol::headers;

use super::plan::{FIRING, PLAN, ZONE, stop_reason, subject};
use crate::base::codes;
use crate::base::error::Error;
use crate::base::filter::Filter;
use crate::base::headers::without_headers;
use crate::base::task_protocol::{
    AUTHORS, Author, BOTH_DAYS, CRON, CURSOR, DEADLINE, Denied, KEY, OVERLAP, RETRY_INPUT, SCHEDULE, SERIES,
    TENANT, TIME_ZONE, TIMEOUT,
};
use crate::base::task_relay::Parts;
use crate::context::input::Input;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::machine::cron::needs_both_days;
use crate::machine::schedule_headers::Schedule;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::options::{check_no_payload, read_options, required};
use crate::stream::tasks::records::{Block, HEADER_BYTES_MAX};
use crate::stream::tasks::request::{Request as Submission, Sent, check_capability, number, token, wrong};

/// A name must leave room for the capability and the time in a task's id.
const NAME_BYTES_MAX: usize = 100;
const CRON_BYTES_MAX: usize = 1000;
/// Covers the headers that the server adds to a job.
const ADDED_BYTES: usize = 1024;

#[derive(Debug)]
pub enum Operation {
    Schedule {
        key: String,
        plan: Parts,
        tenant: CompactString,
        sent: Sent,
    },
    Unschedule {
        key: String,
    },
    /// `next` is the sequence at which the page continues.
    List {
        filter: Filter,
        next: u64,
        page: String,
    },
}

#[derive(Debug)]
pub struct Request {
    pub reply: Reply,
    pub operation: Operation,
    pub denied: Denied,
    /// Why the server or the account had no room for a plan when the request arrived.
    pub shortage: Option<Error>,
    pub bytes: usize,
}

impl Request {
    pub fn read(
        (verb, capability): (&str, &str),
        input: Input<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Request, Refusal> {
        turn.budget.charge_bytes(16 * input.headers.len() + input.payload.len());
        check_capability(capability, verb == "schedules")?;
        let operation = match verb {
            "schedule" => read_plan(capability, input, turn)?,
            "unschedule" => {
                check_no_payload(verb, input.payload)?;
                let [name] = read_options(input.headers, [SCHEDULE])?;
                Operation::Unschedule { key: key_of(name, capability)? }
            }
            _ => {
                check_no_payload(verb, input.payload)?;
                let [cursor] = read_options(input.headers, [CURSOR])?;
                let keys = if capability.is_empty() { ">" } else { &format!("*.{capability}") };
                Operation::List {
                    filter: Filter::new([&*subject(PLAN, keys)]),
                    next: cursor.map_or(Ok(0), |text| number(CURSOR, text))?,
                    page: String::new(),
                }
            }
        };
        Ok(Request {
            reply: input.reply(),
            operation,
            denied: Denied::read(input.headers),
            shortage: None,
            bytes: ADDED_BYTES + input.bytes(),
        })
    }
}

fn key_of(name: Option<&str>, capability: &str) -> Result<String, Refusal> {
    let name = token(SCHEDULE, required(SCHEDULE, name)?)?;
    if name.len() > NAME_BYTES_MAX {
        return Err(wrong(SCHEDULE, &format!("at most {NAME_BYTES_MAX} bytes when encoded"), name));
    }
    Ok(format!("{name}.{capability}"))
}

fn read_plan(capability: &str, input: Input<'_>, turn: &mut Turn<'_>) -> Result<Operation, Refusal> {
    let [name, cron, zone, overlap, deadline, ..] =
        read_options(input.headers, [SCHEDULE, CRON, TIME_ZONE, OVERLAP, DEADLINE, TENANT, KEY, TIMEOUT])?;
    let key = key_of(name, capability)?;
    let series = match overlap {
        None | Some("allow") => None,
        Some("skip") => name,
        Some(other) => return Err(wrong(OVERLAP, "allow or skip", other)),
    };
    let cron = required(CRON, cron)?;
    if headers::find(input.headers, headers::DEADLINE).is_some() {
        return Err(Refusal::invalid(format!("a schedule takes {DEADLINE}, not {}", headers::DEADLINE)));
    }
    let headers = &without_headers(input.headers, &[SCHEDULE, CRON, TIME_ZONE, OVERLAP]);
    let submission = Submission::read(&format!("submit.{capability}"), Input { headers, ..input }, turn)?;
    let options = Block::new(headers.len())
        .copy(&submission.headers, |_| true)
        .text_if_any(TENANT, &submission.tenant)
        .text_if_any(DEADLINE, deadline.unwrap_or_default())
        .text_if_any(SERIES, series.unwrap_or_default())
        .finish();
    let payload = [&options, input.payload].concat();
    for (part, bytes, limit) in [
        ("headers", options.len(), HEADER_BYTES_MAX),
        ("input", payload.len(), turn.host.payload_bytes_max()),
    ] {
        let most = limit.saturating_sub(ADDED_BYTES);
        if bytes > most {
            return Err(Refusal::invalid(format!("a schedule's {part} may have {most} bytes, not {bytes}")));
        }
    }
    let pattern = &pattern_of(cron)?;
    let block = Block::new(0)
        .text("Nats-Schedule", pattern)
        .text("Nats-Schedule-Target", &subject(FIRING, &key))
        .text_if_any(ZONE, zone.unwrap_or_default())
        .text("Nats-Rollup", "sub")
        .text(CRON, cron)
        .flag(BOTH_DAYS, needs_both_days(cron))
        .text_if_any(AUTHORS, &Author::write_all(&Author::read_all(input.headers)))
        .number(RETRY_INPUT, options.len() as u64)
        .finish();
    check_times(&block, cron, zone, turn)?;
    if let Some(why) = stop_reason(&block, input.account, turn) {
        return Err(Refusal::new(403, format!("on the node that runs the schedules, {why}")));
    }
    let plan = Parts::new((&block, &payload));
    Ok(Operation::Schedule { key, plan, tenant: submission.tenant.clone(), sent: submission.sent })
}

/// The pattern of a message schedule that means the same.
fn pattern_of(cron: &str) -> Result<String, Refusal> {
    if let Some((days, rest)) = cron.strip_prefix("@every ").and_then(|interval| interval.split_once('d'))
        && let Ok(days) = days.parse::<f64>()
    {
        return Ok(format!("@every {}h{rest}", 24.0 * days));
    }
    let pattern = if cron.split_whitespace().count() == 5 { format!("0 {cron}") } else { cron.to_owned() };
    // Such a pattern comes from a dialect whose sixth field is the year, and would be due far too often here.
    let is_misplaced = |(place, field): (usize, &str)| field.contains('?') && place != 3 && place != 5;
    if pattern.split_whitespace().enumerate().any(is_misplaced) {
        let expected = "a pattern with ? only for days (six fields begin with the second, and have no year)";
        return Err(wrong(CRON, expected, cron));
    }
    Ok(pattern)
}

/// `block` has the headers of the plan.
fn check_times(block: &[u8], cron: &str, zone: Option<&str>, turn: &mut Turn<'_>) -> Result<(), Refusal> {
    let unix = turn.clock.unix;
    let parsed = Schedule::read(block);
    let is_unknown = parsed.as_ref().is_err_and(|error| error.err_code == codes::SCHEDULE_ZONE_INVALID);
    // The local zones of the nodes may differ.
    if let Some(zone) = zone.filter(|&zone| is_unknown || matches!(zone, "" | "Local")) {
        return Err(wrong(TIME_ZONE, "a name such as Europe/Berlin", zone));
    }
    if zone.is_some() && cron.starts_with("@every") {
        return Err(Refusal::invalid(format!("@every takes no {TIME_ZONE}")));
    }
    let schedule =
        parsed.ok().flatten().filter(|schedule| schedule.repeats() && cron.len() <= CRON_BYTES_MAX);
    turn.budget.charge(schedule.as_ref().map_or(0, Schedule::steps));
    let expected = "five or six cron fields, a name such as @daily, or @every and a duration of at least 1s";
    let next = schedule.ok_or_else(|| wrong(CRON, expected, cron))?.next(unix, unix);
    next.map(drop).ok_or_else(|| wrong(CRON, "a pattern with valid fields, of a date that exists", cron))
}
