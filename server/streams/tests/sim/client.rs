//! Requests that wait for their answers. A stream listens below its name, and its consumer is `C`.

use crate::world::{SECOND, Sent, World};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Subjects and payloads by sequence.
pub type Contents = BTreeMap<u64, (String, String)>;

impl Sent {
    pub fn json(&self) -> Value {
        self.payload.parse().unwrap_or_default()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// Of a delivery.
    pub fn sequence(&self) -> u64 {
        self.reply.split('.').nth(5).and_then(|text| text.parse().ok()).expect("a delivery")
    }
}

pub fn stream_config(name: &str, mut more: Value) -> Value {
    (more["name"], more["allow_direct"]) = (json!(name), json!(true));
    if more["mirror"].is_null() {
        more["subjects"] = json!([format!("{name}.>")]);
    }
    more
}

pub fn consumer_config(stream: &str, mut more: Value) -> Value {
    more["durable_name"] = more["durable_name"].as_str().unwrap_or("C").into();
    more["ack_policy"] = more["ack_policy"].as_str().unwrap_or("explicit").into();
    json!({ "stream_name": stream, "config": more })
}

impl World {
    /// One shard with the stream `S`.
    pub fn with(config: Value) -> World {
        World::new(0).having(config)
    }

    pub fn having(mut self, config: Value) -> World {
        self.start(1);
        self.create("S", config);
        self
    }

    pub fn ask(&mut self, subject: &str, lines: &str, payload: &str) -> Vec<Sent> {
        let inbox = self.send(subject, lines, payload);
        self.settle();
        self.take(&inbox)
    }

    /// Does not wait.
    pub fn call(&mut self, words: &str, body: Value) -> String {
        self.send(&format!("$JS.API.{words}"), "", body.to_string())
    }

    pub fn api(&mut self, words: &str, body: Value) -> Value {
        self.ask(&format!("$JS.API.{words}"), "", &body.to_string())
            .first()
            .unwrap_or_else(|| panic!("{words} is not answered"))
            .json()
    }

    pub fn must(&mut self, words: &str, body: Value) -> Value {
        let answer = self.api(words, body);
        assert_eq!(answer["error"], Value::Null, "{words}");
        answer
    }

    pub fn create(&mut self, name: &str, config: Value) {
        self.must(&format!("STREAM.CREATE.{name}"), stream_config(name, config));
    }

    pub fn consume(&mut self, stream: &str, config: Value) -> Value {
        let name = config["durable_name"].as_str().unwrap_or("C").to_owned();
        self.must(&format!("CONSUMER.CREATE.{stream}.{name}"), consumer_config(stream, config))
    }

    pub fn state(&mut self, name: &str) -> Value {
        self.api(&format!("STREAM.INFO.{name}"), json!({}))["state"].take()
    }

    pub fn consumer(&mut self, stream: &str) -> Value {
        self.api(&format!("CONSUMER.INFO.{stream}.C"), json!({}))
    }

    /// The sequence, or the code of the error; 0 without an answer.
    pub fn publish(&mut self, subject: &str, lines: &str, payload: &str) -> u64 {
        let answer = self.ask(subject, lines, payload).first().map(Sent::json).unwrap_or_default();
        answer["error"]["err_code"].as_u64().or(answer["seq"].as_u64()).unwrap_or(0)
    }

    /// So many messages at once, over so many subjects.
    pub fn fill(&mut self, name: &str, count: usize, subjects: usize) {
        (0..count).for_each(|number| {
            self.send_from(
                "",
                &format!("{name}.{}", number % subjects),
                "",
                format!("message {number:032}").as_bytes(),
            );
        });
        self.settle();
    }

    pub fn checkpoint(&mut self) {
        self.pass(31 * SECOND);
    }

    pub fn pull(&mut self, stream: &str, batch: u64) -> Vec<Sent> {
        let inbox =
            self.call(&format!("CONSUMER.MSG.NEXT.{stream}.C"), json!({ "batch": batch, "no_wait": true }));
        self.settle();
        self.take(&inbox).into_iter().filter(|sent| !sent.reply.is_empty()).collect()
    }

    pub fn pulled(&mut self, stream: &str) -> Vec<u64> {
        self.pull(stream, 1000).iter().map(Sent::sequence).collect()
    }

    /// All that can be read.
    pub fn contents(&mut self, name: &str) -> Contents {
        let (mut all, mut from) = (Contents::new(), 1);
        loop {
            let answers = self.ask(
                &format!("$JS.API.DIRECT.GET.{name}"),
                "",
                &json!({ "seq": from, "batch": 1 << 30 }).to_string(),
            );
            let read = |sent: &Sent| {
                Some((
                    sent.header("Nats-Sequence")?.parse().ok()?,
                    (sent.header("Nats-Subject")?.to_owned(), sent.payload.clone()),
                ))
            };
            all.extend(answers.iter().filter_map(read));
            if !answers.last().expect("it is answered").headers.starts_with("NATS/1.0 500") {
                return all;
            }
            from += 1;
        }
    }

    pub fn sequences(&mut self, name: &str) -> Vec<u64> {
        self.contents(name).into_keys().collect()
    }
}
