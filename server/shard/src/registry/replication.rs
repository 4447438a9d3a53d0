//! Copies each server's agents to its peers, and drops those of a peer that is lost.
//!
//! One frame of changes per peer is in transit at a time. Every acknowledgement, also that of a heartbeat,
//! names the version that the peer has, and the next frame starts there. That one rule covers new peers, lost
//! frames and peers that have dropped this server's agents.

use super::api::SECOND;
use super::directory::Directory;
use super::engine::{Engine, Host, Peer};
use super::notes::{Change, Frame, Note, Request};
use super::running::replace_report;
use super::table::Agent;
use crate::base::ids::TICK_NANOS;
use crate::event::turn::Turn;
use crate::metrics::Counter;
use std::collections::BTreeSet;

/// Time is counted in ticks, so that a server that was itself paused does not blame its peers.
const HEARTBEAT_TICKS: u64 = SECOND / TICK_NANOS;
const SILENT_TICKS_MAX: u64 = 6 * HEARTBEAT_TICKS;
/// Limit on the heartbeats that are sent early because calls have started or ended.
const HEARTBEATS_PER_TICK_MAX: u32 = 4;

impl Engine {
    /// Sets the peers to which a route is up.
    pub fn set_peers(&mut self, tags: &BTreeSet<&str>) {
        let unreachable = self.peers.extract_if(.., |tag, _| !tags.contains(tag.as_str()));
        for (_, mut peer) in unreachable {
            replace_report(&mut peer.running, Vec::new(), &mut self.directory);
            self.lost.push(peer.agents);
        }
        tags.iter().for_each(|&tag| _ = self.peers.entry(tag.to_owned()).or_default());
    }

    pub fn tick(&mut self, bytes_max: usize) {
        for peer in self.peers.values_mut() {
            peer.silent_ticks += 1;
            peer.heartbeats = 0;
            peer.ticks_until_heartbeat = peer.ticks_until_heartbeat.saturating_sub(1);
            let is_lost = peer.silent_ticks == SILENT_TICKS_MAX;
            if is_lost {
                replace_report(&mut peer.running, Vec::new(), &mut self.directory);
                self.lost.push(std::mem::take(&mut peer.agents));
            }
            if is_lost || peer.is_partial && self.directory.bytes < bytes_max / 4 * 3 {
                (peer.received, peer.is_partial) = (0, false);
            }
        }
    }

    /// Sends the changes and heartbeats that are due, first to the peer that has waited longest. Returns
    /// whether the budget ran out.
    pub fn replicate(&mut self, host: &mut impl Host, turn: &mut Turn<'_>) -> bool {
        let lags = |peer: &Peer| !peer.is_waiting && peer.confirmed < self.owned.version;
        let needs_heartbeat = |peer: &Peer| {
            peer.ticks_until_heartbeat == 0
                || peer.running_version != self.running.version && peer.heartbeats < HEARTBEATS_PER_TICK_MAX
        };
        loop {
            let due = self.peers.iter_mut().filter(|(_, peer)| lags(peer) || needs_heartbeat(peer));
            let Some((tag, peer)) = due.min_by_key(|(_, peer)| peer.round) else { return false };
            let (round, after) = (self.rounds + 1, peer.confirmed);
            let (mut changes, mut until, mut running) = (Vec::new(), after, Vec::new());
            if lags(peer) {
                (peer.round, peer.is_waiting) = (round, true);
                (changes, until) = self.owned.changes_after(after, &self.directory);
            } else {
                (running, peer.running_version) = (self.running.report(), self.running.version);
                peer.heartbeats += 1;
            }
            (self.rounds, peer.ticks_until_heartbeat) = (round, HEARTBEAT_TICKS);
            host.send(tag, &Frame::Changes { round, after, until, changes, running }, turn);
            if !turn.has_budget() {
                return true;
            }
        }
    }

    pub(super) fn receive(&mut self, tag: &str, bytes: &[u8], host: &mut impl Host, turn: &mut Turn<'_>) {
        turn.charge(bytes.len() / 8);
        let Ok(frame) = serde_json::from_slice(bytes) else {
            return turn.counters.add(Counter::DropsLink, 1);
        };
        let peer = self.peers.entry(tag.to_owned()).or_default();
        peer.silent_ticks = 0;
        match frame {
            Frame::Changes { round, after, until, changes, running } => {
                if changes.is_empty() {
                    turn.charge(4 * peer.running.len());
                    replace_report(&mut peer.running, running, &mut self.directory);
                }
                if after == peer.received {
                    peer.received = until;
                    let bytes_max = host.limits().registry_bytes_max();
                    changes.into_iter().for_each(|change| peer.apply(change, &mut self.directory, bytes_max));
                }
                host.send(tag, &Frame::Ack { round, version: peer.received }, turn);
            }
            Frame::Ack { round, version } if round >= peer.round => {
                (peer.confirmed, peer.is_waiting) = (version, false);
            }
            Frame::Forward(request) => {
                let request = Request { is_direct: false, ..request };
                let answer = self.answer(&request, host.limits(), turn);
                if request.asker.reply.is_some() || answer.is_err() {
                    host.send(tag, &Frame::Reply(request.asker, answer), turn);
                }
            }
            Frame::Reply(asker, answer) if usize::from(asker.client.shard) < host.limits().shards => {
                host.tell(asker.client.shard, Note::Reply(asker, answer), turn);
            }
            Frame::Ack { .. } | Frame::Reply(..) => {}
        }
    }

    /// Whether this server is the one that reports events to nats-server peers.
    pub(super) fn is_first_of_cluster(&self) -> bool {
        self.peers.iter().find(|(_, peer)| peer.is_alive()).is_none_or(|(tag, _)| self.tag < *tag)
    }
}

impl Peer {
    pub fn is_alive(&self) -> bool {
        self.silent_ticks < SILENT_TICKS_MAX
    }

    /// Whether this server knows that its copy may be wrong.
    pub fn is_stale(&self) -> bool {
        self.is_partial || !self.agents.is_empty() && self.silent_ticks > 2 * HEARTBEAT_TICKS
    }

    fn apply(&mut self, (slot, change): (u32, Change), directory: &mut Directory, bytes_max: usize) {
        match (change, self.agents.get(&slot)) {
            (Change::Status(status), Some(place)) => directory.set_status(place, status),
            (Change::Status(_), None) => {}
            (Change::Vacant(reason), _) => self.vacate(slot, &reason, directory),
            (Change::Agent(profile, status), Some(place))
                if directory.agent(place).profile.id == profile.id =>
            {
                directory.set_status(place, status);
            }
            (Change::Agent(profile, status), _) => {
                self.vacate(slot, "unknown", directory);
                if directory.bytes + profile.bytes() > bytes_max {
                    self.is_partial = true;
                } else {
                    self.agents.insert(slot, directory.insert(Agent::new(*profile, status)));
                }
            }
        }
    }

    fn vacate(&mut self, slot: u32, reason: &str, directory: &mut Directory) {
        if let Some(place) = self.agents.remove(&slot) {
            directory.remove(&place, reason);
        }
    }
}
