//! Concurrent random clients, and the check of all their streams after a recovery.

use super::client::{NO_LEADER, error_code, is_success, status};
use super::history::{History, Read, Write};
use super::world::Cluster;
use crate::client::stream_config;
use crate::jobs::{self, DEAD_LETTERS, JOBS};
use crate::world::{MILLISECOND, SECOND, Sent};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// A log that is purged, its mirror, a KV bucket, and a work queue or interest stream.
const LOG: &str = "L";
const MIRROR: &str = "M";
const BUCKET: &str = "K";
const QUEUE: &str = "Q";
/// One stream is created during the faults, one is deleted, and one is both, repeatedly.
const NEW: &str = "N";
const OLD: &str = "O";
const CHURNED: &str = "X";
pub const ALL_STREAMS: &[&str] = &[LOG, MIRROR, BUCKET, QUEUE, NEW, OLD, CHURNED, JOBS, DEAD_LETTERS];
pub const WITHOUT_JOBS: &[&str] = &[LOG, MIRROR, BUCKET, QUEUE, NEW, OLD, CHURNED];
/// A run with few streams is cheaper, and more of its requests race with each other.
pub const SUBSETS: [&[&str]; 7] =
    [&[LOG], &[LOG, MIRROR], &[BUCKET], &[QUEUE], &[NEW, OLD], &[CHURNED], &[JOBS, DEAD_LETTERS]];

/// With so little memory for each shard, a burst of large messages pauses its publisher. Two streams fit.
pub const TIGHT_MEMORY_BYTES: usize = 128 << 10;
const ACK_WAIT: u64 = 500 * MILLISECOND;
const WRONG_SEQUENCE: u64 = 10071;
const NOT_FOUND: u64 = 10059;

fn is_tight(cluster: &Cluster, node: usize) -> bool {
    cluster.nodes[node].settings.memory_bytes_max == TIGHT_MEMORY_BYTES
}

#[derive(Clone, Debug)]
enum Pending {
    Publish(String),
    Get { subject: String, floor: u64 },
    Pull { number: u64 },
    Ack(u64),
    Purge(u64),
    Create,
    Delete,
}

#[derive(Default)]
pub struct Workload {
    names: &'static [&'static str],
    configs: BTreeMap<&'static str, Value>,
    histories: BTreeMap<&'static str, History>,
    /// By inbox.
    pending: BTreeMap<String, (&'static str, Pending)>,
    deliveries: Vec<Sent>,
    replica_counts: Vec<usize>,
    /// Streams whose creation or deletion was confirmed.
    created: BTreeSet<&'static str>,
    deleted: BTreeSet<&'static str>,
    /// Answers that were checked.
    pub answers: u64,
    pub dead_letters: u64,
}

impl Workload {
    /// Updates choose among `replica_counts`.
    pub fn new(cluster: &mut Cluster, names: &'static [&str], replica_counts: Vec<usize>) -> Workload {
        let mut workload = Workload { names, replica_counts, ..Workload::default() };
        for &name in names {
            let dice = &mut cluster.env.dice;
            let mut config = match name {
                MIRROR => json!({ "mirror": { "name": LOG } }),
                BUCKET => json!({ "max_msgs_per_subject": 1000 }),
                QUEUE => json!({ "retention": dice.pick(&["workqueue", "interest"]) }),
                JOBS => jobs::queue_config(),
                _ => json!({}),
            };
            if name != MIRROR {
                config["duplicate_window"] = (86_400 * SECOND).into();
            }
            config["num_replicas"] = dice.pick(&workload.replica_counts).into();
            // A memory stream with one replica does not survive a restart.
            if dice.one_in(4) && !workload.replica_counts.contains(&1) {
                config["storage"] = "memory".into();
            }
            let config = if name == DEAD_LETTERS {
                jobs::dead_letters_config(config)
            } else {
                stream_config(name, config)
            };
            if ![NEW, CHURNED].contains(&name) {
                cluster.create_exactly(name, config.clone());
            }
            workload.configs.insert(name, config);
        }
        workload.created.extend([LOG, MIRROR, BUCKET, QUEUE, JOBS, DEAD_LETTERS]);
        if names.contains(&JOBS) {
            cluster.consume(JOBS, jobs::worker_config());
        }
        if names.contains(&QUEUE) {
            cluster.consume(QUEUE, json!({ "ack_wait": ACK_WAIT }));
        }
        workload
    }

    fn history(&mut self, name: &'static str) -> &mut History {
        self.histories.entry(name).or_default()
    }

