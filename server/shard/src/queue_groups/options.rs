//! Parses the options in a queue group's name.
//!
//! A NATS subscription carries only a subject and a group, so options follow the name:
//! `workers;ack;wait=10s;max=5`. The base name ends at the first `;`. A name without `;ack` has no options.

use super::balance::Balance;
use crate::base::random::Random;
use ringbolt_streams::OrderedBy;
use ringbolt_streams::task_protocol;
use std::borrow::Cow;
use std::fmt;

/// The options of an ack group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AckOptions {
    /// Time a member has to acknowledge.
    pub wait_nanos: u64,
    /// Deliveries of one message, the first included.
    pub deliveries_max: u16,
    /// Deliveries that may be unacknowledged: per member in memory, and in total in a durable group.
    pub in_flight_max: u32,
    /// Deliveries that a member may have unacknowledged. In memory, `in_flight_max` includes this limit.
    pub prefetch: Option<u32>,
    /// Limit on the backlog per shard.
    pub pending_max: u32,
    /// In-flight slots per shard reserved for critical messages.
    pub reserve: u32,
    /// The longest delay before the first retry, and before any retry.
    pub backoff_nanos: (u64, u64),
    /// The number of different members that must fail a message to mark it as poison. In a durable group,
    /// the default is 0, which stands for no limit.
    pub poison_members: u8,
    pub balance: Balance,
    /// Enables the circuit breakers.
    pub breaker: bool,
    /// Replicas of a durable group's stream, or 0 if the member leaves them to the server.
    pub replicas: u8,
    /// The key of which a durable group has one message in flight.
    pub ordered_by: Option<OrderedBy>,
    /// These options replace those of an existing durable group.
    pub updates: bool,
    /// The subscription only creates its durable group, and does not become a member.
    pub declares: bool,
    /// The deliveries that this subscription adds to its member's limit, in place of `prefetch`.
    pub slots: Option<u32>,
    /// With the option `task`: the worker's percent-encoded name, or empty for that of its capability.
    pub worker: Option<Box<str>>,
    /// A bit for each of [`KEYS`] that the name states.
    pub stated: u16,
}

/// The options that have a value and describe the group.
const KEYS: [&str; 13] = [
    "wait", "max", "inflight", "pending", "reserve", "poison", "backoff", "balance", "breaker", "key",
    "replicas", "prefetch", "ordered",
];

fn bit_of(key: &str) -> u16 {
    KEYS.iter().position(|&own| own == key).map_or(0, |place| 1 << place)
}

impl Default for AckOptions {
    fn default() -> AckOptions {
        AckOptions {
            wait_nanos: 30_000_000_000,
            deliveries_max: 5,
            in_flight_max: 64,
            prefetch: None,
            pending_max: 65_536,
            reserve: 0,
            backoff_nanos: (100_000_000, 30_000_000_000),
            poison_members: 3,
            balance: Balance::Least,
            breaker: true,
            replicas: 0,
            ordered_by: None,
            updates: false,
            declares: false,
            slots: None,
            worker: None,
            stated: 0,
        }
    }
}

impl AckOptions {
    /// Whether the member has stated this option, instead of leaving it to its group.
    pub fn states(&self, key: &str) -> bool {
        debug_assert_ne!(bit_of(key), 0, "unknown option");
        self.stated & bit_of(key) != 0
    }

    /// The options with which the server creates the queue of a capability.
    pub fn of_task_queue() -> AckOptions {
        AckOptions {
            in_flight_max: DURABLE_IN_FLIGHT_MAX,
            prefetch: Some(1),
            pending_max: PENDING_MAX,
            poison_members: 0,
            ordered_by: Some(OrderedBy::Header(task_protocol::KEY.into())),
            ..AckOptions::default()
        }
    }
}

