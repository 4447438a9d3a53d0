//! The token bucket behind `rate_limit_bps`.

use crate::base::time::SECOND;

#[derive(Debug, Default)]
pub struct Bucket {
    /// What is missing from a full bucket, in billionths of a bit, and when that was so.
    spent: u128,
    at: u64,
}

impl Bucket {
    /// Takes the tokens for a message, or returns when they are there. A message that exceeds the burst
    /// waits for a full bucket and leaves a debt.
    #[inline(never)]
    pub fn take(&mut self, bytes: usize, burst: usize, bits_a_second: u64, now: u64) -> Result<(), u64> {
        let (rate, tokens) = (u128::from(bits_a_second), |bytes| bytes as u128 * u128::from(8 * SECOND));
        (self.spent, self.at) = (self.spent.saturating_sub(rate * u128::from(now - self.at)), now);
        let lacking = self.spent.saturating_sub(tokens(burst.saturating_sub(bytes)));
        if lacking > 0 {
            return Err(now.saturating_add(lacking.div_ceil(rate).try_into().unwrap_or(u64::MAX)));
        }
        self.spent += tokens(bytes);
        Ok(())
    }
}
