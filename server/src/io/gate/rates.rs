//! Rates by the generic cell rate algorithm (ITU-T I.371): one time for each key, in a table of fixed size.

use ringbolt_shard::Nanos;

const SETS: usize = 16 << 10;
const WAYS: usize = 4;

/// So many in a time.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    each_nanos: u64,
    /// Those of so long a time may come at once.
    burst_nanos: u64,
}

impl Rate {
    /// A `count` of 0 is any number.
    pub fn new(count: usize, nanos: u64, burst_nanos: u64) -> Rate {
        Rate { each_nanos: nanos.checked_div(count as u64).unwrap_or(0), burst_nanos }
    }

    /// Whether there may be one more, if those so far are paid for at `due`.
    pub fn allows(self, due: Nanos, now: Nanos) -> bool {
        due.0.saturating_sub(now.0) + self.each_nanos <= self.burst_nanos
    }

    /// Counts one. What was not allowed is owed, up to another burst.
    pub fn count(self, due: &mut Nanos, now: Nanos) {
        due.0 = (due.0.max(now.0) + self.each_nanos).min(now.0 + 2 * self.burst_nanos);
    }
}

/// When what each key has done is paid for. Keys are hashes that nobody can choose. Where there is no room,
/// the one that owes least is forgotten: a crowd of new addresses wipes no debt.
#[derive(Default, Debug)]
pub struct Dues {
    /// None until one is needed.
    sets: Vec<[[u64; 2]; WAYS]>,
}

impl Dues {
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
