//! What clients leave for the next turn of streams, and what streams need to know of subscriptions.

use crate::base::ids::{AccountId, ConnectionId};
use crate::queue_groups::options::AckOptions;
use ringbolt_protocol::command::Priority;
use ringbolt_protocol::native::control::SlowConsumer;
use std::collections::{BTreeMap, BTreeSet};

/// How the name of a durable group's stream begins, and the name of its consumer.
pub const GROUP_STREAM: &str = "GROUP_";
pub const GROUP_CONSUMER: &str = "members";

/// What the bus knows of streams, and has to tell them.
#[derive(Debug, Default)]
pub struct StreamHooks {
    pub domain: String,
    /// Patterns that somebody has begun or ceased to listen to, since their last turn.
    pub interest: Vec<(AccountId, Box<str>)>,
    pub applications: Vec<DurableJoin>,
    /// Of durable groups: the slot of the connection, the group's own name, the index of the subscription.
    pub members: BTreeSet<(u32, String, u32)>,
    /// By index, the subscriptions that get typed answers, with the lane of what is pushed to them.
    pub inboxes: BTreeMap<u32, Priority>,
}

impl StreamHooks {
    /// Whether a connection is a member of the durable group whose messages are acknowledged there.
    pub fn acknowledges_at(&self, slot: u32, subject: &[u8]) -> bool {
        let group = || {
            let names = str::from_utf8(subject).ok()?.strip_prefix("$JS.ACK.")?.strip_prefix(GROUP_STREAM)?;
            let (group, rest) = names.split_once('.')?;
            (rest.split('.').next() == Some(GROUP_CONSUMER)).then_some(group)
        };
        group().is_some_and(|name| {
            self.members.range((slot, name.into(), 0)..=(slot, name.into(), u32::MAX)).next().is_some()
        })
    }
}

/// A subscription to a durable group. It is made, and its client heard again, when the group is there.
#[derive(Debug)]
pub struct DurableJoin {
    pub client: ConnectionId,
    pub pattern: String,
    /// As it is routed.
    pub group: String,
    pub options: AckOptions,
    pub said: SubscribeArgs,
}

/// What else the client has said of it.
#[derive(Debug)]
pub enum SubscribeArgs {
    Nats { sid: Vec<u8> },
    Native { correlation_id: u64, id: u32, slow_consumer: SlowConsumer },
}
