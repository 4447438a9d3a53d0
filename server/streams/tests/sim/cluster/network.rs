//! The queues of all pending events, and the links between nodes.

use crate::world::MILLISECOND;
use ringbolt_streams::sim::{Dice, describe_frame};
use ringbolt_streams::{Lane, NodeId, Operation, Tag};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const CONGESTED_BYTES: usize = 4 << 20;
/// A slow link carries 0.5 MB per second.
const SLOW_NANOS_PER_BYTE: u64 = 2000;
/// A narrow link drops longer frames, like a path whose MTU is smaller than its ends assume.
pub const NARROW_BYTES_MAX: usize = 1400;

/// Events of one channel keep their order. Different channels interleave at random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Channel {
    Client,
    /// From one stream of a node to another.
    Server,
    Notes {
        from: u16,
        to: u16,
    },
    Frames {
        node: usize,
        shard: u16,
        lane: Lane,
    },
    Disk {
        shard: u16,
        tag: Tag,
    },
}

pub struct Request {
    pub subject: String,
    pub reply: String,
    pub headers: String,
    pub payload: String,
}

pub enum Event {
    Request(Request),
    DeadLetter(Request),
    /// With the dead letter's reply subject.
    DeadLetterStored(String),
    Note(Vec<u8>),
    Frame(NodeId, Vec<u8>),
    Disk(Operation),
}

#[derive(Default)]
pub struct Network {
    /// Events and their arrival times, by receiving node. No queue is empty.
    pub queues: BTreeMap<(usize, Channel), VecDeque<(u64, Event)>>,
    /// The nodes that run as cluster members.
    pub addresses: BTreeMap<NodeId, usize>,
    /// Links, as sender and receiver, that drop frames, hold them back, or report congestion.
    pub cut: BTreeSet<(usize, usize)>,
    pub held: BTreeSet<(usize, usize)>,
    pub congested: BTreeSet<(usize, usize)>,
    /// Links that are slow, and links that drop large frames.
    pub slow: BTreeSet<(usize, usize)>,
    pub narrow: BTreeSet<(usize, usize)>,
    /// The frames of this node's shard are dropped, while those of its other shards pass.
    pub cut_shard: Option<(usize, u16)>,
    /// Channels that hold their frames back, because they end on a stalled shard of the receiving node.
    pub stuck: BTreeSet<(usize, Channel)>,
    /// A frame takes up to this long, plus the time for its bytes.
    pub latency: u64,
    pub nanos_per_byte: u64,
    pub loss_percent: usize,
    /// If set, this many frames with messages between replicas pass, and the next one is lost.
    pub replica_frames_before_loss: Option<usize>,
    pub frames_sent: u64,
    /// If set, it collects the frames that are sent.
    pub captured: Option<Vec<Vec<u8>>>,
}

impl Network {
    pub fn new() -> Network {
        Network { latency: MILLISECOND, nanos_per_byte: 1, ..Network::default() }
    }

    pub fn push(&mut self, node: usize, channel: Channel, at: u64, event: Event) {
        self.queues.entry((node, channel)).or_default().push_back((at, event));
    }

    pub fn pop(&mut self, node: usize, channel: Channel) -> Event {
        let queue = self.queues.get_mut(&(node, channel)).expect("the channel has a queue");
        let (_, event) = queue.pop_front().expect("no queue is empty");
        if queue.is_empty() {
            self.queues.remove(&(node, channel));
        }
        event
    }

    pub fn arrival(&self, key: (usize, Channel), bytes: usize, now: u64, dice: &mut Dice) -> u64 {
        let previous = self.queues.get(&key).and_then(VecDeque::back).map_or(0, |(at, _)| *at);
        let is_slow = matches!(key, (to, Channel::Frames { node, .. }) if self.slow.contains(&(node, to)));
        let nanos_per_byte = if is_slow { SLOW_NANOS_PER_BYTE } else { self.nanos_per_byte };
        previous.max(now + jitter(self.latency, dice)) + bytes as u64 * nanos_per_byte
    }

    pub fn drops(&self, link: (usize, usize), bytes: usize) -> bool {
        self.cut.contains(&link) || bytes > NARROW_BYTES_MAX && self.narrow.contains(&link)
    }

    /// Counts a frame against `replica_frames_before_loss`, and returns whether it is the lost one.
    pub fn is_chosen_loss(&mut self, frame: &[u8]) -> bool {
        let Some(left) = self.replica_frames_before_loss else { return false };
        if !describe_frame(frame).contains(" Replica(") {
            return false;
        }
        self.replica_frames_before_loss = left.checked_sub(1);
        left == 0
    }

    /// Whether the links between two nodes have no fault in either direction.
    pub fn is_intact(&self, one: usize, other: usize) -> bool {
        let faults = [&self.cut, &self.held, &self.congested, &self.slow, &self.narrow];
        faults.iter().all(|links| !links.contains(&(one, other)) && !links.contains(&(other, one)))
    }

    pub fn is_congested(&self, (node, shard): (usize, u16), to: usize) -> bool {
        let queue = self.queues.get(&(to, Channel::Frames { node, shard, lane: Lane::Data }));
        let lengths = queue.into_iter().flatten().map(|(_, event)| match event {
            Event::Frame(_, frame) => frame.len(),
            _ => 0,
        });
        self.congested.contains(&(node, to)) || lengths.sum::<usize>() > CONGESTED_BYTES
    }

    pub fn has_route(&self, one: usize, other: usize) -> bool {
        !self.cut.contains(&(one, other)) && !self.cut.contains(&(other, one))
    }
}

/// A duration between a quarter of `most` and all of it.
pub fn jitter(most: u64, dice: &mut Dice) -> u64 {
    most - dice.below((most * 3 / 4) as usize + 1) as u64
}
