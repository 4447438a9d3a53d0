//! The work budget of a turn, in the shard's steps of about 50 ns.

use std::task::Poll;

const BYTES_PER_STEP: usize = 256;

/// The remaining steps, negative after overspending. An operation that may take many steps is resumable: it
/// returns [`Poll::Pending`] when the budget is spent, and is called again with the same arguments.
#[derive(Clone, Copy, Debug)]
pub struct Budget(pub i64);

impl Budget {
    pub fn unbounded() -> Budget {
        Budget(i64::MAX)
    }

    pub fn charge(&mut self, steps: usize) {
        self.0 -= steps as i64;
    }

    /// Charges for copying a message of this size.
    pub fn charge_bytes(&mut self, bytes: usize) {
        self.charge(4 + bytes / BYTES_PER_STEP);
    }

    pub fn is_spent(self) -> bool {
        self.0 <= 0
    }

    /// Runs `work` with at least one step, so that it advances even if earlier work has spent the budget.
    pub fn overdraw<R>(&mut self, work: impl FnOnce(&mut Budget) -> R) -> R {
        let lent = (1 - self.0).max(0);
        self.0 += lent;
        let result = work(self);
        self.0 -= lent;
        result
    }

    /// Runs `work` with at most `steps` of the budget.
    pub fn portion<R>(&mut self, steps: i64, work: impl FnOnce(&mut Budget) -> R) -> R {
        let kept = self.0 - self.0.min(steps);
        self.0 -= kept;
        let result = work(self);
        self.0 += kept;
        result
    }

    /// Charges `steps`, or returns [`Poll::Pending`] without charging if the budget is already spent.
    pub fn take(&mut self, steps: usize) -> Poll<()> {
        if self.is_spent() {
            return Poll::Pending;
        }
        self.charge(steps);
        Poll::Ready(())
    }
}
