//! Maps a stream's group id, which is the same on all nodes, to its stream id and shard on this node.

use crate::base::frame;
use crate::base::members::{GroupId, METADATA};
use crate::base::node::NodeId;
use crate::config::metadata_records::StreamRecord;
use crate::context::host::StreamId;
use crate::shard_message::Listing;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Homes {
    shards: u16,
    /// The replicas found at startup whose id differs from the one that a new replica would get.
    recovered: BTreeMap<GroupId, StreamId>,
    /// The groups of streams that a standalone server has created.
    adopted: BTreeMap<StreamId, GroupId>,
}

impl Homes {
    /// `recovered` lists the streams of all volumes of this node.
    pub fn new(node: NodeId, shards: u16, recovered: &[Listing]) -> Homes {
        let mut homes = Homes { shards, ..Homes::default() };
        for &Listing { id, .. } in recovered {
            if id.number < METADATA {
                homes.adopted.insert(id, frame::seed(node.0, id.volume.into(), id.number) | METADATA);
            }
            let group = homes.group_of(id);
            if homes.id(group) != id {
                homes.recovered.insert(group, id);
            }
        }
        homes
    }

    /// A group's id on this node, whether or not the node has a replica.
    pub fn id(&self, group: GroupId) -> StreamId {
        let volume = (group.wrapping_sub(METADATA) % u64::from(self.shards)) as u16;
        self.recovered.get(&group).copied().unwrap_or(StreamId { volume, number: group })
    }

    pub fn shard(&self, group: GroupId) -> u16 {
        self.id(group).shard(self.shards)
    }

    pub fn group_of(&self, id: StreamId) -> GroupId {
        self.adopted.get(&id).copied().unwrap_or(id.number)
    }

    pub fn listing(&self, group: GroupId, record: &StreamRecord) -> Listing {
        Listing { key: key_of(group), ..Listing::new(self.id(group), &record.account, &record.config()) }
    }
}

/// The id by which mirrors and sources are known on all nodes.
pub fn key_of(group: GroupId) -> StreamId {
    StreamId { volume: 0, number: group }
}
