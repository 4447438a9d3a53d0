//! Rate limiting by the generic cell rate algorithm (ITU-T I.371): one timestamp per key, in a fixed-size
//! table.

use ringbolt_shard::Nanos;

const SETS: usize = 16 << 10;
const WAYS: usize = 4;

#[derive(Clone, Copy, Debug)]
pub struct Rate {
    each_nanos: u64,
    /// A burst may use the allowance of this much time.
    burst_nanos: u64,
}

impl Rate {
    /// A `count` of 0 means unlimited.
    pub fn new(count: usize, nanos: u64, burst_nanos: u64) -> Rate {
        Rate { each_nanos: nanos.checked_div(count as u64).unwrap_or(0), burst_nanos }
    }

    /// Whether one more event conforms, given the theoretical arrival time `due`.
    pub fn allows(self, due: Nanos, now: Nanos) -> bool {
        due.0.saturating_sub(now.0) + self.each_nanos <= self.burst_nanos
    }

    /// Counts an event. Excess events accumulate as debt, up to one more burst.
    pub fn count(self, due: &mut Nanos, now: Nanos) {
        due.0 = (due.0.max(now.0) + self.each_nanos).min(now.0 + 2 * self.burst_nanos);
    }
}

/// Theoretical arrival times by keyed hash. A full set evicts the entry with the least debt, so a flood of
/// new addresses cannot clear a block.
#[derive(Default, Debug)]
pub struct RateTable {
    /// Allocated on first use.
    sets: Vec<[[u64; 2]; WAYS]>,
}

impl RateTable {
    pub fn allows(&self, key: u64, rate: Rate, now: Nanos) -> bool {
        let mut set = self.sets.get(key as usize % SETS).into_iter().flatten();
        set.find(|[known, _]| *known == key).is_none_or(|&[_, due]| rate.allows(Nanos(due), now))
    }

    pub fn count(&mut self, key: u64, rate: Rate, now: Nanos) {
        if self.sets.is_empty() {
            self.sets = vec![[[0; 2]; WAYS]; SETS];
        }
        let set = &mut self.sets[key as usize % SETS];
        let entry = set.iter_mut().min_by_key(|[known, due]| (*known != key, *due)).expect("a set has ways");
        let mut due = if entry[0] == key { Nanos(entry[1]) } else { now };
        rate.count(&mut due, now);
        *entry = [key, due.0];
    }
}
