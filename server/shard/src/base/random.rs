//! A small seeded random generator for load balancing. Not for secrets.

/// SplitMix64 (Steele, Lea, Flood 2014).
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(seed)
    }

    #[inline]
    pub fn number(&mut self) -> u64 {
        self.skip(1);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Passes over so many numbers.
    #[inline]
    pub(crate) fn skip(&mut self, numbers: usize) {
        self.0 = self.0.wrapping_add((numbers as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    }

    /// Uniform in `0..bound`, up to a bias of `bound / 2^32`.
    #[inline]
    pub fn below(&mut self, bound: u32) -> u32 {
        assert!(bound > 0, "empty range");
        (((self.number() >> 32) * u64::from(bound)) >> 32) as u32
    }
}

/// FNV-1a with a final mix. Servers of all versions and platforms must agree on it.
pub fn stable_hash(seed: u64, bytes: &[u8]) -> u64 {
    let step = |hash: u64, &byte: &u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    Random::new(bytes.iter().fold(seed ^ 0xcbf2_9ce4_8422_2325, step)).number()
}

#[cfg(test)]
mod tests {
    use super::Random;

    #[test]
    fn choices_stay_in_bounds_and_reach_every_value() {
        let mut random = Random::new(1);
        let mut seen = [0u32; 7];
        (0..7000).for_each(|_| seen[random.below(7) as usize] += 1);
        assert!(seen.iter().all(|&count| count > 800), "{seen:?}");
    }
}
