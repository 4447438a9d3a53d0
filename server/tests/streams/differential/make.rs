//! Steps at random. Each is chosen knowing what was answered so far, so that most of them do something.

use super::known::deliveries;
use super::words::{self, Rows};
use crate::harness::dice::Dice;
use crate::streams::wire::INBOX;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const STEPS: usize = 32;
const ENDING: [&str; 3] = [
    "api CONSUMER.LIST.S",
    r#"api STREAM.INFO.S {"deleted_details":true,"subjects_filter":">"}"#,
    r#"ask $JS.API.DIRECT.GET.S {"seq":1,"batch":50}"#,
];

/// The one kind of time that runs out in a sequence: two would race. All steps together are shorter than
/// it, but for one that waits until nothing more can happen.
#[derive(Clone, Copy, PartialEq)]
enum Timer {
    AckWait,
    NakDelay,
    Expires,
    MaxAge,
    Duplicates,
}

pub struct Maker {
    dice: Dice,
    timer: Option<Timer>,
    short: Duration,
    has_consumers: bool,
    /// Which consumer is durable, how it says so, and whether it delivers to a group.
    naming: u64,
    made: usize,
    stream: Option<Value>,
    consumers: BTreeMap<String, Value>,
    last: u64,
    /// The reply subjects of deliveries.
    delivered: Vec<String>,
    pulls: u64,
}

impl Maker {
    pub fn new(seed: u64, short: Duration) -> Maker {
        let mut dice = Dice::new(seed);
        let timers = [Timer::AckWait, Timer::NakDelay, Timer::Expires, Timer::MaxAge, Timer::Duplicates];
        let timer = timers.get(dice.below(25) as usize).copied();
        let has_consumers = timer.is_some() || dice.chance(70);
        let (made, stream, consumers, last, delivered, pulls) = Default::default();
        Maker {
            dice,
            naming: seed % 3,
            timer,
            short,
            has_consumers,
            made,
            stream,
            consumers,
            last,
            delivered,
            pulls,
        }
    }

    pub fn step(&mut self) -> Option<String> {
        self.made += 1;
        Some(match self.made {
            1 => "sub r.>".to_owned(),
            made if made > STEPS => (*ENDING.get(made - STEPS - 1)?).to_owned(),
            24 if self.timer.is_some() => {
                let times = if matches!(self.timer, Some(Timer::AckWait | Timer::MaxAge)) { 4 } else { 2 };
                format!("wait {}", self.short.as_millis() * times)
            }
            _ if self.stream.is_none() => self.create_stream("S"),
            7 => "mark".to_owned(),
            made if self.dice.chance(if made < 10 { 70 } else { 25 }) => self.publish(),
            _ if self.has_consumers && self.dice.chance(80) => self.consumer_step(),
            _ => self.stream_step(),
        })
    }

    pub fn learn(&mut self, step: &str, heard: &Value) {
        self.delivered.extend(deliveries(heard).map(str::to_owned));
        let answer = &heard[INBOX][0]["body"];
        if answer.get("error").is_some() {
            return;
        }
        self.last = self.last.max(answer["seq"].as_u64().unwrap_or_default());
        let asked = || step[step.find('{').expect("a request")..].parse::<Value>().expect("JSON");
        match step.split([' ', '.']).filter(|word| *word != "DURABLE").collect::<Vec<_>>()[..] {
            ["api", "STREAM", "CREATE" | "UPDATE", "S", ..] => self.stream = Some(asked()),
            ["api", "STREAM", "DELETE", "S"] => {
                (self.stream, self.consumers, self.last, self.delivered) = Default::default();
            }
            ["api", "CONSUMER", "CREATE", "S", name, ..] => {
                self.consumers.insert(name.to_owned(), asked()["config"].take());
            }
            ["api", "CONSUMER", "DELETE", "S", name] => {
                self.consumers.remove(name);
                self.delivered.retain(|reply| reply.split('.').nth(3) != Some(name));
            }
            _ => {}
        }
    }

