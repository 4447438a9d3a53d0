//! What is run: subjects, sizes and pacing, and which connection has which subjects.

use crate::dialect::Dialect;
use crate::parse::{parse_rate, parse_share, parse_time};
use crate::transport::Transport;
use clap::Parser;
use ringbolt_protocol::command::Priority;
use ringbolt_ring::Address;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
#[value(rename_all = "lower")]
pub enum Kind {
    /// Publishers and subscribers on --subjects subjects
    PubSub,
    /// Request and reply
    Request,
    /// One publisher whose messages go to every subscriber
    FanOut,
    /// Subscribers in one queue group
    Queue,
    /// Repeatedly connect, subscribe, receive one message and disconnect
    Churn,
    /// Publish without subscribers
    Sink,
    /// Publish to a stream, and wait for each acknowledgement; `streams` has more options
    #[value(name = "stream-publish")]
    StreamPublish,
    /// Submit tasks, and wait for each result; `tasks` has more options
    #[value(name = "task-calls")]
    TaskCalls,
}

/// When messages are sent.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Pacing {
    /// By a schedule that waits for nothing.
    Open { rate: Ramp, poisson: bool },
    /// As soon as fewer than `window` are outstanding.
    Closed { window: u32 },
}

/// Messages a second: constant, or rising from `start` to `end` over `over` and constant after.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Ramp {
    pub start: f64,
    pub end: f64,
    pub over: Duration,
}

impl Ramp {
    pub fn constant(rate: f64) -> Ramp {
        Ramp { start: rate, end: rate, over: Duration::ZERO }
    }

    /// The rate `seconds` after the start.
    pub fn at(&self, seconds: f64) -> f64 {
        let over = self.over.as_secs_f64();
        if seconds >= over { self.end } else { self.start + (self.end - self.start) * seconds / over }
    }
}

/// Payload sizes in bytes.
#[derive(Clone, PartialEq, Debug)]
pub enum Sizes {
    Fixed(usize),
    Uniform(usize, usize),
    /// Size and weight.
    Weighted(Vec<(usize, u32)>),
}

impl Sizes {
    pub fn largest(&self) -> usize {
        match self {
            Sizes::Fixed(bytes) | Sizes::Uniform(_, bytes) => *bytes,
            Sizes::Weighted(sizes) => sizes.iter().map(|&(bytes, _)| bytes).max().unwrap_or(0),
        }
    }

    /// A size for a uniformly random number.
    #[inline]
    pub fn choose(&self, random: u64) -> usize {
        match self {
            Sizes::Fixed(bytes) => *bytes,
            Sizes::Uniform(least, most) => least + (random % (most - least + 1) as u64) as usize,
            Sizes::Weighted(sizes) => {
                let total: u64 = sizes.iter().map(|&(_, weight)| u64::from(weight)).sum();
                let mut rest = random % total;
                for &(bytes, weight) in sizes {
                    if rest < u64::from(weight) {
                        return bytes;
                    }
                    rest -= u64::from(weight);
                }
                unreachable!("the weights sum to the bound")
            }
        }
    }
}

impl FromStr for Sizes {
    type Err = String;

    fn from_str(text: &str) -> Result<Sizes, String> {
        let wrong = || format!("'{text}' is not a payload: write 128, 64..4096, or 16:90,4096:10");
        let number = |text: &str| {
            let bytes: usize = text.trim().parse().map_err(|_| wrong())?;
            let allowed = crate::payload::STAMP_BYTES..=crate::payload::PAYLOAD_BYTES_MAX;
            let (least, most) = (allowed.start(), allowed.end());
            allowed.contains(&bytes).then_some(bytes).ok_or(format!(
                "payloads must be {least} to {most} bytes: {least} are needed for verification"
            ))
        };
        if let Some((least, most)) = text.split_once("..") {
            let (least, most) = (number(least)?, number(most.trim_start_matches('='))?);
            return if least <= most { Ok(Sizes::Uniform(least, most)) } else { Err(wrong()) };
        }
        if !text.contains(':') {
            return number(text).map(Sizes::Fixed);
        }
        let mut sizes = Vec::new();
        for part in text.split(',') {
            let (bytes, weight) = part.split_once(':').ok_or_else(wrong)?;
            let weight: u32 = weight.trim().parse().map_err(|_| wrong())?;
            sizes.push((number(bytes)?, weight));
        }
        let any = sizes.iter().any(|&(_, weight)| weight > 0);
        if any { Ok(Sizes::Weighted(sizes)) } else { Err(wrong()) }
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Sizes::Fixed(bytes) => write!(formatter, "{bytes}"),
            Sizes::Uniform(least, most) => write!(formatter, "{least}..{most}"),
            Sizes::Weighted(sizes) => {
                let parts: Vec<String> =
                    sizes.iter().map(|(bytes, weight)| format!("{bytes}:{weight}")).collect();
                formatter.write_str(&parts.join(","))
            }
        }
    }
}

