//! A shard's view of the other nodes, and the frames that it collects for them.
//!
//! A frame is a version byte and the cluster's id, followed by items. An item is a group id, a length and a
//! postcard value.

use super::catch_up_budget::CatchUpBudget;
use super::election_log::ElectionLog;
use super::forwarded_pulls::ForwardedPulls;
use super::host::Host;
use super::reply::Ingress;
use crate::base::features::Features;
use crate::base::frame;
use crate::base::members::GroupId;
use crate::base::node::{ClusterGauges, ClusterSettings, Lane, NodeId};
use crate::base::time::{MILLISECOND, SECOND};
use crate::base::wall_clock::Agreement;
use crate::config::metadata_records::Profile;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Arguments;

pub const VERSION: u8 = 1;
/// In place of a group id: the item is output for a client of the receiving node.
pub const OUTPUT: GroupId = 0;
/// A group id of 8 bytes and a length of 4 bytes.
pub const ITEM_HEAD_BYTES: usize = 12;
/// A frame is sent when it reaches this length, which bounds the receiver's work per event.
const FRAME_BYTES: usize = 64 << 10;
/// Ticks per election timeout.
pub const ELECTION_TICKS: usize = 6;
/// A node that is silent but still connected gets this long to continue, before election timeouts begin.
const PAUSE_NANOS: u64 = 1100 * MILLISECOND;
/// Input that cannot be decoded makes the node not ready for this long. If the input matters, its sender
/// repeats it, which extends the time.
const UNSUPPORTED_NANOS: u64 = 2 * SECOND;
/// The minimum interval between warnings about version differences.
const WARNING_NANOS: u64 = 10 * SECOND;

/// One node's entry in the [`View`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeView {
    pub profile: Profile,
    /// The node has a route to this one. A paused node keeps its routes, and a process that ends loses them.
    pub is_connected: bool,
    /// Heartbeats pass in both directions.
    pub is_reachable: bool,
    /// The boot id in the node's last heartbeat, or 0.
    pub boot: u64,
    /// Counts restarts and changes of reachability.
    pub changes: u64,
    /// The node is unreachable, and is either considered dead or no longer a member.
    pub is_down: bool,
    /// The node is unreachable and no longer a member: it was removed, or another store has its name.
    pub is_gone: bool,
    /// The node is reachable, and nothing is known that would keep a new replica from becoming current there.
    pub can_store: bool,
    /// The node has been reachable and healthy for long enough to get its leaderships back.
    pub is_stable: bool,
    /// The node reports a cut link or a stalled shard.
    pub is_cut_off: bool,
    /// The node is reachable and reports no lasting stall of a shard, so its replicas can be expected to
    /// answer.
    pub is_responsive: bool,
    /// The node's shards that do not respond.
    pub stalled_shards: Vec<u16>,
}

/// This node's view of the cluster. Shard 0 maintains it, and sends each change to all shards.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct View {
    /// The cluster's id. 0 until this node has joined a cluster.
    pub cluster: u64,
    /// The boot id: a random number drawn each time this node starts.
    pub boot: u64,
    /// Every shard has received the records that this node's copy of the metadata held at startup, and the
    /// node has had time to compare its clock.
    pub is_loaded: bool,
    /// This node is in contact with the metadata leader and has caught up with it.
    pub is_current: bool,
    pub leads_metadata: bool,
    /// The metadata lists this node as a member.
    pub is_member: bool,
    /// This node is unhealthy in a way that makes it a bad leader.
    pub avoids_leading: bool,
    /// The number of members that can take replicas.
    pub available_nodes: usize,
    /// The features that every node has.
    pub features: Features,
    /// `None` until this node has compared its clock with those of the other nodes.
    pub clock: Option<Agreement>,
    /// All known nodes, including this one.
    pub nodes: BTreeMap<NodeId, NodeView>,
}

impl View {
    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_reachable)
    }

    pub fn is_responsive(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_responsive)
    }

    pub fn is_connected(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_connected)
    }

    pub fn is_gone(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_gone)
    }

    pub fn can_store(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.can_store)
    }

    pub fn is_down(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.is_down)
    }

    pub fn is_stalled(&self, node: NodeId, shard: u16) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.stalled_shards.contains(&shard))
    }

    pub fn changes(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |node| node.changes)
    }

    /// Returns the node's name, or its id if the node is unknown.
    pub fn name(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.to_string(), |node| node.profile.name.clone())
    }
}

#[derive(Debug, Default)]
pub struct Network {
    /// False on a standalone server.
    pub is_enabled: bool,
    pub node: NodeId,
    pub settings: ClusterSettings,
    /// The host expects no other node, so this one may form a cluster by itself. Only shard 0 knows that.
    pub is_alone: bool,
    pub view: View,
    /// Another shard of this node has not run for seconds. The view may then be out of date, or lack nodes
    /// whose heartbeats that shard should receive.
    pub has_stalled_shard: bool,
    /// What turns each node's monotonic times into this node's, or into somewhat earlier ones.
    pub monotonic_offsets: BTreeMap<NodeId, i64>,
    pub gauges: ClusterGauges,
    /// The bytes in the Raft tails of this shard.
    pub tail_bytes: usize,
    /// The replicas of this shard that are behind their leaders.
    pub lagging: u64,
    /// Until this monotonic time the node reports that one of this shard's leaders could not commit.
    pub no_progress_until: u64,
    pub catch_ups: CatchUpBudget,
    pub election_log: ElectionLog,
    pub pulls: ForwardedPulls,
    /// The node is not ready until this monotonic time, because it has received input that it cannot decode.
    pub unsupported_until: Option<u64>,
    /// The monotonic time from which the next warning may be logged.
    warning_at: u64,
    /// The monotonic time at which this shard has learnt of each node's last restart.
    restarts: BTreeMap<NodeId, u64>,
    /// The unsent frame for each node and lane.
    frames: BTreeMap<(NodeId, Lane), Vec<u8>>,
}

