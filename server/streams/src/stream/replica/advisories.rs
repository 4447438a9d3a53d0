//! Publishes the advisories for an elected leader and a lost quorum, for a stream and each of its consumers.

use super::clustered::Change;
use crate::base::members::METADATA;
use crate::context::turn::Turn;
use crate::stream::state::Stream;
use serde_json::json;

impl Stream {
    pub fn advise_election(&mut self, turn: &mut Turn<'_>) {
        if self.key.number == METADATA {
            let cluster_info = self.with_cluster(json!({}), turn)["cluster"].take();
            let fields = json!({ "leader": cluster_info["leader"], "replicas": cluster_info["replicas"] });
            turn.advise_system_account("DOMAIN.LEADER_ELECTED", "domain_leader_elected", fields);
        } else if self.group().is_some() {
            self.announce_change(Change::Elected, turn);
        }
    }

    pub fn advise_consumer_leader(&self, key: usize, turn: &mut Turn<'_>) {
        let consumer = &self.machine.consumers.all[key];
        if self.group().is_some() && consumer.is_logged {
            self.advise_of(Change::Elected, Some(&consumer.config.name), turn);
        }
    }

    /// Detects a lost quorum, and publishes the consumers' pending advisories. Returns whether some are left.
    pub fn advise_changes(&mut self, turn: &mut Turn<'_>) -> bool {
        let Some(cluster) = &mut self.cluster else { return false };
        let view = &turn.common.network.view;
        let Some(group) = cluster.group.as_ref().filter(|group| group.id != METADATA) else { return false };
        if group.consensus.leader().is_some() {
            cluster.had_quorum = true;
        } else if cluster.had_quorum
            && !turn.common.is_shutting_down
            && !group.consensus.members.has_quorum(|replica| group.is_reachable(replica, view))
        {
            cluster.had_quorum = false;
            self.announce_change(Change::QuorumLost, turn);
        }
        while let Some((change, key)) = self.clustered().announcing.take()
            && key < self.machine.consumers.all.capacity()
        {
            if let Some(consumer) = self.machine.consumers.all.get(key).filter(|consumer| consumer.is_logged)
            {
                self.advise_of(change, Some(&consumer.config.name), turn);
            }
            self.clustered().announcing = Some((change, key + 1));
            if turn.budget.take(8).is_pending() {
                return true;
            }
        }
        false
    }

    fn announce_change(&mut self, change: Change, turn: &mut Turn<'_>) {
        self.advise_of(change, None, turn);
        self.clustered().announcing = Some((change, 0));
    }

    /// Publishes one advisory in the stream's account, and again in the system account with the account's
    /// name.
    fn advise_of(&self, change: Change, consumer: Option<&str>, turn: &mut Turn<'_>) {
        let stream = &self.machine.config.name;
        let event = if change == Change::Elected { "LEADER_ELECTED" } else { "QUORUM_LOST" };
        let (subject, kind) = match consumer {
            Some(name) => (format!("CONSUMER.{event}.{stream}.{name}"), format!("consumer_{event}")),
            None => (format!("STREAM.{event}.{stream}"), format!("stream_{event}")),
        };
        let cluster_info = self.with_cluster(json!({}), turn)["cluster"].take();
        turn.budget.charge(64);
        let system = turn.host.system_account().filter(|system| system != self.account());
        for account in [self.account()].into_iter().chain(system.as_deref()) {
            turn.advise(account, format_args!("{subject}"), &kind.to_lowercase(), || {
                let fields = json!({
                    "stream": stream, "consumer": consumer, "replicas": cluster_info["replicas"],
                    "leader": (change == Change::Elected).then(|| &cluster_info["leader"]),
                    "account": (account != self.account()).then(|| self.account()),
                });
                crate::base::json::without_empty(fields, "replicas")
            });
        }
    }
}
