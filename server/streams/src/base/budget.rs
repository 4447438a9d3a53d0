//! What a turn may cost, in the shard's steps of about 50 ns.

use std::task::Poll;

const BYTES_A_STEP: usize = 256;

/// Steps that are left. What may take many is resumable: it returns [`Poll::Pending`] when they are spent,
/// and is called again with the same arguments.
#[derive(Clone, Copy, Debug)]
pub struct Budget(pub i64);

impl Budget {
    pub fn unbounded() -> Budget {
        Budget(i64::MAX)
    }

    pub fn charge(&mut self, steps: usize) {
        self.0 -= steps as i64;
    }

    /// For copying a message of so many bytes.
    pub fn charge_bytes(&mut self, bytes: usize) {
        self.charge(4 + bytes / BYTES_A_STEP);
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

    /// Charges, unless nothing is left.
    pub fn take(&mut self, steps: usize) -> Poll<()> {
        if self.is_spent() {
            return Poll::Pending;
        }
        self.charge(steps);
        Poll::Ready(())
    }
}
