//! Describes this node's replica of a stream, and its consumers, in the JSON of nats-server's `/jsz`.

use crate::base::json::without_empty;
use crate::base::node::NodeId;
use crate::base::time::{Clock, Time};
use crate::consumer::state::Consumer;
use crate::context::turn::Common;
use crate::stream::replica::state::Group;
use crate::stream::state::Stream;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The details that the reports include.
#[derive(Clone, Debug, Default)]
pub struct ReplicaQuery {
    /// The accounts whose streams are described. The streams of other accounts are only counted.
    pub accounts: BTreeSet<String>,
    /// Describe only the streams that this node leads.
    pub is_leader_only: bool,
    pub has_consumers: bool,
    /// With `has_consumers`: include the consumers that consumer lists hide.
    pub has_direct_consumers: bool,
    pub has_config: bool,
    /// The system account's name, which the `cluster` field of a replicated stream shows.
    pub system_account: Option<String>,
}

pub struct Describer<'a> {
    pub common: &'a Common,
    pub query: &'a ReplicaQuery,
    pub clock: Clock,
}

impl Describer<'_> {
    /// The name by which tools match the replicas of a stream. `None` outside a cluster.
    pub fn group_name(stream: &Stream) -> Option<String> {
        stream.cluster.as_ref().map(|cluster| format!("S-{:x}", cluster.id))
    }

    pub fn stream(&self, stream: &Stream) -> Value {
        let machine = &stream.machine;
        let config = &machine.config;
        let mut detail = json!({
            "name": config.name, "created": Time(machine.birth.created), "cluster": self.cluster(stream),
            "state": machine.state(),
        });
        if self.query.has_config {
            detail["config"] = config.to_json();
        }
        // Only the leader is in contact with the origins.
        if stream.is_serving() {
            let mut origins = stream.copies.info(config.mirror.is_some(), self.clock.now);
            if config.mirror.is_some() {
                detail["mirror"] = origins.pop().into();
            } else {
                detail["sources"] = origins.into();
            }
        }
        without_empty(detail, "")
    }

    pub fn consumer(&self, stream: &Stream, consumer: &Consumer) -> Value {
        let mut info = consumer.info(&stream.machine.config.name, false, self.clock.unix);
        if !stream.is_serving() {
            show_committed_progress(consumer, &mut info);
        }
        if stream.cluster.is_some() {
            info["cluster"] = self.cluster(stream);
        }
        if !self.query.has_config {
            info.as_object_mut().expect("an info is an object").remove("config");
        }
        info
    }

    /// The `cluster` field. On the leader it equals that of the stream info.
    fn cluster(&self, stream: &Stream) -> Value {
        let own_name = &self.common.settings.server_name;
        let Some(cluster) = &stream.cluster else { return json!({ "leader": own_name }) };
        let network = &self.common.network;
        let mut fields = json!({ "name": network.settings.name });
        if stream.is_serving() {
            fields["leader"] = json!(own_name);
        }
        let Some(group) = stream.group() else { return fields };
        let members = group.consensus.members.all().map(|(_, node)| node);
        let others: BTreeSet<(String, NodeId)> = members
            .chain(stream.machine.replication.targets.all())
            .filter(|&node| node != network.node)
            .map(|node| (network.view.name(node), node))
            .collect();
        // A stream that was scaled down to one replica keeps its group, which nats-server does not.
        if others.is_empty() && group.outgoing_voters().is_none() {
            return fields;
        }
        if stream.is_serving() {
            fields["leader_since"] = json!(cluster.serving_since);
        } else if let Some(leader) = self.followed_node(group) {
            fields["leader"] = json!(network.view.name(leader));
        }
        fields["raft_group"] = json!(Describer::group_name(stream));
        fields["replicas"] = others.iter().map(|(name, node)| self.peer(group, name, *node)).collect();
        fields["system_account"] = json!(true);
        fields["traffic_account"] = json!(self.query.system_account.as_deref().unwrap_or("$SYS"));
        without_empty(fields, "")
    }

    /// The other node that leads the group, if this replica knows it and can reach it.
    fn followed_node(&self, group: &Group) -> Option<NodeId> {
        let network = &self.common.network;
        let leader = group.consensus.leader()?;
        // A replica that is catching up may not know the members yet.
        let sender = group.contacts.get(&leader).map(|contact| contact.node);
        let node = group.consensus.members.node_of(leader).or(sender)?;
        (node != network.node && network.view.is_reachable(node)).then_some(node)
    }

    /// Another replica. A follower knows only of its leader that it is current.
    fn peer(&self, group: &Group, name: &str, node: NodeId) -> Value {
        let view = &self.common.network.view;
        let replica = group.replica_on(node).unwrap_or(0);
        let is_reachable = view.is_reachable(node);
        let mut fields = json!({
            "name": name, "peer": node.to_string(), "current": false, "offline": !is_reachable, "active": 0,
        });
        if group.is_leader() {
            fields["current"] = json!(group.has_current_voter(node, view));
            fields["lag"] = json!(group.consensus.commit().saturating_sub(group.consensus.matched(replica)));
        } else if self.followed_node(group) == Some(node) {
            fields["current"] = json!(true);
        } else {
            return without_empty(fields, "current active");
        }
        fields["active"] = json!(group.silence_of(replica, is_reachable, self.clock.now));
        without_empty(fields, "current active")
    }
}

/// Replaces the figures of the working copy, which only a leader keeps up to date. A follower does not count
/// the backlog, and reports 0 as nats-server does, so that sums over all nodes are right.
fn show_committed_progress(consumer: &Consumer, info: &mut Value) {
    let progress = consumer.committed();
    // The exhausted messages of a consumer with lanes are parked, and were never delivered.
    let has_lanes = consumer.is_durable_group() || consumer.config.ordered_by().is_some();
    let exhausted = if has_lanes { 0 } else { progress.exhausted.count() };
    let redelivered = if consumer.config.max_deliver == 1 { 0 } else { progress.redelivered + exhausted };
    info["delivered"] = json!(progress.delivered);
    info["ack_floor"] = json!(consumer.ack_floor_of(progress));
    info["num_ack_pending"] = json!(progress.pending.len());
    info["num_redelivered"] = json!(redelivered);
    info["num_pending"] = json!(0);
}
