//! Completes the changes of a controller whose tenure is over.
//!
//! A change that has had no effect goes to the next leader. A change whose record is proposed waits until
//! this node's replica of the metadata has applied that record or has found it overwritten.

use super::changes::{is_published, release};
use super::state::{Change, ControllerState, Stage};
use crate::base::members::METADATA;
use crate::base::node::NodeId;
use crate::base::time::SECOND;
use crate::cluster::node_health::Peer;
use crate::cluster::wire::Request;
use crate::context::turn::Turn;
use crate::engine::catalogue::Catalogue;
use crate::engine::cluster::metadata_copy::Metadata;
use crate::stream::replica::clustered::DecidedRecord;
use std::collections::BTreeMap;

/// How long past its deadline a change waits for the decision about its record.
const UNDECIDED_NANOS: u64 = 4 * SECOND;

impl ControllerState {
    pub fn on_decided(&mut self, record: DecidedRecord) {
        if record.tenure != self.tenure() {
            return;
        }
        if record.is_committed {
            self.committed_sequence = record.sequence;
        } else if self.abandoned_sequence.is_none_or(|first| record.sequence < first) {
            self.abandoned_sequence = Some(record.sequence);
        }
    }

    /// Answers or passes on the changes of an ended tenure. Returns whether any are left.
    pub fn wind_up(
        &mut self,
        metadata: &Metadata,
        peers: &BTreeMap<NodeId, Peer>,
        catalogue: &mut Catalogue,
        turn: &mut Turn<'_>,
    ) -> bool {
        let now = turn.clock.now;
        for change in std::mem::take(&mut self.changes) {
            turn.budget.charge(2);
            let Stage::Publishing(sequence) = change.stage else {
                change.pass_on(catalogue, turn);
                continue;
            };
            let is_late = change.deadline <= now || turn.common.is_shutting_down;
            if self.abandoned_sequence.is_some_and(|first| first <= sequence) {
                change.pass_on(catalogue, turn);
            } else if sequence <= self.committed_sequence && is_published(sequence, is_late, metadata, peers)
            {
                release(&change.call, catalogue);
                let record = metadata.streams.get(&change.group);
                change.answer_success(record, turn);
            } else if now < change.deadline + UNDECIDED_NANOS {
                self.changes.push(change);
            } else {
                // This node has lost the majority. An error would claim that the change has had no effect.
                release(&change.call, catalogue);
            }
        }
        !self.changes.is_empty()
    }
}

impl Change {
    fn pass_on(self, catalogue: &mut Catalogue, turn: &mut Turn<'_>) {
        if self.stage != Stage::Loading {
            release(&self.call, catalogue);
        }
        // A stream repeats its request for adoption by itself.
        let is_adoption = matches!(self.stage, Stage::Publishing(_)) && self.call.kind.is_empty();
        if !is_adoption {
            Request::Call(Box::new(self.call), 0).submit(METADATA, turn);
        }
    }
}