/// How long something takes: any time between the two, each as likely.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WorkTime {
    pub least: Duration,
    pub most: Duration,
}

impl WorkTime {
    /// Nanoseconds for a uniformly random number.
    pub fn choose(&self, random: u64) -> u64 {
        let (least, most) = (self.least.as_nanos() as u64, self.most.as_nanos() as u64);
        least + random % (most - least + 1)
    }
}

/// The members of the queue group, and what they do with what they are given.
#[derive(clap::Args, Clone, PartialEq, Debug)]
pub struct Members {
    /// Queue group and its options; members acknowledge in a group such as 'workers;ack;inflight=8'
    #[arg(long, value_name = "NAME", default_value = GROUP)]
    pub group: String,
    /// Processing time per message, such as 8ms or 4ms..12ms; a member handles one message at a time
    #[arg(long, value_name = "TIME", value_parser = parse_work, default_value = "0s")]
    pub work: WorkTime,
    /// Fraction of deliveries answered with -NAK; duplicates are then tolerated
    #[arg(long = "nak", value_name = "SHARE", value_parser = parse_share, default_value = "0")]
    pub nak_share: f64,
    /// Fraction of deliveries left unacknowledged; duplicates are then tolerated
    #[arg(long = "silent", value_name = "SHARE", value_parser = parse_share, default_value = "0")]
    pub silent_share: f64,
    /// Number of distinct Key header values, for a group such as 'workers;ack;key=Key'; the report counts
    /// how often a key moves to another member
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub keys: u32,
}

impl Members {
    pub fn takes_time(&self) -> bool {
        !self.work.most.is_zero()
    }

    /// Whether messages come again on purpose.
    pub fn fails(&self) -> bool {
        self.nak_share + self.silent_share > 0.0
    }

    /// The key of a publisher's message, by its sequence.
    pub fn key_of(&self, sequence: u32) -> Option<u32> {
        sequence.checked_rem(self.keys)
    }
}

/// A further server of the cluster under test.
#[derive(Clone, Debug)]
pub struct Node {
    pub address: Address,
    pub transport: Transport,
    /// The process whose CPU time and memory are reported.
    pub pid: Option<u32>,
}

/// Its flags are those of a run of messages. A command fills in the other fields.
#[derive(Parser, Clone, Debug)]
pub struct Workload {
    #[arg(skip)]
    pub name: String,
    /// The first tokens of all subjects.
    #[arg(skip = PREFIX)]
    pub prefix: String,
    /// Traffic pattern
    #[arg(id = "workload", long = "workload", value_name = "WORKLOAD", default_value = "pubsub")]
    #[arg(help_heading = "Workload", display_order = 0)]
    pub kind: Kind,
    #[arg(skip = Dialect::Nats)]
    pub dialect: Dialect,
    #[arg(skip)]
    pub transport: Transport,
    /// The servers after the first.
    #[arg(skip)]
    pub other_nodes: Vec<Node>,
    /// Where the first server shows its metrics.
    #[arg(skip)]
    pub admin: Option<std::net::SocketAddr>,
    /// Number of publishers, requesters or reconnecting clients
    #[arg(short, long, value_name = "N", default_value_t = CLIENTS, help_heading = "Workload")]
    pub publishers: u32,
    /// Number of subscribers, responders or queue group members
    #[arg(short, long, value_name = "N", default_value_t = CLIENTS, help_heading = "Workload")]
    pub subscribers: u32,
    /// Number of subscribers that never read (pubsub and fanout only)
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Workload")]
    pub stalled: u32,
    #[arg(skip)]
    pub subjects: u32,
    /// Fraction of subscribers that use a wildcard, from 0 to 1
    #[arg(long, value_name = "SHARE", value_parser = parse_share, default_value = "0")]
    #[arg(help_heading = "Workload")]
    pub wildcard_share: f64,
    /// Payload bytes: 128, 64..4096 (uniform) or 16:90,4096:10 (weighted)
    #[arg(long, value_name = "SIZES", default_value = "128", help_heading = "Workload")]
    pub payload: Sizes,
    #[arg(skip = Pacing::Closed { window: 1 })]
    pub pacing: Pacing,
    /// Maximum messages per frame, from 1 to 1024 (native protocol only)
    #[arg(long, value_name = "N", default_value_t = 1, help_heading = "Pacing")]
    pub batch: u32,
    /// Priorities assigned to the subjects round-robin, such as critical,normal,background
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse_lane)]
    #[arg(help_heading = "Delivery")]
    pub lanes: Vec<Priority>,
    /// Tolerate lost messages, except in the highest-priority lane
    #[arg(long, requires = "lanes", help_heading = "Delivery")]
    pub may_shed: bool,
    #[command(flatten, next_help_heading = "Delivery")]
    pub members: Members,
    /// Warm-up time before the measurement
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "2s", help_heading = "Run")]
    pub warm_up: Duration,
    /// Measurement time, such as 500ms, 10s, 2m or 1h
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "10s")]
    #[arg(help_heading = "Run")]
    pub duration: Duration,
    /// Stop after this many messages
    #[arg(short, long, value_name = "N", help_heading = "Run")]
    pub count: Option<u64>,
    #[arg(skip)]
    pub driver_cores: Vec<usize>,
}

