//! Lets tests inspect replicas and the frames between nodes.

use crate::base::node::NodeId;
use crate::cluster::wire::Message;
use crate::context::host::StreamId;
use crate::context::network::{ITEM_HEAD_BYTES, OUTPUT, open_frame, take_item};
use crate::engine::Streams;

/// The state of one replica. All indexes are Raft indexes, not local ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaView {
    pub group: u64,
    pub replica: u64,
    /// The term that is synced to disk.
    pub term: u64,
    /// The vote that is synced to disk.
    pub vote: u64,
    pub applied: u64,
    pub commit: u64,
    /// The index of the last log entry.
    pub last: u64,
    /// The replica leads, and its term is synced to disk.
    pub is_leader: bool,
    /// The state does not correspond to `applied`, because the replica is catching up or was damaged.
    pub is_partial: bool,
    pub is_applying: bool,
    pub is_quiesced: bool,
    pub voters: Vec<NodeId>,
    /// The sets of replicas of which a quorum needs a majority each.
    pub voter_sets: Vec<Vec<u64>>,
}

/// Returns `None` if the stream does not exist here or has no Raft group.
pub fn replica(streams: &Streams, id: StreamId) -> Option<ReplicaView> {
    let (stream, _) = streams.engine.streams.get(&id)?;
    let group = stream.group()?;
    let machine = &stream.machine;
    let synced = stream.log.written_hard_state();
    let members = &group.consensus.members;
    let voter_sets = [&members.voters, &members.outgoing].into_iter().filter(|set| !set.is_empty());
    Some(ReplicaView {
        group: group.id,
        replica: group.base.replica,
        term: synced.term,
        vote: synced.vote,
        applied: group.base.to_raft(machine.counters.index),
        commit: group.consensus.commit(),
        last: group.consensus.last().index,
        is_leader: group.is_leader() && synced.term == group.consensus.term(),
        is_partial: group.base.is_partial
            || machine.counters.index < group.base.local_index
            || machine.replication.is_lossy,
        is_applying: stream.is_applying,
        is_quiesced: group.is_quiesced(),
        voters: members.voters.values().copied().collect(),
        voter_sets: voter_sets.map(|set| set.keys().copied().collect()).collect(),
    })
}

/// Lets publishers write the records and the queues of tasks.
pub fn allow_task_writes(streams: &mut Streams) {
    streams.common.takes_task_writes = true;
}

/// Makes the directories of new streams of tasks tell only 2 to the power of `bits` chunks apart.
pub fn narrow_task_slots(streams: &mut Streams, bits: u32) {
    streams.common.task_slot_bits = Some(bits);
}

/// Describes a frame between nodes, with a line per item.
pub fn describe_frame(frame: &[u8]) -> String {
    let (_cluster, mut items) = open_frame(frame).unwrap_or_default();
    let describe = |(group, item): (u64, &[u8])| match Message::decode(&item[ITEM_HEAD_BYTES..]) {
        Some((message, _)) if group != OUTPUT => format!("{group:x} {message:?}\n"),
        _ => format!("{group:x} {} bytes\n", item.len()),
    };
    std::iter::from_fn(|| take_item(&mut items)).map(describe).collect()
}
