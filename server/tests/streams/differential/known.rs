//! The known differences, each under the conditions that bring it about. Those on which a program can depend
//! are also in docs/reference/nats-compatibility.md.

use super::view::Difference;
use crate::streams::wire::INBOX;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const TOO_LARGE: [&str; 2] = [r#""max_bytes":1000000000000000"#, r#""max_msg_size":3000000000"#];
const FILTERS: [&str; 2] = ["filter_subject", "filter_subjects"];

/// What has happened to a consumer.
#[derive(Default)]
struct Past {
    config: Value,
    /// It had somebody to deliver to.
    has_looked: bool,
    /// Sequences that were delivered and not acknowledged.
    open: BTreeSet<String>,
    has_last_try: bool,
    has_redeliveries: bool,
    has_waited: bool,
    /// A removal has moved its positions in a way that only nats-server has.
    is_adrift: bool,
}

#[derive(Default)]
pub struct Known {
    /// ringbolt is a cluster, and its streams get three replicas.
    pub is_replicated: bool,
    stream: Value,
    consumers: BTreeMap<String, Past>,
    /// Consumers decide, or have decided, what it keeps.
    is_retained: bool,
    /// It was purged up to a sequence, or down to a number of messages.
    was_cut: bool,
    /// The inbox of a pull was given up.
    has_left: bool,
    has_new_window: bool,
    /// Why the consumers of the two may have gone different ways.
    parted: Option<&'static str>,
}

/// Leaves a member out on both sides.
fn omit(pair: &mut [Value; 2], path: &str) {
    let (parent, key) = path.rsplit_once('/').expect("a path");
    for members in pair.iter_mut().filter_map(|side| side.pointer_mut(parent)?.as_object_mut()) {
        members.remove(key);
    }
}

/// The reply subjects of the deliveries among what was heard.
pub fn deliveries(heard: &Value) -> impl Iterator<Item = &str> {
    let lists = heard.as_object().into_iter().flatten().filter_map(|(_, list)| list.as_array());
    lists
        .flatten()
        .filter_map(|message| message["reply"].as_str())
        .filter(|reply| reply.starts_with("$JS.ACK"))
}

impl Known {
    pub fn new(is_replicated: bool) -> Known {
        Known { is_replicated, ..Known::default() }
    }

    fn limits(&self, key: &str) -> bool {
        self.stream[key].as_i64() > Some(0)
    }

    /// Takes note of a step, and of what nats-server has sent after it.
    pub fn learn(&mut self, step: &str, heard: &Value) {
        let answer = &heard[INBOX][0]["body"];
        if answer.get("error").is_some() {
            return;
        }
        if step == "api STREAM.DELETE.S" {
            *self = Known::new(self.is_replicated);
        } else if let Some(name) = step.strip_prefix("api CONSUMER.DELETE.S.") {
            self.consumers.remove(name);
        } else if answer["config"]["name"] == "S" {
            self.is_retained |= answer["config"]["retention"] != "limits";
            let changes = |key: &str| self.stream.get(key).is_some_and(|old| *old != answer["config"][key]);
            self.has_new_window |= changes("duplicate_window");
            if changes("retention") {
                self.parted = Some("retention changes");
            }
            self.stream = answer["config"].clone();
        } else if let Some(name) = answer["name"].as_str() {
            let (past, config) = (self.consumers.entry(name.to_owned()).or_default(), &answer["config"]);
            let has_chosen = past.config["filter_subjects"].is_array()
                || past.config["deliver_policy"] == "last_per_subject"
                || past.is_filtered() && FILTERS.iter().all(|key| config[key].is_null());
            if (past.has_looked || has_chosen) && FILTERS.iter().any(|key| past.config[key] != config[key]) {
                self.parted = Some("a filter changes");
            }
            past.has_last_try |= !past.open.is_empty() && past.config["max_deliver"] != config["max_deliver"];
            past.has_looked |= answer["push_bound"] == true;
            past.config = config.clone();
        }
        self.has_left |= step.starts_with("unsub p");
        self.learn_removals(step, heard);
    }

    fn learn_removals(&mut self, step: &str, heard: &Value) {
        let grows = step.starts_with("ask s.") || step.contains("UPDATE");
        let ages = step.starts_with("wait") && self.limits("max_age");
        let rolls_up = step.contains("Rollup") || ages && self.limits("subject_delete_marker_ttl");
        let purges = rolls_up || step.contains("PURGE");
        let is_partial = rolls_up || purges && step.contains("filter");
        let makes_gap = purges || grows && self.limits("max_msgs_per_subject") || step.contains("MSG.DELETE");
        let evicts = ages
            || grows && ["max_msgs", "max_bytes", "max_msgs_per_subject"].iter().any(|key| self.limits(key));
        self.was_cut |= purges && (step.contains("seq") || step.contains("keep"));
        for (name, past) in &mut self.consumers {
            past.follow(name, step, heard);
            let (config, open) = (&past.config, past.open.len() as i64);
            let (is_cumulative, policy) = (config["ack_policy"] == "all", &config["deliver_policy"]);
            let is_blocked =
                config["max_ack_pending"].as_i64().is_some_and(|most| (1..=open).contains(&most));
            let is_refused = || heard.to_string().contains("Exceeds MaxBytes");
            let is_narrow = past.is_filtered() || step.contains("seq");
            let miscounts = purges && is_narrow && (is_partial || open > 0 || step.contains("keep"));
            let is_of_redelivery =
                step.split_once(&format!("ACK.S.{name}.")).is_some_and(|(_, rest)| !rest.starts_with("1."));
            let reasons = [
                ("a purge while deliveries wait", purges && (past.has_redeliveries || is_blocked)),
                ("a purge of a part", is_partial && open > 0 || miscounts),
                (
                    "ack policy all gives one up",
                    self.is_retained && is_cumulative && past.has_last_try && past.has_redeliveries,
                ),
                ("ack policy all out of order", is_cumulative && is_of_redelivery && open > 0),
                ("a redelivery exceeds max_bytes", past.has_redeliveries && open > 1 && is_refused()),
                ("a limit unblocks a consumer", evicts && is_blocked),
                ("a removal under ack policy all", makes_gap && is_cumulative && open > 1),
                (
                    "last_per_subject loses one",
                    policy == "last_per_subject" && (makes_gap || evicts || is_refused()),
                ),
                (
                    "by_start_time with filters",
                    policy == "by_start_time" && config["filter_subjects"][1].is_string(),
                ),
            ];
            self.parted = reasons.into_iter().find_map(|(why, is_so)| is_so.then_some(why)).or(self.parted);
            past.is_adrift |= is_partial
                || purges && (past.is_filtered() || open > 0)
                || (makes_gap || evicts) && is_cumulative && open > 0;
        }
    }

    /// What both have sent after a step, without what may differ.
    pub fn pardon(&self, step: &str, mut pair: [Value; 2]) -> [Value; 2] {
        let body = format!("/{INBOX}/0/body");
        if pair[1][INBOX][0]["body"].get("error").is_some() {
            for key in "total offset limit streams consumers purged reset_seq paused pause_until".split(' ') {
                omit(&mut pair, &format!("{body}/{key}"));
            }
        }
        if step.contains("UPDATE") && step.contains("interest") {
            omit(&mut pair, &format!("{body}/state"));
        }
        if step.contains("subjects_filter") && step.contains("offset") {
            omit(&mut pair, &format!("{body}/state/subjects"));
        }
        for state in [format!("{body}/state"), format!("{body}/streams/0/state")] {
            if pair[1].pointer(&state).is_some_and(|state| state["last_seq"] == 0) {
                for key in ["deleted", "num_deleted", "first_seq"] {
                    omit(&mut pair, &format!("{state}/{key}"));
                }
            }
        }
        if pair[1][INBOX][0]["body"]["sources"].is_array() {
            omit(&mut pair, &format!("{body}/state/bytes"));
        }
        for place in ["", "/consumers/0", "/consumers/1"] {
            let info = pair[1].pointer(&format!("{body}{place}")).cloned().unwrap_or_default();
            let past = info["name"].as_str().and_then(|name| self.consumers.get(name));
            for path in past.into_iter().flat_map(|past| past.unsure(&info)) {
                omit(&mut pair, &format!("{body}{place}/{path}"));
            }
        }
        pair
    }

    /// The reason for a difference after which a sequence cannot go on.
    pub fn excuse(&self, step: &str, difference: &Difference) -> Option<&'static str> {
        let kind = difference.kind.as_str();
        let is_of_consumers = !kind.starts_with('[') && (step.contains("CONSUMER") || !kind.contains(INBOX));
        // nats-server goes on to check the other headers of a message whose id it has forgotten.
        let is_only_our_duplicate = kind.ends_with("duplicate [true, false]")
            || kind.starts_with("[None, Some(") && step.contains("Nats-Msg-Id");
        match kind {
            _ if kind.ends_with("Some(10074)]") && self.is_replicated => Some("only ringbolt is a cluster"),
            "[Some(10099), None]" | "[Some(10099), Some(10012)]" if self.consumers.len() > 1 => {
                Some("a worker drops its filter")
            }
            _ if self.has_new_window && self.is_retained && is_only_our_duplicate => {
                Some("ids outlast an update")
            }
            _ if self.stream["discard"] == "new"
                && step.starts_with("wait")
                && difference.detail.contains("Marker-Reason") =>
            {
                Some("a marker needs no room")
            }
            _ if self.has_left && difference.detail.contains("Exceeded MaxWaiting") => {
                Some("a pull was left")
            }
            _ if self.was_cut
                && self.stream["storage"] == "file"
                && difference.detail.contains("state/first_seq") =>
            {
                Some("a purge up to a gap")
            }
            _ if kind.matches("Some").count() == 2 && TOO_LARGE.iter().any(|limit| step.contains(limit)) => {
                Some("two reasons to refuse")
            }
            _ => self.parted.filter(|_| is_of_consumers || self.is_retained),
        }
    }
}

