//! Client requests to a chosen node, and waits for the cluster to converge.

use super::invariants::{META, assert_same_state};
use super::network::{Channel, Event, Request};
use super::world::{ACCOUNT, Cluster};
use crate::client::{consumer_config, stream_config};
use crate::world::{SECOND, Sent};
use ringbolt_streams::{ClusterGauges, sim};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub const TIMEOUT: u64 = 5 * SECOND;
pub const NO_LEADER: u64 = 10008;

/// Payloads by sequence.
pub type Messages = BTreeMap<u64, String>;

pub fn error_code(answer: &Value) -> Option<u64> {
    answer["error"]["err_code"].as_u64()
}

pub fn is_success(answer: &Value) -> bool {
    answer.is_object() && answer["error"].is_null()
}

pub fn status(sent: &Sent) -> Option<u16> {
    sent.headers.strip_prefix("NATS/1.0 ")?.get(..3)?.parse().ok()
}

pub fn node_named(name: &Value) -> Option<usize> {
    name.as_str()?.strip_prefix('n')?.parse().ok()
}

impl Cluster {
    pub fn formed(seed: u64, nodes: usize) -> Cluster {
        let mut cluster = Cluster::new(seed, nodes);
        cluster.form();
        cluster
    }

    /// A cluster in which every node has a replica of the stream `S`.
    pub fn with_stream(seed: u64, nodes: usize, mut config: Value) -> Cluster {
        let mut cluster = Cluster::formed(seed, nodes);
        config["num_replicas"] = nodes.into();
        cluster.create("S", config);
        cluster
    }

    /// Ends all faults, and waits until every node is a member.
    #[track_caller]
    pub fn form(&mut self) {
        self.heal();
        let count = self.nodes.len();
        self.wait_for("the cluster to form", |cluster| {
            cluster.gauge(|gauges| gauges.metadata_current) == count as u64
                && cluster.nodes.iter().all(|node| node.shards[0].available_nodes() == count)
                && cluster.is_replicated(META, count.min(5))
        });
    }

    pub fn gauge(&self, of: fn(ClusterGauges) -> u64) -> u64 {
        self.nodes.iter().flat_map(|node| &node.shards).map(|streams| of(streams.cluster_gauges())).sum()
    }

    pub fn any_node(&mut self) -> usize {
        let running = self.running();
        self.env.dice.pick(&running)
    }

    /// Sends a message with the header `lines`, and returns its inbox.
    pub fn send(&mut self, node: usize, subject: &str, lines: &str, payload: &str) -> String {
        self.requests += 1;
        let reply = format!("inbox.{}", self.requests);
        let headers = if lines.is_empty() { String::new() } else { format!("NATS/1.0\r\n{lines}\r\n\r\n") };
        let request =
            Request { subject: subject.into(), reply: reply.clone(), headers, payload: payload.into() };
        if self.is_up(node) {
            self.env.network.push(node, Channel::Client, self.env.now, Event::Request(request));
        }
        reply
    }

    /// Sends a request to the JetStream API, or to `words` itself if that starts with `$`.
    pub fn call(&mut self, node: usize, words: &str, body: Value) -> String {
        let prefix = if words.starts_with('$') { "" } else { "$JS.API." };
        self.send(node, &format!("{prefix}{words}"), "", &body.to_string())
    }

    pub fn take(&mut self, inbox: &str) -> Vec<Sent> {
        self.env.inboxes.remove(inbox).unwrap_or_default()
    }

    pub fn answer(&mut self, inbox: &str) -> Option<Sent> {
        self.run_until(TIMEOUT, |cluster| cluster.env.inboxes.contains_key(inbox));
        self.take(inbox).into_iter().next()
    }

    /// Null after a timeout.
    pub fn json_answer(&mut self, inbox: &str) -> Value {
        self.answer(inbox).map(|sent| sent.json()).unwrap_or_default()
    }

    pub fn api(&mut self, node: usize, words: &str, body: Value) -> Value {
        let inbox = self.call(node, words, body);
        self.json_answer(&inbox)
    }

    #[track_caller]
    pub fn must(&mut self, node: usize, words: &str, body: Value) -> Value {
        let answer = self.api(node, words, body);
        assert!(is_success(&answer), "{words} on n{node}: {answer}\n{}", self.summary());
        answer
    }

