//! The registry's state on the shard that holds it.

use super::directory::{AgentEvent, Directory, Place};
use super::notes::{Frame, Input, Loss, Note};
use super::owned::Owned;
use super::running::{Counts, Running};
use crate::base::ids::{AccountId, ShardId};
use crate::event::turn::Turn;
use crate::limits::Limits;
use crate::metrics::{Counter, Counters};
use std::collections::{BTreeMap, VecDeque};

/// What the engine needs from its shard.
pub trait Host {
    fn limits(&self) -> &Limits;
    /// Whether an agent has subscribed to the subject of a call.
    fn is_listening(&mut self, account: AccountId, subject: &str, turn: &mut Turn<'_>) -> bool;
    fn tell(&mut self, shard: ShardId, note: Note, turn: &mut Turn<'_>);
    /// Returns whether the frame was queued on a route to the peer.
    fn send(&mut self, peer: &str, frame: &Frame, turn: &mut Turn<'_>) -> bool;
    fn publish(&mut self, event: &AgentEvent, reaches_nats_peers: bool, turn: &mut Turn<'_>);
    /// Tells all shards that the calls to an inbox will not be answered.
    fn report_loss(&mut self, account: &str, inbox: &str, loss: Loss, turn: &mut Turn<'_>);
}

/// Another ringbolt server of the cluster.
#[derive(Default, Debug)]
pub(super) struct Peer {
    /// Its agents by slot, as of its version `received`.
    pub agents: BTreeMap<u32, Place>,
    pub received: u64,
    /// Some of its agents did not fit in memory.
    pub is_partial: bool,
    pub silent_ticks: u64,
    pub ticks_until_heartbeat: u64,
    /// The version of this server that it has confirmed.
    pub confirmed: u64,
    /// The last round that carried changes, and whether it is unanswered.
    pub round: u64,
    pub is_waiting: bool,
    /// The unanswered calls that it has reported.
    pub running: Counts,
    /// The version of this server's calls that it was sent last, and the heartbeats since the last tick.
    pub running_version: u64,
    pub heartbeats: u32,
}

#[derive(Default, Debug)]
pub struct Engine {
    pub(super) tag: String,
    pub(super) server_name: String,
    pub(super) zone: String,
    pub(super) lease_key: [u64; 4],
    pub(super) registrations: u64,
    pub(super) rounds: u64,
    pub(super) directory: Directory,
    pub(super) owned: Owned,
    pub(super) running: Running,
    pub(super) peers: BTreeMap<String, Peer>,
    /// The agents of lost peers, which are removed one at a time.
    pub(super) lost: Vec<BTreeMap<u32, Place>>,
}

impl Engine {
    pub fn new(tag: &str, server_name: &str, zone: &str, lease_key: [u64; 4]) -> Engine {
        let [tag, server_name, zone] = [tag, server_name, zone].map(str::to_owned);
        Engine { tag, server_name, zone, lease_key, ..Engine::default() }
    }

    /// Does one bounded piece of work, and returns whether there was any. Removals precede all input, so a
    /// lookup never returns an agent that is known to be gone.
    pub fn step(&mut self, inputs: &mut VecDeque<Input>, host: &mut impl Host, turn: &mut Turn<'_>) -> bool {
        if let Some(agents) = self.lost.last_mut() {
            match agents.pop_first() {
                Some((_, place)) => self.directory.remove(&place, "node_lost"),
                None => _ = self.lost.pop(),
            }
        } else if let Some(slot) = self.owned.first_expired(turn.now) {
            turn.counters.add(Counter::RegistryExpired, 1);
            self.owned.remove(slot, "expired", &mut self.directory);
        } else {
            match inputs.pop_front() {
                None => return false,
                Some(Input::Request(request)) => self.serve(request, host, turn),
                Some(Input::Frame { peer, bytes, .. }) => self.receive(&peer, &bytes, host, turn),
                Some(Input::Started(callee)) => self.running.start(callee, &mut self.directory),
                Some(Input::Ended(callee, outcome)) => {
                    self.running.end(&callee, &mut self.directory);
                    self.directory.judge(&callee, outcome, turn.now);
                }
                Some(Input::Closed(client)) => {
                    if let Some(slot) = self.owned.first_bound_to(client) {
                        self.owned.remove(slot, "disconnected", &mut self.directory);
                        inputs.push_front(Input::Closed(client));
                    }
                }
            }
        }
        for event in std::mem::take(&mut self.directory.events) {
            // This also pays for updating the indexes.
            turn.charge(event.agent.len() / 2);
            host.publish(&event, self.is_first_of_cluster(), turn);
        }
        for (account, inbox, loss) in std::mem::take(&mut self.directory.losses) {
            if self.running.has_calls_to(&account, &inbox) {
                host.report_loss(&account, &inbox, loss, turn);
            }
        }
        true
    }

    pub fn bytes(&self) -> usize {
        self.directory.bytes
    }

    pub fn refresh_gauges(&self, counters: &mut Counters) {
        let own = self.owned.by_number.len();
        counters.set(Counter::RegistryAgents, own as u64);
        counters.set(Counter::RegistryPeerAgents, (self.directory.count - own) as u64);
        counters.set(Counter::RegistryBytes, self.bytes() as u64);
    }

    pub fn check(&self) {
        self.owned.check();
        let copies = self.peers.values().map(|peer| &peer.agents).chain(&self.lost).map(BTreeMap::len);
        assert_eq!(self.directory.count, self.owned.by_number.len() + copies.sum::<usize>(), "agents");
        assert_eq!(
            self.bytes(),
            self.directory.tables.values().map(|table| table.bytes).sum::<usize>(),
            "memory"
        );
    }
}
