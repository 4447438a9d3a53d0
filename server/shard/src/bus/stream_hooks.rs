//! State that the bus keeps for streams: interest changes, durable groups and native inboxes.

use super::durable_members::DurableMembers;
use super::pullers::Pullers;
use crate::base::ids::{AccountId, ConnectionId};
use crate::queue_groups::options::AckOptions;
use crate::router::MatchSet;
use ringbolt_protocol::command::Priority;
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_streams::BlockWriter;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct StreamHooks {
    pub domain: String,
    /// Patterns whose interest changed since the last stream turn.
    pub interest: Vec<(AccountId, Box<str>)>,
    pub durable_joins: Vec<DurableJoin>,
    pub members: DurableMembers,
    pub pullers: Pullers,
    /// Subscriptions that receive typed answers, by index, with the lane for pushed messages.
    pub inboxes: BTreeMap<u32, Priority>,
    /// Taken while a client collects blocks.
    pub blocks: Option<Box<BlockBuffers>>,
}

/// The buffers that all clients of a shard use to collect blocks.
#[derive(Debug, Default)]
pub struct BlockBuffers {
    pub writer: BlockWriter,
    pub match_set: MatchSet,
}

impl StreamHooks {
    /// Whether `subject` is an ack subject of a durable group that the connection belongs to.
    pub fn acknowledges_at(&self, slot: u32, subject: &[u8]) -> bool {
        self.members.may_acknowledge(slot, subject)
    }
}

/// A pending subscription to a durable group. The client is paused until the group exists.
#[derive(Clone, Debug)]
pub struct DurableJoin {
    pub client: ConnectionId,
    pub pattern: String,
    /// The name by which the group is routed.
    pub group: String,
    pub options: AckOptions,
    pub args: SubscribeArgs,
    /// How often the setup has started again for lack of a leader.
    pub retries: u8,
    /// The client has joined without a leader, and the setup continues in the background.
    pub is_admitted: bool,
    /// The configuration of the group's consumer, once the setup has found one.
    pub found: Box<ringbolt_streams::own_api::ConsumerConfig>,
}

/// The dialect-specific arguments of the subscription.
#[derive(Clone, Debug)]
pub enum SubscribeArgs {
    Nats { sid: Vec<u8> },
    Native { correlation_id: u64, id: u32, slow_consumer: SlowConsumer },
}