/// The default number of publishers, and of subscribers.
pub const CLIENTS: u32 = 8;

/// Lanes by importance.
pub const LANES: [(&str, Priority); 5] = [
    ("critical", Priority::Critical),
    ("high", Priority::High),
    ("normal", Priority::Normal),
    ("low", Priority::Low),
    ("background", Priority::Background),
];

/// The first token of all subjects, unless `--prefix` names others.
pub const PREFIX: &str = "rb";

/// The queue group of the queue workload and of responders.
pub const GROUP: &str = "workers";

impl Workload {
    /// One publisher and one subscriber in a closed loop. A command fills in the rest.
    pub fn named(name: String) -> Workload {
        Workload { name, publishers: 1, subscribers: 1, subjects: 1, ..Workload::parse_from([""]) }
    }

    pub fn is_open_loop(&self) -> bool {
        matches!(self.pacing, Pacing::Open { .. })
    }

    pub fn connections(&self) -> u32 {
        self.publishers + if matches!(self.kind, Kind::Churn | Kind::Sink) { 0 } else { self.subscribers }
    }

    /// The known processes of its servers.
    pub fn pids(&self, first: Option<u32>) -> Vec<u32> {
        first.into_iter().chain(self.other_nodes.iter().filter_map(|node| node.pid)).collect()
    }

    /// A driver's part of an amount. The parts differ by at most one, and add up to the whole.
    pub fn share_of(&self, amount: u64, driver: usize) -> u64 {
        let drivers = self.driver_cores.len() as u64;
        amount / drivers + u64::from((driver as u64) < amount % drivers)
    }

    /// The subject of a number. Redis and MQTT messages are told apart by its last token but one.
    pub fn subject(&self, number: u32) -> String {
        format!("{}.{number}.m", self.prefix)
    }

    /// The lane of a subject's messages.
    #[inline]
    pub fn lane(&self, subject: u32) -> Priority {
        match self.lanes.len() {
            0 => Priority::Normal,
            count => self.lanes[subject as usize % count],
        }
    }

    pub fn subjects_of_sender(&self, number: u32) -> Vec<u32> {
        match self.kind {
            Kind::Request => vec![number % self.subjects],
            Kind::Churn => vec![number],
            _ => dealt(number, self.publishers, self.subjects),
        }
    }

    pub fn subjects_of_receiver(&self, number: u32) -> Vec<u32> {
        match self.kind {
            Kind::Queue => (0..self.subjects).collect(),
            _ => dealt(number, self.subscribers, self.subjects),
        }
    }

    /// Whether a subscriber never reads what it gets.
    pub fn is_stalled(&self, number: u32) -> bool {
        number >= self.subscribers - self.stalled
    }

    /// Deliveries a message on each subject causes.
    pub fn receivers(&self) -> Vec<u32> {
        match self.kind {
            Kind::PubSub | Kind::FanOut => {
                let mut counts = vec![0; self.subjects as usize];
                // What the stalled are sent is not awaited.
                for index in 0..self.subscribers - self.stalled {
                    for subject in dealt(index, self.subscribers, self.subjects) {
                        counts[subject as usize] += 1;
                    }
                }
                counts
            }
            _ => vec![1; self.subjects as usize],
        }
    }

    /// Publishers that share a subject have ranks `0..ranks`, by [`Workload::rank`].
    pub fn ranks(&self) -> u32 {
        self.publishers.div_ceil(self.subjects).max(1)
    }