    /// Repeats a request until it succeeds.
    #[track_caller]
    pub fn retry(&mut self, node: usize, words: &str, body: Value) -> Value {
        let mut answer = Value::Null;
        self.wait_for(words, |cluster| {
            answer = cluster.api(node, words, body.clone());
            is_success(&answer)
        });
        answer
    }

    /// Creates a stream and waits until the running nodes list it.
    #[track_caller]
    pub fn create(&mut self, name: &str, config: Value) {
        self.create_exactly(name, stream_config(name, config));
    }

    /// Adds nothing to the configuration.
    #[track_caller]
    pub fn create_exactly(&mut self, name: &str, config: Value) {
        let node = self.any_node();
        self.must(node, &format!("STREAM.CREATE.{name}"), config);
        self.wait_for("the stream to be listed", |cluster| {
            let mut shards = cluster.running().into_iter().flat_map(|node| &cluster.nodes[node].shards);
            shards.all(|streams| streams.find(ACCOUNT, name).is_some())
        });
    }

    /// Creates the consumer `C`.
    #[track_caller]
    pub fn consume(&mut self, stream: &str, config: Value) {
        let node = self.any_node();
        self.must(node, &format!("CONSUMER.CREATE.{stream}.C"), consumer_config(stream, config));
    }

    pub fn publish(&mut self, node: usize, subject: &str, lines: &str, payload: &str) -> Value {
        let inbox = self.send(node, subject, lines, payload);
        self.json_answer(&inbox)
    }

    /// Publishes messages with ids, and repeats each until it is acknowledged.
    #[track_caller]
    pub fn fill(&mut self, node: usize, name: &str, count: u64) -> Messages {
        let mut left: Vec<u64> = (self.requests..self.requests + count).collect();
        let (mut stored, payload) = (Messages::new(), |id: u64| format!("message {id:032}"));
        self.wait_for("publishes to be acknowledged", |cluster| {
            let send = |id: u64| {
                let subject = format!("{name}.{}", id % 4);
                (id, cluster.send(node, &subject, &format!("Nats-Msg-Id: {id}"), &payload(id)))
            };
            let sent: Vec<(u64, String)> = left.drain(..).map(send).collect();
            let deadline = cluster.env.now + 3 * SECOND;
            for (id, inbox) in sent {
                cluster.run_until(deadline - cluster.env.now, |it| it.env.inboxes.contains_key(&inbox));
                let ack = cluster.take(&inbox).first().map(Sent::json).filter(is_success);
                match ack.and_then(|ack| ack["seq"].as_u64()) {
                    Some(sequence) => assert_eq!(stored.insert(sequence, payload(id)), None),
                    None => left.push(id),
                }
            }
            left.is_empty()
        });
        stored
    }

    /// Collects answers up to a status message, or until there are `count`.
    fn batch(&mut self, inbox: &str, count: usize) -> Vec<Sent> {
        let is_whole = |all: &Vec<Sent>| all.len() >= count || all.last().and_then(status).is_some();
        self.run_until(TIMEOUT, |cluster| cluster.env.inboxes.get(inbox).is_some_and(is_whole));
        self.take(inbox)
    }

    pub fn pull(&mut self, node: usize, stream: &str, batch: usize) -> Vec<Sent> {
        let body = json!({ "batch": batch, "no_wait": true });
        let inbox = self.call(node, &format!("CONSUMER.MSG.NEXT.{stream}.C"), body);
        self.batch(&inbox, batch).into_iter().filter(|sent| !sent.reply.is_empty()).collect()
    }

    /// Returns whether the acknowledgement was confirmed.
    pub fn acknowledge(&mut self, node: usize, delivery: &Sent) -> bool {
        let inbox = self.send(node, &delivery.reply, "", "");
        self.answer(&inbox).is_some_and(|sent| sent.headers.is_empty() && sent.payload.is_empty())
    }

    /// Acknowledges without asking for a confirmation.
    pub fn send_ack(&mut self, node: usize, delivery: &Sent) {
        let [reply, headers, payload] = Default::default();
        let request = Request { subject: delivery.reply.clone(), reply, headers, payload };
        self.env.network.push(node, Channel::Client, self.env.now, Event::Request(request));
    }

