//! The token bucket behind `rate_limit_bps`.

use crate::base::time::SECOND;

#[derive(Debug, Default)]
pub struct Bucket {
    /// The tokens missing from a full bucket, in billionths of a bit.
    spent: u128,
    /// The monotonic time at which `spent` was computed.
    updated_at: u64,
}

impl Bucket {
    /// Takes the tokens for a message, or returns the monotonic time at which they will be available. A
    /// message larger than `burst` bytes waits for a full bucket and overdraws it.
    #[inline(never)]
    pub fn take(&mut self, bytes: usize, burst: usize, bits_per_second: u64, now: u64) -> Result<(), u64> {
        let rate = u128::from(bits_per_second);
        let tokens = |bytes| bytes as u128 * u128::from(8 * SECOND);
        self.spent = self.spent.saturating_sub(rate * u128::from(now - self.updated_at));
        self.updated_at = now;
        let shortfall = self.spent.saturating_sub(tokens(burst.saturating_sub(bytes)));
        if shortfall > 0 {
            return Err(now.saturating_add(shortfall.div_ceil(rate).try_into().unwrap_or(u64::MAX)));
        }
        self.spent += tokens(bytes);
        Ok(())
    }
}
