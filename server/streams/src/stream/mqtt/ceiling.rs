//! Bounds the records that a full store still takes.

const MARGIN_BYTES: u64 = 4 << 20;

#[derive(Debug, Default)]
pub struct Ceiling {
    /// What the limits permit, or the stream's least size since they were lowered below that.
    base: Option<u64>,
}

impl Ceiling {
    pub fn review(&mut self, bytes: u64, permitted: u64) {
        self.base = Some(self.base.unwrap_or(bytes).min(bytes).max(permitted));
    }

    pub fn is_exceeded(&self, bytes: u64) -> bool {
        self.base.is_some_and(|base| bytes.saturating_sub(base) > base / 4 + MARGIN_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::Ceiling;

    #[test]
    fn a_lower_limit_leaves_a_margin_that_growth_does_not_move() {
        let mut ceiling = Ceiling::default();
        for (megabytes, permitted, is_exceeded) in [
            (100, 200, false),
            (100, 8, false),
            (129, 8, false),
            (130, 8, true),
            (1, 8, false),
            (15, 8, true),
        ] {
            ceiling.review(megabytes << 20, permitted << 20);
            assert_eq!(ceiling.is_exceeded(megabytes << 20), is_exceeded, "{megabytes}");
        }
    }
}