const WORKER_NAME_BYTES_MAX: usize = 128;
const WAIT_NANOS_MAX: u64 = 24 * 3_600_000_000_000;
const PENDING_MAX: u32 = 1 << 20;
/// The default of `inflight` in a durable group that limits its members with `prefetch`.
const DURABLE_IN_FLIGHT_MAX: u32 = 1 << 16;

/// An invalid option.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OptionError(String);

impl fmt::Display for OptionError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Separates the base name from the key header in a routed name.
const KEYED: &str = ";ack;key=";

/// The suffix of a durable group's routed name.
const DURABLE: &str = ";ack;durable";

/// The base name, if the routed name is that of a durable group.
pub fn durable_name(routed_name: &str) -> Option<&str> {
    routed_name.strip_suffix(DURABLE).filter(|&name| name == base_name(routed_name))
}

/// A group's name without its options.
pub fn base_name(text: &str) -> &str {
    match text.split_once(';') {
        Some((name, "ack")) if !name.is_empty() => name,
        Some((name, rest)) if !name.is_empty() && rest.starts_with("ack;") => name,
        _ => text,
    }
}

/// The base name and the routed name. Keyed and durable members form separate groups.
pub fn group_name(text: &str) -> (&str, Cow<'_, str>) {
    let own = base_name(text);
    if text[own.len()..].split(';').any(|option| option == "durable") {
        return (own, Cow::Owned(format!("{own}{DURABLE}")));
    }
    let key = text[own.len()..].split(';').filter_map(|option| option.strip_prefix("key=")).next_back();
    (own, key.map_or(Cow::Borrowed(own), |header| Cow::Owned(format!("{own}{KEYED}{header}"))))
}

/// The key header in a routed name.
pub fn key_header(routed_name: &str) -> Option<&str> {
    routed_name.split_once(KEYED).map(|(_, header)| header)
}