    /// The streams that exist throughout the run and take publishes.
    pub fn written_streams(&self) -> Vec<&'static str> {
        self.names.iter().copied().filter(|name| [LOG, BUCKET, QUEUE, JOBS].contains(name)).collect()
    }

    /// The highest sequence that a client has seen.
    pub fn floor(&mut self, name: &'static str) -> u64 {
        self.history(name).floor()
    }

    fn publish(&mut self, cluster: &mut Cluster, node: usize, name: &'static str) -> String {
        let large_share = if is_tight(cluster, node) { 2 } else { 30 };
        let dice = &mut cluster.env.dice;
        let padding = if dice.one_in(large_share) { dice.below(9000) } else { dice.below(60) };
        self.publish_padded(cluster, node, name, padding)
    }

    /// Bucket writes have no id, so a request that the cluster sends twice is stored twice.
    pub fn publish_padded(
        &mut self,
        cluster: &mut Cluster,
        node: usize,
        name: &'static str,
        bytes: usize,
    ) -> String {
        let (history, dice) = (self.history(name), &mut cluster.env.dice);
        let (count, floor) = (history.writes.len(), history.floor());
        let back = if name != BUCKET && dice.one_in(4) { dice.below(count.min(8) + 1) } else { 0 };
        let (payload, subject) = (format!("{name}#{}", count - back), format!("{name}.{}", dice.below(2)));
        let expected = (name == BUCKET && dice.one_in(2)).then(|| history.last_of(&subject, floor));
        let new = Write { subject, expected, floor, attempts: 0 };
        let write = history.writes.entry(payload.clone()).or_insert(new);
        write.attempts += 1;
        let lines = match expected {
            Some(last) => format!("Nats-Expected-Last-Subject-Sequence: {last}"),
            None if name == BUCKET => String::new(),
            None => format!("Nats-Msg-Id: {payload}"),
        };
        let padding = " ".repeat(bytes);
        let inbox = cluster.send(node, &write.subject, &lines, &format!("{payload}{padding}"));
        self.pending.insert(inbox.clone(), (name, Pending::Publish(payload)));
        inbox
    }

    /// Sends one request to any node, even a paused one.
    pub fn act(&mut self, cluster: &mut Cluster) {
        let dice = &mut cluster.env.dice;
        let node = dice.below(cluster.nodes.len());
        let name = dice.pick(self.names);
        let (pending, inbox) = match (name, dice.below(100)) {
            (_, 92..) | (NEW | CHURNED, 0..20) => return self.administer(cluster, node, name),
            (MIRROR | OLD | CHURNED, _) => return drop(cluster.send(node, &format!("{name}.a"), "", "old")),
            // The jobs are never acknowledged.
            (DEAD_LETTERS, _) => {
                let body = json!({ "batch": 1 + dice.below(3), "expires": 300 * MILLISECOND });
                return drop(cluster.call(node, &format!("CONSUMER.MSG.NEXT.{JOBS}.C"), body));
            }
            (BUCKET, 0..45) => {
                let (subject, floor) = (format!("{BUCKET}.{}", dice.below(2)), self.history(BUCKET).floor());
                let words = format!("{}.{BUCKET}", dice.pick(&["DIRECT.GET", "STREAM.MSG.GET"]));
                let inbox = cluster.call(node, &words, json!({ "last_by_subj": subject }));
                (Pending::Get { subject, floor }, inbox)
            }
            (QUEUE, 0..25) => {
                let body = json!({ "batch": 1 + dice.below(3), "expires": 300 * MILLISECOND });
                let inbox = cluster.call(node, &format!("CONSUMER.MSG.NEXT.{QUEUE}.C"), body);
                (Pending::Pull { number: cluster.requests }, inbox)
            }
            (QUEUE, 25..55) if !self.deliveries.is_empty() => {
                let delivery = self.deliveries.swap_remove(dice.below(self.deliveries.len()));
                if dice.one_in(5) {
                    return drop(cluster.send(node, &delivery.reply, "", "-NAK"));
                }
                self.history(QUEUE).acks_sent.insert(delivery.sequence());
                (Pending::Ack(delivery.sequence()), cluster.send(node, &delivery.reply, "", ""))
            }
            (LOG, 0..4) if self.history(LOG).floor() > 4 => {
                let history = self.history(LOG);
                let below = history.floor() / 2;
                history.purge_sent = below;
                let inbox = cluster.call(node, &format!("STREAM.PURGE.{LOG}"), json!({ "seq": below }));
                (Pending::Purge(below), inbox)
            }
            (_, 80..) if is_tight(cluster, node) => {
                for _ in 0..12 {
                    self.publish(cluster, node, name);
                }
                return;
            }
            _ => return drop(self.publish(cluster, node, name)),
        };
        self.pending.insert(inbox, (name, pending));
    }

    fn administer(&mut self, cluster: &mut Cluster, node: usize, name: &'static str) {
        let dice = &mut cluster.env.dice;
        let verb = match (name, dice.below(12)) {
            (NEW | CHURNED, 0..4) => "CREATE",
            (OLD | CHURNED, 4..7) => "DELETE",
            (_, 0..8) => "UPDATE",
            (_, 8) => "PEER.REMOVE",
            (_, 9 | 10) => "LEADER.STEPDOWN",
            _ => {
                let words = dice.pick(&["$CLUSTER.STEPDOWN", "$CLUSTER.BALANCE", "STREAM.LIST"]);
                return drop(cluster.call(node, words, json!({})));
            }
        };
        let mut body = self.configs[name].clone();
        match verb {
            "CREATE" => {}
            "UPDATE" => body["num_replicas"] = dice.pick(&self.replica_counts).into(),
            "PEER.REMOVE" => body = json!({ "peer": format!("n{}", dice.below(cluster.nodes.len())) }),
            _ => body = json!({}),
        }
        let inbox = cluster.call(node, &format!("STREAM.{verb}.{name}"), body);
        match (verb, name) {
            ("CREATE", NEW) => self.pending.insert(inbox, (name, Pending::Create)),
            ("DELETE", OLD) => self.pending.insert(inbox, (name, Pending::Delete)),
            _ => None,
        };
    }

    /// Records the answers that have arrived.
    pub fn collect(&mut self, cluster: &mut Cluster) {
        for (inbox, answers) in std::mem::take(&mut cluster.env.inboxes) {
            let Some((name, pending)) = self.pending.get(&inbox).cloned() else { continue };
            for sent in answers {
                self.record(name, pending.clone(), sent, cluster.requests);
            }
        }
    }

    fn record(&mut self, name: &'static str, pending: Pending, sent: Sent, requests: u64) {
        let (answer, history) = (sent.json(), self.history(name));
        let code = error_code(&answer);
        match pending {
            Pending::Publish(payload) if is_success(&answer) => {
                history.see(answer["seq"].as_u64().expect("an ack has a sequence"), &payload);
            }
            Pending::Publish(payload) if matches!(code, Some(NO_LEADER | WRONG_SEQUENCE)) => {
                let write = history.writes.get_mut(&payload).expect("it was sent");
                write.attempts -= 1;
                let description = answer["error"]["description"].as_str().unwrap_or_default();
                let Some(last) = description.strip_prefix("wrong last sequence: ") else { return };
                let sequence = last.parse().expect("a sequence");
                assert_ne!(write.expected, Some(sequence));
                history.reads.push(Read { subject: write.subject.clone(), floor: write.floor, sequence });
            }
            Pending::Get { subject, floor } => {
                let direct = sent.header("Nats-Sequence").and_then(|text| text.parse().ok());
                direct.into_iter().for_each(|sequence| history.see(sequence, &sent.payload));
                let absent = (status(&sent) == Some(404) || answer["error"]["code"] == 404).then_some(0);
                let Some(sequence) = direct.or(answer["message"]["seq"].as_u64()).or(absent) else { return };
                history.reads.push(Read { subject, floor, sequence });
            }
            Pending::Pull { number } if !sent.reply.is_empty() => {
                history.see_delivery(sent.sequence(), &sent.payload, number);
                self.deliveries.push(sent);
            }
            Pending::Ack(sequence) if sent.headers.is_empty() && sent.payload.is_empty() => {
                history.acks_confirmed.entry(sequence).or_insert(requests);
            }
            Pending::Purge(below) if is_success(&answer) => {
                history.purge_confirmed = history.purge_confirmed.max(below);
            }
            Pending::Create if is_success(&answer) => drop(self.created.insert(name)),
            Pending::Delete if is_success(&answer) => drop(self.deleted.insert(name)),
            _ => return,
        }
        self.answers += 1;
    }

    /// Waits until a stream has its configured replicas, or is gone from all nodes. Returns which.
    fn await_replicas(cluster: &mut Cluster, name: &str) -> bool {
        let mut count = 0;
        cluster.wait_for(&format!("full replication of {name}"), |cluster| {
            let node = cluster.any_node();
            let info = cluster.api(node, &format!("STREAM.INFO.{name}"), json!({}));
            let listed = cluster.nodes.iter().filter(|node| node.locate(name).is_some()).count();
            count = info["config"]["num_replicas"].as_u64().unwrap_or(0) as usize;
            match count {
                0 => error_code(&info) == Some(NOT_FOUND) && listed == 0,
                _ if listed < cluster.nodes.len() || cluster.holders(name).len() != count => false,
                _ => count == 1 || cluster.is_replicated(name, count),
            }
        });
        if count > 1 {
            cluster.converge(name, count);
        }
        count > 0
    }

    /// Checks a healed cluster: streams are fully replicated, take writes, and match their histories.
    pub fn verify(&mut self, cluster: &mut Cluster) {
        for &name in self.names {
            self.collect(cluster);
            if !Workload::await_replicas(cluster, name) {
                assert!(!self.created.contains(name), "lost: the stream {name}");
                continue;
            }
            assert!(!self.deleted.contains(name), "the deleted stream {name} has come back");
            if [LOG, BUCKET, QUEUE, NEW].contains(&name) {
                let (node, floor) = (cluster.any_node(), self.history(name).floor());
                cluster.wait_for(&format!("a write to {name}"), |cluster| {
                    let inbox = self.publish(cluster, node, name);
                    cluster.run_until(SECOND, |cluster| cluster.env.inboxes.contains_key(&inbox));
                    self.collect(cluster);
                    self.history(name).floor() > floor
                });
                self.history(name).check(&cluster.messages(node, name));
            }
        }
        for &name in self.names {
            match name {
                MIRROR => self.verify_mirror(cluster),
                QUEUE => self.drain_queue(cluster),
                CHURNED => self.recreate(cluster),
                JOBS => self.verify_dead_letters(cluster),
                _ => {}
            }
        }
    }

    fn recreate(&self, cluster: &mut Cluster) {
        // Earlier requests for this name may still be waiting for a leader.
        cluster.pass(2 * SECOND);
        let node = cluster.any_node();
        cluster.wait_for("a name to be reusable", |cluster| {
            let deletion = cluster.api(node, &format!("STREAM.DELETE.{CHURNED}"), json!({}));
            let config = self.configs[CHURNED].clone();
            (is_success(&deletion) || error_code(&deletion) == Some(NOT_FOUND))
                && is_success(&cluster.api(node, &format!("STREAM.CREATE.{CHURNED}"), config))
        });
        assert_eq!(cluster.messages(node, CHURNED).len(), 0, "a recreated stream has old data");
    }

    fn verify_mirror(&mut self, cluster: &mut Cluster) {
        let (node, history) = (cluster.any_node(), self.history(LOG));
        cluster.wait_for("the mirror to have every message", |cluster| {
            let copies = cluster.messages(node, MIRROR);
            copies.iter().for_each(|(&sequence, payload)| history.see(sequence, payload));
            history.seen.range(history.purge_sent..).all(|(sequence, _)| copies.contains_key(sequence))
        });
    }

    /// Every accepted job fails, and so must move from its queue to the dead-letter stream.
    fn verify_dead_letters(&mut self, cluster: &mut Cluster) {
        let node = cluster.any_node();
        cluster.wait_for("the failed jobs to leave their queue", |cluster| {
            cluster.pull(node, JOBS, 1000);
            self.collect(cluster);
            cluster.messages(node, JOBS).is_empty()
        });
        let letters = cluster.messages(node, DEAD_LETTERS);
        let stored: BTreeSet<&str> = letters.values().map(|payload| payload.trim_end()).collect();
        for job in self.history(JOBS).seen.values() {
            assert!(stored.contains(job.trim_end()), "lost: {job} is in neither stream");
        }
        self.dead_letters += stored.len() as u64;
    }

    /// The queue empties only if its consumer skipped nothing.
    fn drain_queue(&mut self, cluster: &mut Cluster) {
        let node = cluster.any_node();
        cluster.wait_for("the queue to drain", |cluster| {
            for delivery in cluster.pull(node, QUEUE, 1000) {
                let (sequence, history) = (delivery.sequence(), self.history(QUEUE));
                history.see_delivery(sequence, &delivery.payload, u64::MAX);
                history.acks_sent.insert(sequence);
                let inbox = cluster.send(node, &delivery.reply, "", "");
                self.pending.insert(inbox, (QUEUE, Pending::Ack(sequence)));
            }
            cluster.pass(ACK_WAIT / 5);
            self.collect(cluster);
            cluster.messages(node, QUEUE).is_empty()
        });
        self.history(QUEUE).check(&BTreeMap::new());
    }
}