    fn one(&mut self, choices: &str) -> String {
        let choice = self.dice.pick(&choices.split(';').collect::<Vec<_>>()).trim();
        let filled = choice.chars().map(|letter| match letter {
            '%' if self.dice.chance(25) => self.last.to_string(),
            '%' => self.dice.below(self.last + 3).to_string(),
            '&' => self.dice.below(self.last + 1).to_string(),
            '^' if self.dice.chance(10) => ">".to_owned(),
            '~' => self.one(words::SUBJECTS),
            '^' | '?' => self.one(words::FILTERS),
            _ => letter.to_string(),
        });
        filled.collect()
    }

    fn some(&mut self, rows: &[(u64, &str)]) -> Vec<String> {
        rows.iter()
            .filter_map(
                |(often, choices)| if self.dice.chance(*often) { Some(self.one(choices)) } else { None },
            )
            .collect()
    }

    fn with(&mut self, mut object: Value, tables: &[Rows]) -> Value {
        let members = format!("{{{}}}", self.some(&tables.concat()).join(","));
        for (key, value) in serde_json::from_str::<BTreeMap<String, Value>>(&members).expect(&members) {
            object[key] = value;
        }
        object
    }

    fn object(&mut self, tables: &[Rows]) -> Value {
        self.with(json!({}), tables)
    }

    fn nanos(&self, timer: Timer) -> Option<u64> {
        (self.timer == Some(timer)).then_some(self.short.as_nanos() as u64)
    }

    fn create_stream(&mut self, name: &str) -> String {
        let (storage, subjects) = (self.one("file;memory"), [format!("{}.>", name.to_lowercase())]);
        let config = json!({ "name": name, "subjects": subjects, "storage": storage, "allow_direct": true });
        let mut config = self.with(config, &[words::STREAM, &[(20, words::ODD_STREAM)]]);
        for (timer, key) in [(Timer::MaxAge, "max_age"), (Timer::Duplicates, "duplicate_window")] {
            if let Some(nanos) = self.nanos(timer) {
                config[key] = json!(nanos);
            }
        }
        format!("api STREAM.CREATE.{name} {config}")
    }

    fn publish(&mut self) -> String {
        let mut parts = self.some(words::HEADERS);
        // nats-server does not read it of a message that nobody wants.
        if self.stream.as_ref().is_some_and(|stream| stream["retention"] != "interest") {
            parts.extend(self.some(words::BAD_TTL));
        }
        parts.push(format!("m{}", self.made).repeat([0, 1, 1, 1, 2, 12][self.dice.below(6) as usize]));
        format!("ask {} {}", self.one("~"), parts.join("|"))
    }

