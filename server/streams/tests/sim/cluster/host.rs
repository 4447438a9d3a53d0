//! The host that a shard sees during one event.

use super::network::{Channel, Event, Network, Request, jitter};
use crate::world::{SECOND, Sent};
use ringbolt_streams::sim::Dice;
use ringbolt_streams::{
    AccountLimits, Address, Asker, Content, FRAME_BYTES_MAX, Host, Incident, Lane, NodeId, Operation,
    Outgoing, Reach, StreamId,
};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;
use twox_hash::XxHash3_64;

/// Everything outside the nodes.
pub struct Environment {
    pub now: u64,
    pub dice: Dice,
    pub network: Network,
    pub inboxes: BTreeMap<String, Vec<Sent>>,
    pub warnings: Vec<String>,
    /// The log lines that are not warnings.
    pub notices: Vec<String>,
    pub trace_level: u64,
    /// A hash of all frames and messages, with their times.
    pub digest: u64,
}

impl Environment {
    pub fn trace(&self, level: u64, node: usize, words: Arguments<'_>) {
        if level <= self.trace_level {
            println!("{:10.6} n{node} {words}", self.now as f64 / SECOND as f64);
        }
    }

    fn record(&mut self, bytes: &[u8]) {
        self.digest = self.digest.rotate_left(7) ^ self.now ^ XxHash3_64::oneshot(bytes);
    }
}

/// The patterns that each shard of a node was told to listen to.
pub type Listeners = BTreeSet<(u16, String, StreamId)>;

pub struct ShardHost<'a> {
    pub env: &'a mut Environment,
    pub listeners: &'a mut Listeners,
    pub node: usize,
    pub id: NodeId,
    pub shard: u16,
    pub disk_latency: u64,
}

pub fn asker_on(node: usize) -> Asker {
    Asker { slot: node as u32 + 1, ..Asker::default() }
}

impl Host for ShardHost<'_> {
    fn send(&mut self, to: Address<'_>, message: Outgoing<'_>) {
        if to.subject.starts_with("inbox.") {
            assert_eq!(to.asker, Some(asker_on(self.node)), "an answer must leave on the asker's node");
        }
        let (headers, payload) = message.whole.split_at(message.header_bytes);
        let [reply, headers, payload] =
            [message.reply, headers, payload].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        self.env.record(message.whole);
        self.env.trace(2, self.node, format_args!("-> {} {reply} {headers:?} {payload:.200}", to.subject));
        let sent = Sent { subject: message.shown.to_owned(), reply, headers, payload };
        self.env.inboxes.entry(to.subject.to_owned()).or_default().push(sent);
    }

    fn send_typed(&mut self, to: Address<'_>, message: Outgoing<'_>, content: Content<'_>) {
        match content {
            Content::DeadLetter => {
                let (headers, payload) = message.whole.split_at(message.header_bytes);
                let [reply, headers, payload] = [message.reply, headers, payload]
                    .map(|bytes| String::from_utf8_lossy(bytes).into_owned());
                let letter = Request { subject: to.subject.to_owned(), reply, headers, payload };
                self.env.network.push(self.node, Channel::Server, self.env.now, Event::DeadLetter(letter));
            }
            Content::PubAck { .. } if to.subject.starts_with("$JS.ACK.") => {
                let stored = Event::DeadLetterStored(to.subject.to_owned());
                return self.env.network.push(self.node, Channel::Server, self.env.now, stored);
            }
            _ => {}
        }
        self.send(to, message);
    }

    fn confirms_dead_letters(&self) -> bool {
        true
    }

    fn pauses_publishers(&self) -> bool {
        true
    }

    fn reach(&mut self, to: Address<'_>) -> Reach {
        if to.subject.starts_with("$JS.EVENT.") { Reach::Nobody } else { Reach::Ready }
    }

    fn steps(&mut self) -> usize {
        1
    }

    fn listen(&mut self, _: &str, pattern: &str, stream: StreamId, listens: bool) {
        let key = (self.shard, pattern.to_owned(), stream);
        let is_change = if listens { self.listeners.insert(key) } else { self.listeners.remove(&key) };
        assert!(is_change, "listen({pattern}, {listens}) was repeated on n{}", self.node);
    }

    fn tell(&mut self, shard: u16, note: &[u8]) {
        let channel = Channel::Notes { from: self.shard, to: shard };
        self.env.network.push(self.node, channel, self.env.now, Event::Note(note.to_vec()));
    }

    fn disk(&mut self, operation: Operation) {
        let channel = Channel::Disk { shard: self.shard, tag: operation.tag };
        assert!(!self.env.network.queues.contains_key(&(self.node, channel)), "{channel:?} is in flight");
        let at = self.env.now + jitter(self.disk_latency, &mut self.env.dice);
        self.env.network.push(self.node, channel, at, Event::Disk(operation));
    }

    fn slow_down(&mut self, _: Asker, _: usize) {
        unreachable!("this host pauses clients by itself");
    }

    fn allowance(&mut self, _: &str) -> Option<AccountLimits> {
        Some(AccountLimits::NONE)
    }

    fn report(&mut self, incident: Incident, words: Arguments<'_>) {
        self.log(true, format_args!("{incident:?}: {words}"));
    }

    fn send_to_node(&mut self, node: NodeId, lane: Lane, frame: Vec<u8>) {
        assert!(frame.len() <= FRAME_BYTES_MAX, "a frame has {} bytes", frame.len());
        assert_ne!(node, self.id, "a node has no link to itself");
        self.env.record(&frame);
        let Environment { network, dice, now, .. } = self.env;
        network.frames_sent += 1;
        network.captured.iter_mut().for_each(|frames| frames.push(frame.clone()));
        let Some(&to) = network.addresses.get(&node) else { return };
        if network.drops((self.node, to), frame.len()) || dice.below(100) < network.loss_percent {
            return;
        }
        if network.cut_shard == Some((self.node, self.shard)) || network.is_chosen_loss(&frame) {
            return;
        }
        let channel = Channel::Frames { node: self.node, shard: self.shard, lane };
        let at = network.arrival((to, channel), frame.len(), *now, dice);
        network.push(to, channel, at, Event::Frame(self.id, frame));
    }

    fn is_congested(&mut self, node: NodeId) -> bool {
        let network = &self.env.network;
        network.addresses.get(&node).is_some_and(|&to| network.is_congested((self.node, self.shard), to))
    }

    fn log(&mut self, is_warning: bool, words: Arguments<'_>) {
        self.env.trace(1, self.node, format_args!("{} {words}", if is_warning { "WARN" } else { "log" }));
        let lines = if is_warning { &mut self.env.warnings } else { &mut self.env.notices };
        lines.push(words.to_string());
    }
}