/// Returns the routed name and any options. The key header stays in the name, because every shard needs it to
/// choose the destination.
pub fn parse_group(text: &str) -> Result<(Cow<'_, str>, Option<AckOptions>), OptionError> {
    let name = base_name(text);
    if name.len() == text.len() {
        if resembles_options(text) {
            return Err(OptionError("options must follow NAME;ack, as in NAME;ack;durable".to_owned()));
        }
        return Ok((Cow::Borrowed(text), None));
    }
    let parts = text[name.len()..].split(';').skip(2);
    let mut options = AckOptions::default();
    let is_durable = parts.clone().any(|part| part == "durable");
    let mut in_flight_max = None;
    if is_durable {
        options.poison_members = 0;
    }
    for part in parts.clone() {
        let (key, value) = part.split_once('=').unwrap_or((part, ""));
        options.stated |= bit_of(key);
        let understood = match key {
            "durable" if part == key => Some(()),
            "reserve" | "key" if is_durable => {
                return Err(OptionError(format!("a durable group has no option '{key}'")));
            }
            "replicas" | "ordered" | "update" | "declare" | "slots" | "task" if !is_durable => {
                return Err(OptionError(format!("'{key}' needs the option 'durable'")));
            }
            "task" => {
                options.worker = Some(if part == key { Box::default() } else { worker_name(value)? });
                Some(())
            }
            "update" => (part == key).then(|| options.updates = true),
            "declare" => (part == key).then(|| options.declares = true),
            "slots" => number(value, 1, DURABLE_IN_FLIGHT_MAX).map(|most| options.slots = Some(most)),
            "ordered" => OrderedBy::parse(value).map(|key| options.ordered_by = Some(key)),
            "replicas" => number(value, 1, 5).map(|count| options.replicas = count as u8),
            "wait" => time(value).map(|nanos| options.wait_nanos = nanos),
            "max" => number(value, 1, u16::MAX.into()).map(|most| options.deliveries_max = most as u16),
            "inflight" => number(value, 1, PENDING_MAX).map(|most| in_flight_max = Some(most)),
            "prefetch" => number(value, 1, PENDING_MAX).map(|most| options.prefetch = Some(most)),
            "pending" => number(value, 1, PENDING_MAX).map(|most| options.pending_max = most),
            "reserve" => number(value, 0, PENDING_MAX).map(|slots| options.reserve = slots),
            "poison" => number(value, 1, u8::MAX.into()).map(|most| options.poison_members = most as u8),
            "backoff" => value.split_once("..").and_then(|(least, most)| {
                let bounds = (time(least)?, time(most)?);
                (bounds.0 <= bounds.1).then(|| options.backoff_nanos = bounds)
            }),
            "balance" => Balance::parse(value).map(|balance| options.balance = balance),
            "breaker" => switch(value).map(|on| options.breaker = on),
            "key" if !value.is_empty() => {
                options.balance = Balance::Key(value.into());
                Some(())
            }
            _ => None,
        };
        if understood.is_none() {
            return Err(OptionError(format!(
                "'{part}' is not a valid group option: use wait=TIME, max=N, prefetch=N, inflight=N, \
                 pending=N, reserve=N, poison=N, backoff=TIME..TIME, balance=NAME, \
                 key=HEADER, breaker=off, durable, replicas=1..5, ordered=subject, \
                 ordered=header:NAME, slots=N, task=NAME, declare or update"
            )));
        }
    }
    let is_of_queue =
        |part: &&str| !matches!(part.split('=').next(), Some("durable" | "task" | "slots" | "declare"));
    if let Some(part) = parts.clone().find(is_of_queue).filter(|_| options.worker.is_some()) {
        return Err(OptionError(format!(
            "'{part}' cannot go with 'task': the verb configure changes a queue"
        )));
    }
    if options.declares && options.slots.is_some() {
        return Err(OptionError("'slots' is for a member, so it cannot go with 'declare'".to_owned()));
    }
    options.in_flight_max = match (in_flight_max, options.prefetch) {
        (Some(most), Some(prefetch)) if !is_durable => most.min(prefetch),
        (Some(most), _) => most,
        (None, Some(_)) if is_durable => DURABLE_IN_FLIGHT_MAX,
        (None, prefetch) => prefetch.unwrap_or(options.in_flight_max),
    };
    let (_, name) = group_name(text);
    debug_assert_eq!(base_name(&name), base_name(text), "the base name is preserved");
    debug_assert!(options.backoff_nanos.0 <= options.backoff_nanos.1, "inverted backoff range");
    Ok((name, Some(options)))
}

/// Whether any part after the first `;` is named like an option.
fn resembles_options(text: &str) -> bool {
    text.split(';').skip(1).any(|part| match part.split_once('=') {
        Some((key, _)) => KEYS.contains(&key),
        None => matches!(part, "ack" | "durable"),
    })
}

fn worker_name(encoded: &str) -> Result<Box<str>, OptionError> {
    let name = task_protocol::decode(encoded.as_bytes());
    if !(1..=WORKER_NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
        return Err(OptionError(format!(
            "the name after 'task=' must have 1 to {WORKER_NAME_BYTES_MAX} bytes and no control character"
        )));
    }
    Ok(encoded.into())
}

fn switch(text: &str) -> Option<bool> {
    match text {
        "on" => Some(true),
        "off" => Some(false),
        _ => None,
    }
}

fn number(text: &str, least: u32, most: u32) -> Option<u32> {
    text.parse().ok().filter(|number| (least..=most).contains(number))
}

fn time(text: &str) -> Option<u64> {
    let nanos = u64::try_from(humantime::parse_duration(text).ok()?.as_nanos()).ok()?;
    (1..=WAIT_NANOS_MAX).contains(&nanos).then_some(nanos)
}

