//! The replication part of a stream's API: the `cluster` and `alternates` fields of its info, and forced
//! recovery.

use crate::base::codes;
use crate::base::error::{Error, READ_ONLY, Result, refuse};
use crate::base::json::without_empty;
use crate::base::members::{EPOCH_SHIFT, METADATA, Point};
use crate::base::time::SECOND;
use crate::cluster::wire::{Health, Request};
use crate::context::turn::Turn;
use crate::stream::state::Stream;
use serde_json::{Value, json};

/// For how long a campaign counts as evidence that a replica with a more recent log is alive.
const AHEAD_NANOS: u64 = 10 * SECOND;

impl Stream {
    /// On the leader: whether exactly the assigned nodes vote.
    pub fn is_settled(&self, turn: &Turn<'_>) -> bool {
        let targets = &self.machine.replication.targets.voters;
        self.group().map_or(*targets == [turn.common.network.node], |group| {
            let members = &group.consensus.members;
            group.outgoing_voters().is_none()
                && members.voters.len() == targets.len()
                && targets.iter().all(|&node| members.voters.values().any(|&voter| voter == node))
        })
    }

    /// On the leader: whether only assigned nodes vote, and they are a majority of all assigned ones.
    pub fn has_assigned_majority(&self, turn: &Turn<'_>) -> bool {
        let targets = &self.machine.replication.targets.voters;
        let Some(group) = self.group() else { return self.is_settled(turn) };
        let voters = &group.consensus.members.voters;
        group.outgoing_voters().is_none()
            && 2 * voters.len() > targets.len()
            && voters.values().all(|voter| targets.contains(voter))
    }

    /// On the leader: whether the assigned nodes vote, except a minority that cannot store now.
    pub fn has_available_voters(&self, turn: &Turn<'_>) -> bool {
        let votes = |node| {
            self.group().is_none_or(|group| group.consensus.members.voters.values().any(|&it| it == node))
        };
        let targets = &self.machine.replication.targets.voters;
        self.has_assigned_majority(turn)
            && targets.iter().all(|&node| votes(node) || !turn.common.network.view.can_store(node))
    }

    /// Reports to the metadata leader that the stream is created or has checked an update.
    pub fn report_prepared(&self, ticket: u64, result: Result<String>, turn: &mut Turn<'_>) {
        Request::Prepared { group: self.key.number, leader: turn.common.network.node, ticket, result }
            .submit(METADATA, turn);
    }

    /// Adds `cluster` to the info of this stream or one of its consumers.
    pub fn with_cluster(&self, mut info: Value, turn: &Turn<'_>) -> Value {
        let Some(cluster) = &self.cluster else { return info };
        let network = &turn.common.network;
        let mut fields = json!({ "name": network.settings.name, "leader": turn.common.settings.server_name });
        // A stream that was scaled down to one replica keeps its group, which nats-server does not.
        let is_alone = self.machine.replication.targets.all().count() == 1 && self.is_settled(turn);
        if let Some(group) = cluster.group.as_ref().filter(|_| !is_alone) {
            let members = group.consensus.members.all().map(|(_, node)| node);
            let nodes =
                self.machine.replication.targets.all().chain(members).filter(|&node| node != network.node);
            let named: std::collections::BTreeSet<_> =
                nodes.map(|node| (network.view.name(node), node)).collect();
            let describe = |(name, node)| {
                let replica = group.replica_on(node).unwrap_or(0);
                let is_reachable = network.view.is_reachable(node);
                let fields = json!({
                    "name": name,
                    "peer": node.to_string(),
                    "current": group.has_current_voter(node, &network.view),
                    "offline": !is_reachable,
                    "active": group.silence_of(replica, is_reachable, turn.clock.now),
                    "lag": group.consensus.commit().saturating_sub(group.consensus.matched(replica)),
                });
                without_empty(fields, "current active")
            };
            fields["raft_group"] = format!("S-{:x}", group.id).into();
            fields["replicas"] = named.into_iter().map(describe).collect();
            fields["leader_since"] = json!(cluster.tenure.map(|_| cluster.serving_since));
            // nats-server replicates in the system account by default. Here no other account is involved.
            fields["system_account"] = true.into();
            fields["traffic_account"] =
                turn.host.system_account().unwrap_or_else(|| "$SYS".to_owned()).into();
        }
        info["cluster"] = without_empty(fields, "");
        info
    }

