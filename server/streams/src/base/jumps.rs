//! Keeps the length of durations when the wall clock jumps ahead, as it does when NTP corrects a late clock.
//!
//! Timestamps and the ends of durations are stored as Unix times, in more records than a jump could rewrite.
//! A stream therefore logs only the jump, with the sequences that were stored before it, and whoever reads a
//! time from such a message adds the jump. That costs one command per stream, gives all replicas the same
//! result, and survives restarts and backups. The server follows the new time at once, because callers,
//! certificates and cron patterns name real times.

/// Beyond so many jumps, a stream forgets one that concerns no message, or else the shortest.
pub const JUMPS_MAX: usize = 8;

/// The messages from `first` to `last` were stored by a clock that then jumped by `nanos`, to the time `to`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Jump {
    pub first: u64,
    pub last: u64,
    pub nanos: u64,
    pub to: u64,
}

impl Jump {
    fn since(&self, sequence: u64) -> u64 {
        if (self.first..=self.last).contains(&sequence) { self.nanos } else { 0 }
    }
}

/// The jumps of one stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Jumps {
    /// Unused places have no length.
    applied: [Jump; JUMPS_MAX],
    /// The leader has the new time before its log has the jump, so it counts this one too.
    proposed: Option<Jump>,
}

impl Jumps {
    /// `None` if there is no jump.
    pub fn new(applied: impl Iterator<Item = Jump>, proposed: Option<Jump>) -> Option<Box<Jumps>> {
        let mut jumps = Jumps { proposed, ..Jumps::default() };
        jumps.applied.iter_mut().zip(applied).for_each(|(place, jump)| *place = jump);
        (jumps != Jumps::default()).then(|| Box::new(jumps))
    }

    /// The jumps on which all replicas agree. Only these may decide the result of a command.
    pub fn applied(&self) -> Jumps {
        Jumps { proposed: None, ..*self }
    }

    pub fn has_proposed(&self) -> bool {
        self.proposed.is_some()
    }

    fn all(&self) -> impl Iterator<Item = &Jump> {
        self.applied.iter().chain(&self.proposed)
    }

    /// How far the clock has jumped since it stamped the message with this sequence.
    pub fn since(&self, sequence: u64) -> u64 {
        self.all().fold(0, |sum, jump| sum.saturating_add(jump.since(sequence)))
    }

    /// The part of [`Jumps::since`] that is not applied yet.
    pub fn proposed_since(&self, sequence: u64) -> u64 {
        self.proposed.map_or(0, |jump| jump.since(sequence))
    }

    /// The deadline of a task's job. A job that was on its way to the queue during a jump shows that by a
    /// deadline in the time that was skipped.
    pub fn job_deadline(&self, sequence: u64, deadline: u64, named: Option<u64>) -> u64 {
        let has_overtaken = |jump: &&Jump| {
            sequence > jump.last && (jump.to.saturating_sub(jump.nanos)..jump.to).contains(&deadline)
        };
        let skipped = self.all().find(has_overtaken).map_or(0, |jump| jump.nanos);
        moved(deadline, self.since(sequence).saturating_add(skipped), named)
    }

    /// The time after the latest jump, or 0.
    pub fn latest(&self) -> u64 {
        self.all().map(|jump| jump.to).max().unwrap_or(0)
    }
}

/// The end of a duration after jumps of `nanos`. It does not move beyond a time that the caller has `named`.
pub fn moved(end: u64, nanos: u64, named: Option<u64>) -> u64 {
    end.saturating_add(nanos).min(named.unwrap_or(u64::MAX)).max(end)
}
