//! The controller's turn.

use super::state::Controller;
use crate::context::turn::Turn;
use crate::engine::cluster::metadata_copy::TOMBSTONES_KEPT;
use crate::machine::command::Command;
use crate::stream::waiters::Waiter;

impl Controller<'_> {
    /// Heartbeats wake the controller, so it needs no timer. Returns whether it has more to do at once.
    pub fn work(&mut self, turn: &mut Turn<'_>) -> bool {
        if !std::mem::take(&mut self.state.is_woken) {
            return false;
        }
        let read = self.metadata.read;
        self.state.proposed.retain(|_, proposed| proposed.sequence > read);
        self.advance_changes(turn);
        // The other decisions depend on the records of the nodes.
        if self.state.last_node_sequence > read {
            return false;
        }
        self.assign_metadata(turn);
        self.record_nodes(turn);
        self.record_releases(turn);
        self.remove_tombstones(turn);
        self.state.is_woken = turn.share(i64::MAX, |turn| self.sweep(turn));
        self.state.is_woken
    }

    fn remove_tombstones(&mut self, turn: &Turn<'_>) {
        let tombstones = &self.metadata.tombstones;
        let applied_by = |node| self.peers.get(&node).map_or(0, |peer| peer.beat.applied);
        let applied = self.metadata.members().map(|(node, _)| applied_by(node)).min().unwrap_or(0);
        if tombstones.len() > 2 * TOMBSTONES_KEPT
            && tombstones[TOMBSTONES_KEPT].0 <= applied
            && self.stream.log.is_empty()
        {
            let sequences = tombstones.range(..TOMBSTONES_KEPT).map(|&(sequence, _)| sequence).collect();
            self.stream.log.propose(turn.clock.unix, &Command::Release(sequences), Waiter::Nobody);
        }
    }
}