    /// Adds `alternates`, this stream and its mirrors, to its info, if it has mirrors in a cluster.
    pub fn add_alternates(&self, info: &mut Value, turn: &Turn<'_>) {
        let Some(cluster) = self.cluster.as_ref().filter(|cluster| !cluster.mirrors.is_empty()) else {
            return;
        };
        let names = std::iter::once(&self.machine.config.name).chain(&cluster.mirrors);
        let describe =
            |name| turn.with_domain(json!({ "name": name, "cluster": turn.common.network.settings.name }));
        info["alternates"] = names.map(describe).collect();
    }

    /// If this replica may lack old entries: the name of a reachable server whose replica is not known to
    /// lack any.
    fn better_survivor(&self, turn: &Turn<'_>) -> Option<String> {
        let network = &turn.common.network;
        let complete: Vec<_> = match self.group() {
            Some(group) => {
                let voters = group.consensus.members.voters.iter();
                let is_complete = |replica, node| {
                    group.health_of(replica) < Health::Partial
                        && (node != network.node || replica == group.base.replica)
                };
                voters
                    .filter(|&(&replica, &node)| is_complete(replica, node))
                    .map(|(_, &node)| node)
                    .collect()
            }
            None => self.record()?.assignment.targets.all().filter(|&node| node != network.node).collect(),
        };
        let other = complete.iter().find(|&&node| network.view.is_reachable(node))?;
        (!complete.contains(&network.node)).then(|| network.view.name(*other))
    }

    /// Declares this replica's whole log committed, and continues as the only voter in a new epoch.
    pub fn force_recovery(&mut self, turn: &mut Turn<'_>) -> Result<()> {
        READ_ONLY.when(self.is_read_only)?;
        let is_intact = self.group().is_none() && !self.machine.replication.is_lossy;
        refuse! {
            is_intact || self.clustered().is_discarded
                => codes::BAD_REQUEST, "this replica needs no recovery";
        }
        if let Some(name) = self.better_survivor(turn) {
            let why = format!("this replica is incomplete: recover on server {name:?}, or stop it first");
            return Err(Error::new(codes::BAD_REQUEST, why));
        }
        let mut last = Point::default();
        if let Some(group) = self.group() {
            let view = &turn.common.network.view;
            let can_vote =
                |replica| group.is_reachable(replica, view) && group.health_of(replica) < Health::Lossy;
            let ahead = group
                .ahead
                .filter(|&(node, at)| view.is_reachable(node) && turn.clock.now < at + AHEAD_NANOS);
            let is_complete =
                |&replica: &u64| can_vote(replica) && group.health_of(replica) < Health::Partial;
            let members = &group.consensus.members;
            let name = ahead.map(|(node, _)| view.name(node)).unwrap_or_default();
            refuse! {
                group.is_leader() || members.has_quorum(can_vote) && members.voters.keys().any(is_complete)
                    => codes::BAD_REQUEST, "a quorum of replicas is reachable, so no recovery is needed";
                ahead.is_some()
                    => codes::BAD_REQUEST, "server {name:?} has a more recent replica: recover there";
            }
            last = Point { term: group.consensus.term(), ..group.consensus.last() };
            self.log.commit_all();
        }
        let name = &self.machine.config.name;
        turn.host
            .log(true, format_args!("forced recovery of stream {name:?}: acknowledged writes may be lost"));
        self.lead_alone(
            Point { term: ((last.term >> EPOCH_SHIFT) + 1) << EPOCH_SHIFT, index: last.index + 1 },
            Vec::new(),
            turn,
        );
        Ok(())
    }
}
