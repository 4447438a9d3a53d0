//! The path of an ordered consumer's deliveries through the node of its creator.

use crate::base::node::NodeId;
use crate::context::reply::Reply;
use crate::context::turn::Turn;

#[derive(Debug)]
pub struct Relay {
    pub reply: Reply,
    node: NodeId,
    node_changes: u64,
    /// The subscription may arrive after the consumer was created, so only its end shows a move.
    was_subscribed: bool,
}

impl Relay {
    /// Returns `None` if deliveries to `subject` need no relay.
    pub fn new(creator: &Reply, subject: &str, turn: &Turn<'_>) -> Option<Box<Relay>> {
        let reply = creator.relay(subject)?;
        let node = reply.client.ingress?.node;
        let node_changes = turn.common.network.view.changes(node);
        Some(Box::new(Relay { reply, node, node_changes, was_subscribed: false }))
    }

    /// Whether the client has left the node, or the node has failed. The client may already be subscribed
    /// elsewhere, so the interest of the whole cluster does not show that. A relay also ends if its receiver
    /// is behind a gateway. Each node learns of such a receiver at its own time, so the relay's node could
    /// drop the first deliveries.
    pub(super) fn has_ended(&mut self, account: &str, turn: &mut Turn<'_>) -> bool {
        let is_subscribed = turn.host.has_interest_on(self.node, account, &self.reply.subject);
        let was_subscribed = std::mem::replace(&mut self.was_subscribed, is_subscribed);
        let is_elsewhere = !is_subscribed
            && (was_subscribed || turn.host.has_interest_behind_gateway(account, &self.reply.subject));
        let view = &turn.common.network.view;
        is_elsewhere || view.changes(self.node) != self.node_changes || view.is_down(self.node)
    }
}
