//! The requests of administrators that any node answers: status, balancing and forced recovery.

use crate::api::requests::Call;
use crate::base::error::{BAD_REQUEST, Error, NO_STREAM, Result};
use crate::base::health::Problem;
use crate::base::members::{GroupId, METADATA};
use crate::base::time::Time;
use crate::base::{codes, json};
use crate::cluster::wire::Message;
use crate::config::metadata_records::NodeState;
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::shard_message::{ClusterMessage, ShardMessage};
use serde_json::{Value, json};

fn answer(call: &Call, result: Result<()>, turn: &mut Turn<'_>) {
    call.answer(result.map(|()| json!({ "success": true })), turn);
}

impl Engine {
    /// Handles an administrator's call. Returns false if the call must go to the metadata leader instead.
    pub(super) fn operate_locally(&mut self, call: &Call, turn: &mut Turn<'_>) -> bool {
        match (&*call.stream, &*call.rest) {
            ("STEPDOWN" | "REMOVE", "") => return false,
            ("STATUS", "") => call.answer(Ok(self.status(turn)), turn),
            ("BALANCE", "") => {
                Message::Balance.broadcast(METADATA, turn);
                ShardMessage::Cluster(ClusterMessage::Balance).send_to_all_shards(turn);
                answer(call, Ok(()), turn);
            }
            ("RECOVER", "") => self.recover(METADATA, call, turn),
            ("RECOVER", name) => match self.directory.get(&call.account, name) {
                Some(listing) => {
                    ShardMessage::Cluster(ClusterMessage::Recover(listing.key.number, call.clone()))
                        .send(listing.id.shard(turn.common.shards), turn);
                }
                None => answer(call, Err(NO_STREAM), turn),
            },
            _ => answer(call, Err(BAD_REQUEST), turn),
        }
        true
    }

    pub(super) fn recover(&mut self, group: GroupId, call: &Call, turn: &mut Turn<'_>) {
        let result = self.update_and_wake(self.cluster.homes.id(group), |stream| stream.force_recovery(turn));
        answer(
            call,
            result
                .unwrap_or(Err(Error::new(codes::BAD_REQUEST, "this server has no replica to recover from"))),
            turn,
        );
    }

    /// The info of a stream whose leader has not answered, for a native client: its configuration, its nodes
    /// and an empty state. Returns `None` unless the metadata has the stream.
    pub fn leaderless_info(&self, account: &str, name: &str, turn: &mut Turn<'_>) -> Option<String> {
        let record = self.cluster.metadata.streams.get(&self.directory.get(account, name)?.key.number)?;
        turn.budget.charge(json::steps(record.assignment.config.len()));
        let network = &turn.common.network;
        let describe = |node| {
            let is_offline = !network.view.is_reachable(node);
            json!({
                "name": network.view.name(node), "peer": node.to_string(),
                "current": false, "offline": is_offline, "active": 0,
            })
        };
        let replicas: Vec<Value> = record.assignment.targets.all().map(describe).collect();
        let info = json!({
            "config": record.config().to_json(), "created": Time(0), "ts": Time(turn.clock.unix),
            "cluster": { "name": network.settings.name, "replicas": replicas },
            "state": {
                "messages": 0, "bytes": 0, "consumer_count": 0,
                "first_seq": 0, "first_ts": Time(0), "last_seq": 0, "last_ts": Time(0),
            },
        });
        Some(turn.with_domain(info).to_string())
    }

    fn status(&self, turn: &Turn<'_>) -> Value {
        let network = &turn.common.network;
        let metadata = &self.cluster.metadata;
        let peers = &self.cluster.nodes.peers;
        let view = &network.view;
        let unknown = Default::default();
        let mut nodes = Vec::new();
        for (id, node) in &view.nodes {
            let peer = peers.get(id).unwrap_or(&unknown);
            let state = metadata.nodes.get(id).map(|record| record.state);
            let votes = self.metadata_stream().is_some_and(|stream| {
                stream.machine.replication.members.voters.values().any(|voter| voter == id)
            });
            // A removed node may still have the only copy of a stream that is assigned elsewhere.
            let held = if node.is_reachable { peer.beat.replicas } else { 0 };
            let replicas = held.max(metadata.assigned.get(id).map_or(0, |assigned| assigned.replicas as u64));
            if state != Some(NodeState::Member) && !node.is_reachable && !votes && replicas == 0 {
                continue;
            }
            let is_current = node.is_reachable && state.is_some() && peer.beat.applied >= metadata.applied;
            let version = self.release_of(*id).map(|release| &release.version);
            let describe =
                |problem: Problem| json!({ "name": problem.name(), "description": problem.description() });
            let problems: Vec<Value> = peer.problems().iter().map(describe).collect();
            nodes.push(json!({
                "name": node.profile.name, "id": id.to_string(),
                "zone": node.profile.zone, "tags": node.profile.tags,
                "voter": votes,
                "online": !node.is_down,
                "reachable": node.is_reachable,
                "healthy": peers.contains_key(id) && !peer.is_unhealthy,
                "problems": problems,
                "removed": state.is_some_and(|state| state != NodeState::Member),
                "current": is_current && self.metadata_leader(view, network.node).is_some(),
                "active": turn.clock.now - peer.heard_at.max(self.cluster.nodes.started_at),
                "rtt": peer.rtt,
                "version": version.filter(|text| !text.is_empty()),
                "clock_offset": peer.clock_offset,
                "replicas": replicas,
                "leaders": if node.is_reachable { peer.beat.leaders } else { 0 },
                "cpu_percent": peer.beat.load.cpu_percent,
                "memory_percent": peer.beat.load.memory_percent,
                "queued_bytes": peer.beat.load.queued_bytes,
            }));
        }
        nodes.sort_by(|one, other| one["name"].as_str().cmp(&other["name"].as_str()));
        json!({
            "name": network.settings.name,
            "id": (view.cluster != 0).then(|| format!("{:016x}", view.cluster)),
            "server": turn.common.settings.server_name,
            "leader": self.metadata_leader(view, network.node).map(|node| view.name(node)),
            "current": view.is_current,
            "features": view.features.names(),
            "nodes": nodes,
        })
    }
}
