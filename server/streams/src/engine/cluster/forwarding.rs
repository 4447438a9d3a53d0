//! Passes each request to the stream on this node, or to the forwarder if another node leads the stream.

use super::leader_requests::request_kind;
use crate::api::subjects::RequestKind;
use crate::base::error::NO_LEADER;
use crate::base::frame;
use crate::base::members::{GroupId, METADATA};
use crate::base::node::NodeId;
use crate::cluster::forwarder::Released;
use crate::cluster::wire::{Health, Message, Request};
use crate::context::host::StreamId;
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::shard_message::{ClusterMessage, ShardMessage};
use crate::stream::replica::clustered::Clustered;

impl Engine {
    /// Routes a request to the leader of a stream or of the metadata, on any shard or node.
    pub fn send_to_leader(&mut self, group: GroupId, request: Request<'_>, turn: &mut Turn<'_>) {
        let shard = self.cluster.homes.shard(group);
        if shard != turn.common.shard {
            let message = ClusterMessage::Forward(group, frame::encode(&request).into());
            return ShardMessage::Cluster(message).send(shard, turn);
        }
        let cluster = self.clustered(group);
        let is_served = cluster.is_some_and(|cluster| cluster.tenure.is_some());
        let must_wait = is_served || cluster.is_some_and(|cluster| cluster.handback.is_some());
        if self.reads_locally(group, &request, turn.clock.now) {
            self.execute(group, request, turn);
        } else if is_served && self.cluster.forwarder.is_clear(group) {
            self.accept(group, request, turn);
        } else if let Some((request, error)) = self.cluster.forwarder.submit(group, request, must_wait, turn)
        {
            self.refuse(group, request, error, turn);
        }
    }

    /// Whether [`Engine::send_to_leader`] would pass a request to the stream on this shard now.
    pub fn accepts_at_once(&self, id: StreamId, turn: &Turn<'_>) -> bool {
        let group = self.cluster.homes.group_of(id);
        self.is_at_home(id, group, turn)
            && self.tenure(group).is_some()
            && self.cluster.forwarder.is_clear(group)
    }

    /// Whether the stream on this shard may answer a direct get now, without asking other replicas.
    pub fn reads_at_once(&self, id: StreamId, turn: &Turn<'_>) -> bool {
        let group = self.cluster.homes.group_of(id);
        let is_unreplicated = self.clustered(group).is_some_and(|cluster| cluster.group.is_none());
        self.is_at_home(id, group, turn) && self.has_local_reads(group, turn.clock.now)
            || is_unreplicated && self.accepts_at_once(id, turn)
    }

    fn is_at_home(&self, id: StreamId, group: GroupId, turn: &Turn<'_>) -> bool {
        group != METADATA
            && self.cluster.homes.id(group) == id
            && id.shard(turn.common.shards) == turn.common.shard
    }

    /// The cluster state of this node's replica of a stream, if it has one.
    pub(super) fn clustered(&self, group: GroupId) -> Option<&Clustered> {
        self.streams.get(&self.cluster.homes.id(group))?.0.cluster.as_deref()
    }

    /// The tenure in which this node serves a stream, or `None` if it does not.
    pub(super) fn tenure(&self, group: GroupId) -> Option<u64> {
        self.clustered(group)?.tenure
    }

    pub fn has_forwarding_backlog(&self, id: StreamId) -> bool {
        self.cluster.forwarder.is_backlogged(self.cluster.homes.group_of(id))
    }

    /// Whether the request is a direct get that this node's replica may serve without the leader.
    fn reads_locally(&self, group: GroupId, request: &Request<'_>, now: u64) -> bool {
        let Request::Direct(input) = request else { return false };
        self.has_local_reads(group, now) && matches!(request_kind(input), Some(RequestKind::Direct))
    }

    fn has_local_reads(&self, group: GroupId, now: u64) -> bool {
        self.streams.get(&self.cluster.homes.id(group)).is_some_and(|(stream, _)| {
            stream.machine.config.has_local_reads()
                && !stream.machine.replication.is_partial()
                && stream.cluster.as_ref().is_some_and(|cluster| !cluster.is_unsupported(now))
                && stream.group().is_some_and(|group| group.health <= Health::Unfit)
        })
    }

