//! Logs changes of leadership at a limited rate, because one failure can change thousands of leaders.

use super::host::Host;
use crate::base::time::SECOND;
use std::fmt::Arguments;

const LINES_PER_SECOND: u64 = 32;

#[derive(Debug, Default)]
pub struct ElectionLog {
    /// The monotonic time at which the current second ends.
    ends_at: u64,
    /// The changes in that second, logged or not.
    changes: u64,
}

impl ElectionLog {
    pub fn write(&mut self, is_warning: bool, text: Arguments<'_>, now: u64, host: &mut dyn Host) {
        self.summarise(now, host);
        if self.changes == 0 {
            self.ends_at = now + SECOND;
        }
        self.changes += 1;
        if self.changes <= LINES_PER_SECOND {
            host.log(is_warning, text);
        }
    }

    /// Once a second has ended, logs how many of its lines were left out. Returns when to call it again.
    pub fn summarise(&mut self, now: u64, host: &mut dyn Host) -> Option<u64> {
        let omitted = self.changes.saturating_sub(LINES_PER_SECOND);
        if now < self.ends_at {
            return (omitted > 0).then_some(self.ends_at);
        }
        self.changes = 0;
        if omitted > 0 {
            host.log(false, format_args!("{omitted} further changes of leadership were not logged"));
        }
        None
    }
}