    #[inline]
    pub fn rank(&self, publisher: u16) -> u32 {
        if self.publishers > self.subjects { u32::from(publisher) / self.subjects } else { 0 }
    }
}

/// Subjects of the `index`th of `count` holders: dealt out in turn, or shared if there are fewer.
fn dealt(index: u32, count: u32, subjects: u32) -> Vec<u32> {
    if subjects >= count {
        (index..subjects).step_by(count as usize).collect()
    } else {
        vec![index % subjects]
    }
}

fn parse_lane(text: &str) -> Result<Priority, String> {
    let lane = LANES.iter().find(|(name, _)| *name == text.trim());
    lane.map(|&(_, priority)| priority)
        .ok_or_else(|| format!("'{text}' is not a lane: write critical, high, normal, low or background"))
}

/// `8ms`, or `4ms..12ms`.
fn parse_work(text: &str) -> Result<WorkTime, String> {
    let (least, most) = match text.split_once("..") {
        Some((least, most)) => (parse_time(least)?, parse_time(most)?),
        None => (parse_time(text)?, parse_time(text)?),
    };
    let order = least <= most;
    order
        .then_some(WorkTime { least, most })
        .ok_or_else(|| format!("'{text}': the shorter time must come first"))
}

pub fn parse_ramp(text: &str) -> Result<Ramp, String> {
    let wrong = || format!("'{text}' is not a ramp: write FROM..TO:TIME, like 0..100k:30s");
    let (rates, over) = text.split_once(':').ok_or_else(wrong)?;
    let (start, end) = rates.split_once("..").ok_or_else(wrong)?;
    Ok(Ramp { start: parse_rate(start)?, end: parse_rate(end)?, over: parse_time(over)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(publishers: u32, subscribers: u32, subjects: u32) -> Workload {
        let pair = Workload::named("t".into());
        Workload { publishers, subscribers, subjects, ..pair }
    }

    #[test]
    fn every_subject_has_its_publishers_and_receivers() {
        for (publishers, subscribers, subjects) in [(1, 1, 1), (8, 8, 8), (3, 5, 7), (7, 2, 3), (1, 16, 1)] {
            let workload = workload(publishers, subscribers, subjects);
            let mut received = vec![0; subjects as usize];
            let mut published = vec![Vec::new(); subjects as usize];
            for subject in (0..subscribers).flat_map(|number| workload.subjects_of_receiver(number)) {
                received[subject as usize] += 1;
            }
            for number in 0..publishers {
                for subject in workload.subjects_of_sender(number) {
                    published[subject as usize].push(number as u16);
                }
            }
            assert_eq!(received, workload.receivers());
            for publishers in published {
                let ranks: Vec<u32> = publishers.iter().map(|&number| workload.rank(number)).collect();
                assert!(ranks.iter().all(|&rank| rank < workload.ranks()), "{ranks:?}");
                let distinct: std::collections::HashSet<_> = ranks.iter().collect();
                assert_eq!(distinct.len(), ranks.len(), "ranks tell publishers of a subject apart");
            }
        }
    }

    #[test]
    fn payload_sizes_are_read_and_chosen() {
        assert_eq!("128".parse(), Ok(Sizes::Fixed(128)));
        assert_eq!("64..4096".parse(), Ok(Sizes::Uniform(64, 4096)));
        let weighted: Sizes = "16:90,4096:10".parse().expect("valid");
        let large = (0..100).filter(|&random| weighted.choose(random) == 4096).count();
        assert_eq!(large, 10);
        for bad in ["15", "x", "64..16", "16:0", "99999999999"] {
            assert!(bad.parse::<Sizes>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_ramp_rises_and_stays() {
        let ramp = Ramp { start: 0.0, end: 100.0, over: Duration::from_secs(10) };
        assert_eq!((ramp.at(0.0), ramp.at(5.0), ramp.at(20.0)), (0.0, 50.0, 100.0));
    }

    #[test]
    fn ramps_and_times_of_work_are_read() {
        assert_eq!(parse_ramp("0..1k:1h").map(|ramp| ramp.over), Ok(Duration::from_secs(3600)));
        let ramp = parse_ramp("0..100k:30s").expect("valid");
        assert_eq!((ramp.start, ramp.end, ramp.over), (0.0, 100_000.0, Duration::from_secs(30)));
        let work = WorkTime { least: Duration::from_millis(4), most: Duration::from_millis(12) };
        assert_eq!(parse_work("4ms..12ms"), Ok(work));
        assert!(parse_work("12ms..4ms").is_err());
        assert!(parse_ramp("1..2").is_err());
    }
}
