//! Compares every request that takes a filter with a plain scan of a model. Requests wait only for their own
//! answers, so that many of them run while the stream sorts its subjects.

use crate::client::consumer_config;
use crate::world::{SECOND, Sent, World};
use ringbolt_protocol::subject::{covers, overlap};
use ringbolt_streams::sim;
use ringbolt_testkit::seeds;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Some are prefixes of others, and continue with a byte that sorts before or after the dot.
const TOKENS: [&str; 24] = [
    "a", "a-", "a/", "ab", "!", "b", "a*", "é", "0", "1", "10", "2", "c", "d", "e", "f", "g", "h", "i", "j",
    "k", "l", "m", "n",
];
const TTL_SECONDS: u64 = 10_000;
/// The subjects that one multi-get may match.
const LASTS_MAX: usize = 1024;

struct Run {
    world: World,
    /// By sequence: the subject, and whether the message has a TTL.
    model: BTreeMap<u64, (String, bool)>,
    last: u64,
    subject_limit: usize,
    tokens: usize,
    /// The number of queries by the result of [`sim::has_sorted_subjects`].
    queries: BTreeMap<Option<bool>, usize>,
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut world = World::new(seed);
        world.settings.sizes.chunk_bytes = world.dice.pick(&[64, 512]);
        world.settings.sizes.cache_bytes_max = world.dice.pick(&[16 << 10, 1 << 20]);
        world.turn_steps = world.dice.pick(&[1, 60, 500, 10_000]);
        let subject_limit = world.dice.pick(&[1, 7, 1 << 30]);
        let tokens = world.dice.pick(&[8, TOKENS.len()]);
        let world = world.having(json!({ "max_msgs_per_subject": subject_limit, "allow_msg_ttl": true }));
        Run { world, model: BTreeMap::new(), last: 0, subject_limit, tokens, queries: BTreeMap::new() }
    }

    fn subject(&mut self) -> String {
        let length = self.world.dice.pick(&[1, 2, 3, 3, 3, 4]);
        let tokens = (0..length).map(|_| self.world.dice.pick(&TOKENS[..self.tokens]));
        ["S"].into_iter().chain(tokens).collect::<Vec<_>>().join(".")
    }

    fn pattern(&mut self) -> String {
        let subject = self.subject();
        let dice = &mut self.world.dice;
        let mut tokens: Vec<&str> =
            subject.split('.').map(|token| if dice.one_in(3) { "*" } else { token }).collect();
        if dice.one_in(2) {
            *tokens.last_mut().expect("a subject has tokens") = ">";
        }
        tokens.join(".")
    }

    /// Patterns that do not overlap, as a consumer needs them.
    fn patterns(&mut self) -> Vec<String> {
        let (wildcards, literals) = self.world.dice.pick(&[(1, 0), (1, 0), (3, 0), (2, 5), (0, 80)]);
        let mut patterns = Vec::<String>::new();
        for index in 0..wildcards + literals {
            let pattern = if index < wildcards { self.pattern() } else { self.subject() };
            if !patterns.iter().any(|other| overlap(other, &pattern)) {
                patterns.push(pattern);
            }
        }
        patterns
    }

    fn matching(&self, patterns: &[String]) -> Vec<u64> {
        let matches = |subject| patterns.iter().any(|pattern| covers(pattern, subject));
        self.model
            .iter()
            .filter(|(_, (subject, _))| matches(subject))
            .map(|(&sequence, _)| sequence)
            .collect()
    }

    /// The last of these sequences for each subject.
    fn lasts(&self, sequences: &[u64]) -> Vec<u64> {
        let lasts: BTreeMap<&String, u64> = sequences.iter().map(|at| (&self.model[at].0, *at)).collect();
        let mut lasts: Vec<u64> = lasts.into_values().collect();
        lasts.sort_unstable();
        lasts
    }

    /// Takes steps until the inbox has an answer that `is_last`.
    fn wait(&mut self, inbox: &str, is_last: fn(&Sent) -> bool) -> Vec<Sent> {
        while !self.world.bus.inboxes.get(inbox).and_then(|all| all.last()).is_some_and(is_last) {
            assert!(self.world.step(), "{inbox} is answered");
        }
        self.world.take(inbox)
    }

    fn api(&mut self, words: &str, body: Value) -> Value {
        let inbox = self.world.call(words, body);
        self.wait(&inbox, |_| true)[0].json()
    }

    /// The messages of an answer that ends in a status.
    fn batch(&mut self, words: &str, body: Value) -> Vec<Sent> {
        let inbox = self.world.call(words, body);
        let mut answers = self.wait(&inbox, |sent| sent.headers.starts_with("NATS/1.0 "));
        answers.pop();
        answers
    }

    fn get_batch(&mut self, request: Value) -> Vec<u64> {
        let sequence = |sent: &Sent| sent.header("Nats-Sequence")?.parse::<u64>().ok();
        self.batch("DIRECT.GET.S", request).iter().filter_map(sequence).collect()
    }

    /// Does not wait. Returns where the message is acknowledged.
    fn put(&mut self) -> String {
        let subject = self.subject();
        let has_ttl = self.world.dice.one_in(4);
        let header = if has_ttl { format!("Nats-TTL: {TTL_SECONDS}") } else { String::new() };
        let mut same = self.model.iter().filter(|(_, (other, _))| *other == subject).map(|(&at, _)| at);
        if let Some(oldest) = same.nth_back(self.subject_limit - 1) {
            self.model.remove(&oldest);
        }
        self.last += 1;
        self.model.insert(self.last, (subject.clone(), has_ttl));
        self.world.send(&subject, &header, "")
    }

    fn put_many(&mut self, count: usize) {
        for _ in 1..count {
            self.put();
        }
        let inbox = self.put();
        assert_eq!(self.wait(&inbox, |_| true)[0].json()["seq"], self.last);
    }

    fn purge(&mut self, pattern: &str, keep: usize) {
        let matching = self.matching(&[pattern.to_owned()]);
        let purged = &matching[..matching.len().saturating_sub(keep)];
        let answer = self.api("STREAM.PURGE.S", json!({ "filter": pattern, "keep": keep }));
        assert_eq!(answer["purged"], purged.len(), "{pattern}");
        self.model.retain(|sequence, _| purged.binary_search(sequence).is_err());
    }

    fn change(&mut self) {
        match self.world.dice.below(20) {
            0 | 1 => self.world.crash(),
            2 | 3 => self.world.jump(31 * SECOND),
            4 => {
                self.world.jump((TTL_SECONDS + 1) * SECOND);
                self.world.settle();
                self.model.retain(|_, (_, has_ttl)| !*has_ttl);
            }
            5 => {
                let snapshot = self.world.snapshot("S");
                self.world.must("STREAM.DELETE.S", json!({}));
                assert_eq!(self.world.restore_snapshot(&snapshot)["state"]["messages"], self.model.len());
            }
            6 => {
                let keep = self.world.dice.pick(&[0, 300, 900]);
                self.purge(">", keep);
            }
            7..11 => {
                let pattern = self.pattern();
                let keep = self.world.dice.pick(&[0, 0, 3, 50]);
                self.purge(&pattern, keep);
            }
            11..13 => {
                let patterns = self.patterns();
                for sequence in self.matching(&patterns).into_iter().step_by(2).take(5) {
                    let request = json!({ "seq": sequence, "no_erase": true });
                    assert_eq!(self.api("STREAM.MSG.DELETE.S", request)["success"], true);
                    self.model.remove(&sequence);
                }
            }
            _ => {
                let count = self.world.dice.pick(&[3, 50, 400]);
                self.put_many(count);
            }
        }
    }

    fn compare_gets(&mut self, pattern: &str, from: u64) {
        let all = self.matching(&[pattern.to_owned()]);
        let later: Vec<u64> = all.iter().copied().filter(|&sequence| sequence >= from).collect();
        let last = self.api("STREAM.MSG.GET.S", json!({ "last_by_subj": pattern }));
        assert_eq!(last["message"]["seq"], json!(all.last()), "{pattern}");
        let next = self.api("STREAM.MSG.GET.S", json!({ "next_by_subj": pattern, "seq": from }));
        assert_eq!(next["message"]["seq"], json!(later.first()), "{pattern}");
        let batch = self.get_batch(json!({ "next_by_subj": pattern, "seq": from, "batch": 100 }));
        assert_eq!(batch, later[..later.len().min(100)], "{pattern}");
    }

    fn compare_info(&mut self, pattern: &str) {
        let mut counts = BTreeMap::<String, u64>::new();
        for sequence in self.matching(&[pattern.to_owned()]) {
            *counts.entry(self.model[&sequence].0.clone()).or_default() += 1;
        }
        let first = self.model.keys().next().map_or(u64::MAX, |&first| first);
        let deleted: Vec<u64> = (first..=self.last).filter(|at| !self.model.contains_key(at)).collect();
        let info = self.api("STREAM.INFO.S", json!({ "subjects_filter": pattern, "deleted_details": true }));
        assert_eq!(info["state"]["subjects"], json!((!counts.is_empty()).then_some(counts)), "{pattern}");
        assert_eq!(info["state"]["deleted"], json!((!deleted.is_empty()).then_some(deleted)));
    }

    fn compare_multi_get(&mut self, patterns: &[String], up_to: u64) {
        let mut all = self.matching(patterns);
        all.retain(|&sequence| sequence <= up_to);
        let expected = Some(self.lasts(&all)).filter(|lasts| lasts.len() <= LASTS_MAX).unwrap_or_default();
        let found = self.get_batch(json!({ "multi_last": patterns, "up_to_seq": up_to }));
        assert_eq!(found, expected, "{patterns:?}");
    }

    /// Messages come and go while the consumer counts, if it starts at a sequence.
    fn compare_consumer(&mut self, patterns: &[String], from: u64) {
        let start = self.world.dice.pick(&[None, Some(1), Some(from)]);
        let mut config = match start {
            None => json!({ "deliver_policy": "last_per_subject" }),
            Some(start) => json!({ "deliver_policy": "by_start_sequence", "opt_start_seq": start }),
        };
        config["filter_subjects"] = json!(patterns);
        config["ack_policy"] = "none".into();
        let inbox = self.world.call("CONSUMER.CREATE.S.C", consumer_config("S", config));
        let mut last_put = None;
        // A checkpoint may then save an unfinished count.
        let crashes = self.world.dice.one_in(4);
        self.world.jump(u64::from(crashes) * 31 * SECOND);
        for _ in 0..start.map_or(0, |_| 12) {
            let steps = self.world.dice.below(6);
            self.world.steps(steps);
            last_put = Some(self.put());
        }
        self.world.check();
        if let Some(put) = last_put {
            self.wait(&put, |_| true);
        }
        assert_eq!(self.wait(&inbox, |_| true)[0].json()["error"], Value::Null);
        if crashes {
            self.world.crash();
        }
        let mut expected = self.matching(patterns);
        match start {
            None => expected = self.lasts(&expected),
            Some(start) => expected.retain(|&sequence| sequence >= start),
        }
        assert_eq!(self.api("CONSUMER.INFO.S.C", json!({}))["num_pending"], expected.len(), "{patterns:?}");
        let pull = json!({ "batch": expected.len() + 1, "no_wait": true });
        let pulled: Vec<u64> = self.batch("CONSUMER.MSG.NEXT.S.C", pull).iter().map(Sent::sequence).collect();
        assert_eq!(pulled, expected, "{patterns:?}");
        assert_eq!(self.api("CONSUMER.DELETE.S.C", json!({}))["success"], true);
    }

    fn query(&mut self, patterns: &[String]) {
        let id = self.world.shards[0].find("A", "S").expect("the stream exists");
        *self.queries.entry(sim::has_sorted_subjects(&self.world.shards[0], id)).or_default() += 1;
        let from = 1 + self.world.dice.below(self.last as usize) as u64;
        match self.world.dice.below(4) {
            0 => self.compare_gets(&patterns[0], from),
            1 => self.compare_info(&patterns[0]),
            2 => self.compare_multi_get(patterns, from),
            _ => self.compare_consumer(patterns, from),
        }
    }
}