impl Past {
    fn is_filtered(&self) -> bool {
        FILTERS.iter().any(|key| !self.config[key].is_null())
    }

    fn follow(&mut self, name: &str, step: &str, heard: &Value) {
        let prefix = format!("$JS.ACK.S.{name}.");
        let numbers = |text: &str| {
            let mut numbers = text.split_once(&prefix)?.1.split('.');
            Some((numbers.next()?.parse::<u64>().ok()?, numbers.next()?.to_owned()))
        };
        self.has_looked |=
            step.contains(&format!("NEXT.S.{name}")) || step.starts_with(&format!("sub d.{name}"));
        self.has_waited |= step.starts_with("wait") && !self.open.is_empty();
        self.has_redeliveries |= self.has_waited;
        if let Some((_, sequence)) = numbers(step) {
            self.has_redeliveries |= step.contains("-NAK");
            if step.contains('+') && !step.contains("+WPI") {
                self.open.remove(&sequence);
            }
        }
        for (count, sequence) in deliveries(heard).filter_map(numbers) {
            self.has_last_try |= self.config["max_deliver"] == count;
            self.open.insert(sequence);
        }
    }

    /// The members of its info that may differ.
    fn unsure(&self, theirs: &Value) -> impl Iterator<Item = &'static str> + use<> {
        let searches =
            matches!(self.config["deliver_policy"].as_str(), Some("last_per_subject" | "by_start_time"));
        let skips = self.has_looked || searches && self.is_filtered();
        let is_loose = |pair: &str| self.is_adrift || skips && theirs[pair]["consumer_seq"] == 0;
        let may_have_given_up = self.has_last_try && self.has_redeliveries;
        let rules = [
            ("config/name", theirs["name"] == "made up"),
            ("delivered/stream_seq", is_loose("delivered")),
            ("ack_floor/stream_seq", is_loose("ack_floor")),
            ("ack_floor/last_active", !self.open.is_empty()),
            ("ack_floor", self.is_adrift || may_have_given_up),
            (
                "num_ack_pending",
                self.has_last_try && self.has_waited && self.config["deliver_subject"].is_null(),
            ),
            ("num_redelivered", may_have_given_up && self.config["ack_policy"] == "all"),
        ];
        rules.into_iter().filter_map(|(path, is_so)| is_so.then_some(path))
    }
}