/// Exponential backoff with full jitter, so that messages that failed together are not retried together.
pub fn backoff((least, most): (u64, u64), attempts: u16, random: &mut Random) -> u64 {
    debug_assert!(least <= most, "inverted backoff range");
    let doublings = u32::from(attempts.saturating_sub(1)).min(32);
    let longest = least.saturating_mul(1 << doublings).min(most);
    const STEPS: u32 = 1 << 16;
    (u128::from(longest) * u128::from(random.below(STEPS) + 1) / u128::from(STEPS)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_follow_the_name() {
        let options = AckOptions::default();
        assert_eq!(parse_group("workers;ack"), Ok(("workers".into(), Some(options))));
        let options = AckOptions {
            wait_nanos: 250_000_000,
            deliveries_max: 3,
            in_flight_max: 1,
            prefetch: None,
            pending_max: 10,
            reserve: 3,
            backoff_nanos: (1_000_000, 2_000_000_000),
            poison_members: 2,
            balance: Balance::Adaptive,
            breaker: false,
            stated: 0x1ff,
            ..AckOptions::default()
        };
        let text = "w;ack;wait=250ms;max=3;inflight=1;pending=10;reserve=3;backoff=1ms..2s;poison=2;\
                    balance=adaptive;breaker=off";
        assert_eq!(parse_group(text), Ok(("w".into(), Some(options))));
        let (name, options) = parse_group("w;ack;wait=1s;key=User").expect("valid");
        assert_eq!(options.map(|options| options.balance), Some(Balance::Key("User".into())));
        assert_eq!((base_name(&name), key_header(&name)), ("w", Some("User")));
        assert_eq!((base_name("w;acknowledge"), key_header("w;ack")), ("w;acknowledge", None));
        for plain in ["workers", "a;b", "a;", "", "a;acknowledge"] {
            assert_eq!(parse_group(plain), Ok((plain.into(), None)), "{plain}");
        }
    }

    #[test]
    fn prefetch_limits_each_member_and_inflight_keeps_its_meaning() {
        for (text, in_flight_max) in [
            ("w;ack;prefetch=100", 100),
            ("w;ack;prefetch=100;inflight=3", 3),
            ("w;ack;inflight=100;prefetch=3", 3),
            ("w;ack;durable;prefetch=3", DURABLE_IN_FLIGHT_MAX),
            ("w;ack;durable;prefetch=3;inflight=100", 100),
        ] {
            let options = parse_group(text).expect(text).1.expect(text);
            assert_eq!(options.in_flight_max, in_flight_max, "{text}");
        }
    }

    #[test]
    fn errors_name_the_invalid_option() {
        for (text, part) in [
            ("w;ack;wait=soon", "wait=soon"),
            ("w;ack;max=0", "max=0"),
            ("w;ack;inflight=2000000", "inflight=2000000"),
            ("w;ack;backoff=2s..1s", "backoff=2s..1s"),
            ("w;ack;colour=red", "colour=red"),
            ("w;ack;balance=fair", "balance=fair"),
            ("w;ack;key=", "key="),
            ("w;ack;replicas=3", "durable"),
            ("w;ack;durable;replicas=6", "replicas=6"),
            ("w;ack;ordered=subject", "durable"),
            ("w;ack;update", "durable"),
            ("w;ack;task", "durable"),
            ("w;ack;durable;task=", "task="),
            ("w;ack;durable;task=a%0Ab", "control"),
            ("w;ack;durable;task;max=3", "max=3"),
            ("w;ack;declare", "durable"),
            ("w;ack;durable;slots=0", "slots=0"),
            ("w;ack;durable;slots=1;declare", "declare"),
            ("w;ack;durable;ordered=header:", "ordered=header:"),
            ("w;ack;durable;reserve=1", "reserve"),
            ("w;ack;", "''"),
            ("w;durable", "NAME;ack"),
            ("w;durable;ack", "NAME;ack"),
            (";ack", "NAME;ack"),
        ] {
            let error = parse_group(text).expect_err(text).to_string();
            assert!(error.contains(part), "{error}");
        }
    }
}