    /// Reads a whole stream with direct gets.
    #[track_caller]
    pub fn messages(&mut self, node: usize, name: &str) -> Messages {
        let mut answers = Vec::new();
        self.wait_for("a stream to be readable", |cluster| {
            let inbox =
                cluster.call(node, &format!("DIRECT.GET.{name}"), json!({ "seq": 1, "batch": 1 << 30 }));
            answers = cluster.batch(&inbox, usize::MAX);
            matches!(answers.last().and_then(status), Some(204 | 404))
        });
        let read = |sent: Sent| Some((sent.header("Nats-Sequence")?.parse().ok()?, sent.payload));
        answers.into_iter().filter_map(read).collect()
    }

    /// The running node that leads in the highest term.
    pub fn current_leader(&self, name: &str) -> Option<usize> {
        let views = self.running().into_iter().filter_map(|node| Some((self.nodes[node].view(name)?, node)));
        views.filter(|(view, _)| view.is_leader).max_by_key(|(view, _)| view.term).map(|(_, node)| node)
    }

    #[track_caller]
    pub fn leader(&mut self, name: &str) -> usize {
        self.wait_for("a leader", |cluster| cluster.current_leader(name).is_some());
        self.current_leader(name).expect("there is a leader")
    }

    /// The leader, followed by the other nodes.
    #[track_caller]
    pub fn roles<const NODES: usize>(&mut self, name: &str) -> [usize; NODES] {
        let leader = self.leader(name);
        std::array::from_fn(|offset| (leader + offset) % self.nodes.len())
    }

    #[track_caller]
    pub fn move_leader(&mut self, name: &str, to: usize) {
        self.wait_for("a leadership transfer", |cluster| {
            if cluster.current_leader(name) != Some(to) {
                let body = json!({ "placement": { "preferred": format!("n{to}") } });
                cluster.api(to, &format!("STREAM.LEADER.STEPDOWN.{name}"), body);
            }
            cluster.pass(SECOND / 10);
            cluster.current_leader(name) == Some(to)
        });
    }

    /// The nodes that store a stream.
    pub fn holders(&self, name: &str) -> Vec<usize> {
        let holds = |(streams, id)| sim::log_bounds(streams, id).is_some();
        self.all().filter(|&node| self.nodes[node].locate(name).is_some_and(holds)).collect()
    }

    /// The running nodes that the leader counts as voters.
    pub fn voters(&self, name: &str) -> Vec<usize> {
        let view = self.current_leader(name).and_then(|leader| self.nodes[leader].view(name));
        let ids = view.map(|view| view.voters).unwrap_or_default();
        self.running().into_iter().filter(|&node| ids.contains(&self.nodes[node].id)).collect()
    }

    /// Whether a group has exactly `count` voters, and all have applied the leader's whole log.
    pub fn is_replicated(&self, name: &str, count: usize) -> bool {
        let Some(leader) = self.current_leader(name).and_then(|node| self.nodes[node].view(name)) else {
            return false;
        };
        let views = self.voters(name).into_iter().filter_map(|node| self.nodes[node].view(name));
        let current =
            views.filter(|it| !it.is_partial && (it.term, it.applied) == (leader.term, leader.last));
        leader.voters.len() == count && current.count() == count
    }

    /// Waits for `count` current replicas, and compares them.
    #[track_caller]
    pub fn converge(&mut self, name: &str, count: usize) {
        self.wait_for(&format!("{count} replicas of {name}"), |cluster| cluster.is_replicated(name, count));
        let voters = self.voters(name);
        let first = self.nodes[voters[0]].describe(name);
        for node in voters.into_iter().map(|node| &self.nodes[node]) {
            assert_same_state(&first, &node.describe(name), format_args!("{name} on {}", node.id));
            node.locate(name).into_iter().for_each(|(streams, _)| sim::check(streams, &node.disk));
        }
    }

    /// Asserts that `count` replicas agree, and that the stream has exactly these messages.
    #[track_caller]
    pub fn assert_holds(&mut self, name: &str, count: usize, expected: &Messages) {
        if count > 1 {
            self.converge(name, count);
        }
        let node = self.any_node();
        assert_eq!(&self.messages(node, name), expected, "{name} read on n{node}");
    }
}