    /// Sends, serves or refuses the waiting requests of a stream.
    pub(super) fn drain_forwarded(&mut self, group: GroupId, turn: &mut Turn<'_>) {
        let tenure = self.tenure(group);
        let exists = group == METADATA || self.cluster.records.contains_key(&group);
        let is_handing_back = self.clustered(group).is_some_and(|cluster| cluster.handback.is_some());
        let Some(mut drain) =
            self.cluster.forwarder.begin_drain(group, tenure, is_handing_back, exists, turn)
        else {
            return;
        };
        while let Some(released) = drain.next(turn) {
            match released {
                Released::Serve(bytes) => self.accept(group, Request::decode_own(&bytes), turn),
                Released::Refuse(bytes, error) => {
                    self.refuse(group, Request::decode_own(&bytes), error, turn);
                }
            }
        }
        if drain.locate(turn) {
            self.hurry_election(group, turn);
        }
        self.cluster.forwarder.end_drain(drain, turn.clock.now);
    }

    /// Wakes this node's replica, because a request is waiting for a leader.
    fn hurry_election(&mut self, group: GroupId, turn: &mut Turn<'_>) {
        let id = self.cluster.homes.id(group);
        if let Some(mut replicator) = self.streams.get_mut(&id).and_then(|(it, _)| it.replicator(turn)) {
            replicator.hurry(turn);
            self.scheduler.wake(id);
        }
    }

    /// Handles a message of the forwarding protocol: a request, a probe, or a message that locates a leader.
    pub(super) fn on_forwarding_message(
        &mut self,
        node: NodeId,
        group: GroupId,
        message: Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        if is_for_former_shard(&message, node, turn) {
            return;
        }
        let served_tenure = self.tenure(group);
        let id = self.cluster.homes.id(group);
        match (message, served_tenure) {
            (Message::Request(tenure, request), _) if served_tenure == Some(tenure) => {
                self.accept_remote(node, group, request, turn);
            }
            (Message::Request(tenure, request), _) => {
                let cluster = self.streams.get_mut(&id).and_then(|(stream, _)| stream.cluster.as_mut());
                let handback = cluster.and_then(|cluster| cluster.handback.as_mut());
                match handback.filter(|handback| handback.tenure == tenure) {
                    Some(handback) => handback.push(Some(node), &request),
                    None => _ = Message::Returned(tenure, request).send(node, group, turn),
                }
            }
            (Message::Probe { tenure, bytes }, _) => {
                _ = self.cluster.probes.insert((group, node), (tenure, bytes));
            }
            (Message::Detour(relay), _) => self.send_to_leader(group, Request::Relay(relay), turn),
            (Message::Locate, None) => self.hurry_election(group, turn),
            (Message::Locate, Some(tenure)) => {
                let term = self.streams[&id].0.group().map_or(0, |group| group.consensus.term());
                Message::Leads { term, tenure }.send(node, group, turn);
            }
            (message, _) => {
                if let Message::Leads { term, .. } = message {
                    self.update_and_wake(id, |stream| stream.on_term(term, turn));
                }
                if let Some(request) = self.cluster.forwarder.on_message(node, group, message, turn) {
                    self.refuse(group, request, NO_LEADER, turn);
                }
                self.cluster.nodes.is_view_stale |= group == METADATA;
            }
        }
    }
}

/// Whether a request comes back to this node from an earlier run, which had more shards.
fn is_for_former_shard(message: &Message<'_>, sender: NodeId, turn: &Turn<'_>) -> bool {
    let own = turn.common.network.node;
    let (request, origin) = match message {
        Message::Request(_, request) => (request, sender),
        Message::Returned(_, request) => (request, own),
        _ => return false,
    };
    let client = match request {
        Request::Publish(input) | Request::Direct(input) => input.client,
        Request::Call(call, _) => call.reply.client,
        _ => return false,
    };
    client.requester.shard >= turn.common.shards
        && client.ingress.map_or(origin, |ingress| ingress.node) == own
}