impl Network {
    pub fn new(node: NodeId, settings: ClusterSettings) -> Network {
        Network { is_enabled: true, node, settings, ..Network::default() }
    }

    pub fn set_view(&mut self, view: View, now: u64) {
        self.restarts.retain(|node, _| view.nodes.contains_key(node));
        for (&node, new) in &view.nodes {
            if self.view.nodes.get(&node).is_some_and(|old| old.boot != 0 && old.boot != new.boot) {
                self.restarts.insert(node, now);
            }
        }
        self.view = view;
    }

    /// Whether the node of a waiting request has restarted since. Its connection has then closed without a
    /// notice, and another user's connection may have the same numbers.
    #[inline]
    pub fn has_restarted(&self, ingress: Ingress) -> bool {
        let Some(&restart) = self.restarts.get(&ingress.node) else { return false };
        ingress.arrival().is_some_and(|arrival| arrival < restart)
    }

    /// False while a node of a cluster may not know the streams and the nodes that it had before its start.
    pub fn is_loaded(&self) -> bool {
        !self.is_enabled || self.view.is_loaded
    }

    /// Whether some nodes' requests may not reach a leader on this node. Such a leader gives way if it can.
    pub fn is_cut_off(&self, node: NodeId) -> bool {
        node == self.node && self.has_stalled_shard
            || self.view.nodes.get(&node).is_some_and(|node| node.is_cut_off)
    }

    /// Counts and logs input that this version cannot decode. Returns the monotonic time until which the node
    /// is not ready.
    pub fn refuse_input(&mut self, from: NodeId, what: Arguments<'_>, now: u64, host: &mut dyn Host) -> u64 {
        self.gauges.invalid_frames += 1;
        let name = self.view.name(from);
        let advice = "this server is not ready while that lasts, and may need an upgrade";
        self.warn(format_args!("cannot decode {what} from server {name:?}; {advice}"), now, host);
        let until = now + UNSUPPORTED_NANOS;
        self.unsupported_until = Some(until);
        until
    }

    /// Logs a difference between versions, unless one was logged recently.
    pub fn warn(&mut self, text: Arguments<'_>, now: u64, host: &mut dyn Host) {
        if self.warning_at <= now {
            self.warning_at = now + WARNING_NANOS;
            host.log(true, text);
        }
    }

    pub fn tick_nanos(&self) -> u64 {
        self.settings.election_nanos / ELECTION_TICKS as u64
    }

    /// The time between two heartbeats of a node.
    pub fn beat_nanos(&self) -> u64 {
        2 * self.tick_nanos()
    }

    /// The ticks for which replicas wait for a node that is silent but still connected.
    pub fn pause_ticks(&self) -> u64 {
        PAUSE_NANOS.div_ceil(self.tick_nanos())
    }

    pub fn reachable_peers(&self) -> Vec<NodeId> {
        self.view
            .nodes
            .keys()
            .copied()
            .filter(|&node| node != self.node && self.view.is_reachable(node))
            .collect()
    }

    /// Appends an item to the frame for a node and lane, and sends the frame if it is full. Returns the
    /// length of the encoded value.
    pub fn push(
        &mut self,
        node: NodeId,
        lane: Lane,
        group: GroupId,
        value: &impl Serialize,
        host: &mut dyn Host,
    ) -> usize {
        let frame = self
            .frames
            .entry((node, lane))
            .or_insert_with(|| [&[VERSION][..], &self.view.cluster.to_le_bytes()].concat());
        // The last four bytes are zero until the length is known.
        frame.extend_from_slice(&u128::from(group).to_le_bytes()[..ITEM_HEAD_BYTES]);
        let start = frame.len();
        frame::append(value, frame);
        let length = frame.len() - start;
        frame[start - 4..start].copy_from_slice(&(length as u32).to_le_bytes());
        if frame.len() >= FRAME_BYTES
            && let Some(frame) = self.frames.remove(&(node, lane))
        {
            host.send_to_node(node, lane, frame);
        }
        length
    }

    pub fn flush(&mut self, host: &mut dyn Host) {
        while let Some(((node, lane), frame)) = self.frames.pop_first() {
            host.send_to_node(node, lane, frame);
        }
    }
}

/// Returns the sender's cluster id and the items, or `None` if the frame is too short or of another version.
pub fn open_frame(frame: &[u8]) -> Option<(u64, &[u8])> {
    let (cluster, items) = frame.strip_prefix(&[VERSION])?.split_first_chunk()?;
    Some((u64::from_le_bytes(*cluster), items))
}

/// Splits off the first item, including its head. Returns `None` if there is no complete item.
pub fn take_item<'a>(items: &mut &'a [u8]) -> Option<(GroupId, &'a [u8])> {
    let (group, rest) = items.split_first_chunk()?;
    let group = u64::from_le_bytes(*group);
    let length = u32::from_le_bytes(*rest.first_chunk()?) as usize;
    Some((group, items.split_off(..ITEM_HEAD_BYTES + length)?))
}