    fn stream_step(&mut self) -> String {
        let stream = self.stream.clone().unwrap_or_default();
        let direct = |request: Value| format!("ask $JS.API.DIRECT.GET.S {request}");
        match self.dice.below(if self.has_consumers { 12 } else { 26 }) {
            0..3 => format!("api STREAM.PURGE.S {}", self.object(&[words::PURGE])),
            3..7 => format!("api STREAM.MSG.DELETE.S {}", self.one(r#"{"seq":%};{"seq":%,"no_erase":true}"#)),
            7 | 8 => format!("api STREAM.UPDATE.S {}", self.with(stream, &[words::STREAM])),
            9 => format!("api {}", self.one(words::ODD_CALLS)),
            10..13 => format!("api {}", self.one(words::QUESTIONS)),
            13 => format!("api STREAM.UPDATE.S {}", self.with(stream, &[&[(100, words::ODD_STREAM)]])),
            14 => format!("api STREAM.CREATE.S {}", self.with(stream, &[&[(70, words::ODD_STREAM)]])),
            15 => self.create_stream("T"),
            16..19 => format!("api STREAM.MSG.GET.S {}", self.object(&[&[(97, words::GET)], words::ODD_GET])),
            19 | 20 => direct(self.object(&[&[(97, words::GET)], words::ODD_GET])),
            21 | 22 => direct(self.object(&[&[(97, words::GET)], words::BATCH])),
            23 | 24 => direct(self.object(&[words::MULTI_LAST])),
            _ => format!("ask $JS.API.DIRECT.GET.{}", self.one(r#"S.~;S.~;S.~ {"seq":1};S.~ {};S;X"#)),
        }
    }

    fn consumer_step(&mut self) -> String {
        let name = self.one("A;A;A;A;B");
        let Some(config) = self.consumers.get(&name).cloned() else {
            return self.create_consumer(&name);
        };
        let is_pushed = config.get("deliver_subject").is_some();
        match self.dice.below(40) {
            0 => format!("api CONSUMER.DELETE.S.{name}"),
            1 => self.create_consumer(&name),
            2..5 => self.configure(&name, config),
            5..10 => format!("api CONSUMER.INFO.S.{name}"),
            10 | 11 if is_pushed => format!("unsub d.{name}"),
            10 => format!("unsub p.{}", self.pulls),
            11..28 if !self.delivered.is_empty() => self.acknowledge(),
            ..39 if is_pushed => {
                format!("sub d.{name} {}", config["deliver_group"].as_str().unwrap_or_default())
            }
            _ => self.pull(&format!("$JS.API.CONSUMER.MSG.NEXT.S.{name}")),
        }
    }

    fn create_consumer(&mut self, name: &str) -> String {
        let mut config = match (self.naming + u64::from(name == "A")) % 3 {
            0 => json!({ "name": name, "inactive_threshold": 300_000_000_000_u64 }),
            1 => json!({ "name": name, "durable_name": name }),
            _ => json!({ "durable_name": name }),
        };
        let is_pushed = self.dice.chance(30);
        if is_pushed {
            config["deliver_subject"] = json!(format!("d.{name}"));
            config["deliver_group"] = json!((self.naming == 0).then_some("g"));
        }
        let config =
            self.with(config, &[words::CONSUMER, if is_pushed { words::PUSHED } else { words::PULLED }]);
        self.configure(name, config)
    }

    fn configure(&mut self, name: &str, config: Value) -> String {
        let mut config = self.with(config, &[words::CONSUMER_LIMITS, &[(15, words::ODD_CONSUMER)]]);
        if let Some(nanos) = self.nanos(Timer::AckWait) {
            (config["ack_wait"], config["max_deliver"]) = (json!(nanos), json!(1 + self.dice.below(3)));
        }
        let call = match config["filter_subject"].as_str() {
            Some(filter) if filter != "s..a" && self.dice.chance(50) => format!("CREATE.S.{name}.{filter}"),
            _ if config["name"].is_null() && self.dice.chance(50) => format!("DURABLE.CREATE.S.{name}"),
            _ => format!("CREATE.S.{name}"),
        };
        let actions = &[(20, r#""action":"create";"action":"update";"action":"";"pedantic":true"#)];
        format!(
            "api CONSUMER.{call} {}",
            self.with(json!({ "stream_name": "S", "config": config }), &[actions])
        )
    }

    fn pull(&mut self, words: &str) -> String {
        let mut request = self.object(&[words::PULL]);
        if let Some(nanos) = self.nanos(Timer::Expires) {
            request["expires"] = json!(nanos);
        }
        let request = if self.dice.chance(15) { self.one(";;2;5;x") } else { request.to_string() };
        self.pulls += 1;
        format!("pull p.{} {words} {request}", self.pulls).trim_end().to_owned()
    }

    fn acknowledge(&mut self) -> String {
        let place = self.dice.below(self.delivered.len() as u64) as usize;
        let subject =
            if self.dice.chance(85) { self.delivered.remove(place) } else { self.delivered[place].clone() };
        let word = match self.nanos(Timer::NakDelay) {
            Some(nanos) if self.dice.chance(60) => {
                self.one(&format!(r#"-NAK {nanos}ns;-NAK {{"delay":{nanos}}}"#))
            }
            _ if self.dice.chance(8) => return self.pull(&format!("{subject} +NXT")),
            _ => self.one(words::ACKS),
        };
        format!("{} {subject} {word}", self.one("say;say;tell"))
    }
}