fn run(seed: u64) -> BTreeMap<Option<bool>, usize> {
    let mut run = Run::new(seed);
    // These return after changes, and find what earlier searches have remembered.
    let recurring = ["S.a.>", "S.*.a-.*"].map(|pattern| vec![pattern.to_owned()]);
    for _ in 0..30 {
        if run.model.len() < 800 {
            run.put_many(800);
        }
        run.change();
        let patterns = run.patterns();
        run.query(&patterns);
        let patterns = run.world.dice.pick(&recurring);
        run.query(&patterns);
        run.world.check();
    }
    run.queries
}

#[test]
fn filters_find_what_a_scan_finds_before_while_and_after_subjects_are_sorted() {
    let mut queries = BTreeMap::<Option<bool>, usize>::new();
    for seed in seeds::range(10) {
        let counts =
            std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| panic!("RINGBOLT_SEED={seed}"));
        for (state, count) in counts {
            *queries.entry(state).or_default() += count;
        }
    }
    println!("{queries:?}");
    assert!(queries.values().sum::<usize>() < 600 || queries.len() == 3, "{queries:?}");
}

#[test]
fn a_filter_with_a_token_after_its_full_wildcard_matches_nothing() {
    let mut world = World::with(json!({}));
    for subject in ["S.1.name", "S.1.mail", "S.2.mail"] {
        world.publish(subject, "", "value");
    }
    for filter in ["S.>.mail", ">.mail", "S.*.>.>", "S.>."] {
        assert_eq!(world.must("STREAM.PURGE.S", json!({ "filter": filter }))["purged"], 0, "{filter}");
        let info = world.must("STREAM.INFO.S", json!({ "subjects_filter": filter }));
        assert_eq!((&info["state"]["subjects"], &info["state"]["messages"]), (&Value::Null, &json!(3)));
        for selector in ["last_by_subj", "next_by_subj"] {
            assert!(world.api("STREAM.MSG.GET.S", json!({ selector: filter }))["message"].is_null());
        }
    }
}
