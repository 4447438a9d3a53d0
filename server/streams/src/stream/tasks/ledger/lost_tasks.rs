//! What the ledger keeps in memory for a task that needs a damaged record.

use std::collections::{BTreeSet, VecDeque};

use compact_str::CompactString;

use crate::stream::tasks::damage::Damage;

const LOSS_BYTES: usize = 320;

#[derive(Debug)]
pub struct Loss {
    pub id: CompactString,
    pub position: u64,
    pub damage: Damage,
    /// The proposal number of the latest attempt to store the failure, and the monotonic time of its check.
    pub command: u64,
    pub check_at: u64,
}

/// The lost tasks whose failure may not be stored yet.
#[derive(Debug, Default)]
pub struct Losses {
    pub positions: BTreeSet<u64>,
    pub checks: VecDeque<Loss>,
}

impl Losses {
    pub fn contains(&self, position: u64) -> bool {
        self.positions.contains(&position)
    }

    pub fn due(&self) -> Option<u64> {
        self.checks.front().map(|loss| loss.check_at)
    }

    pub fn bytes(&self) -> usize {
        self.checks.len() * LOSS_BYTES
    }
}
