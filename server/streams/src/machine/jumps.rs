//! Stores the [jumps of the clock](crate::base::jumps) as bookmarks, so that checkpoints, catch-up and
//! backups carry them without a change of their formats. [`Machine::jumps`] is derived from those.

use super::bookmarks::{JUMPS, PAUSES, Shift};
use super::state::Machine;
use crate::base::group_protocol::GROUP_CONSUMER;
use crate::base::jumps::{JUMPS_MAX, Jump, Jumps};
use crate::base::time::Time;
use crate::consumer::state::{Consumer, Definition};

impl Machine {
    /// See [`Jumps::since`].
    #[inline]
    pub fn jumped_since(&self, sequence: u64) -> u64 {
        self.jumps.as_ref().map_or(0, |jumps| jumps.since(sequence))
    }

    /// Derives the jumps from the bookmarks, and from the one that this node has proposed.
    pub fn load_jumps(&mut self, proposed: Option<Jump>) {
        self.jumps = Jumps::new(self.stored_jumps(), proposed);
    }

    /// Applies `Command::ClockJump`.
    pub(super) fn apply_jump(&mut self, time: u64, first: u64, nanos: i64) {
        if nanos < 0 {
            self.undo_jumps(time, nanos.unsigned_abs());
        } else {
            if self.stored_jumps().count() >= JUMPS_MAX
                && let Some(least) = self.stored_jumps().min_by_key(|it| (it.last >= self.first(), it.nanos))
            {
                JUMPS.of(&least.to).remove(&mut self.counters.positions);
            }
            self.store_jump(Jump { first, last: self.counters.last, nanos: nanos.unsigned_abs(), to: time });
            self.counters.stepped = (self.counters.last, time);
        }
        self.move_pauses(time, nanos);
        self.load_jumps(None);
    }

    /// Moves the stored ends of a queue's pauses. Each replica does that itself, because a jump often costs
    /// the leader its role before it could log them again.
    fn move_pauses(&mut self, time: u64, nanos: i64) {
        PAUSES.update(&mut self.counters.positions, |until| Some(until.saturating_add_signed(nanos)));
        let Some(key) = self.consumers.find(GROUP_CONSUMER) else { return };
        let Consumer { definition, config, is_logged, .. } = &*self.consumers.all[key];
        let remaining = config.pause_remaining(time.saturating_add_signed(-nanos));
        if config.delivers_tasks() && remaining > 0 {
            let mut config = config.clone();
            config.set_pause(Some(Time(time.saturating_add(remaining))));
            let definition = Definition { config: config.to_json().to_string(), ..*definition };
            self.consumers.define(definition, *is_logged);
        }
    }

    /// A step back by `nanos` to `time` takes back the jumps beyond that time, the latest first.
    fn undo_jumps(&mut self, time: u64, mut nanos: u64) {
        for jump in Vec::from_iter(self.stored_jumps().filter(|jump| jump.to > time)).into_iter().rev() {
            let undone = nanos.min(jump.nanos);
            nanos -= undone;
            JUMPS.of(&jump.to).remove(&mut self.counters.positions);
            if undone < jump.nanos {
                self.store_jump(Jump {
                    nanos: jump.nanos - undone,
                    to: jump.to.saturating_sub(undone),
                    ..jump
                });
            }
            self.has_undone_jump = true;
        }
    }

    fn store_jump(&mut self, Jump { first, last, nanos, to }: Jump) {
        JUMPS.of(&to).set(&mut self.counters.positions, Shift { first, last, nanos });
    }

    fn stored_jumps(&self) -> impl Iterator<Item = Jump> {
        let entries = JUMPS.iter(&self.counters.positions);
        entries.map(|(_, to, Shift { first, last, nanos })| Jump { first, last, nanos, to })
    }
}
