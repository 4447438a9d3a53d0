//! Which incidents whoever runs the server is told of.

use super::turn::Turn;
use crate::base::ids::ConnectionId;
use crate::monitoring::incidents::{Incident, LINES_MAX, LogLimiter, Severity};

/// Which lines a shard writes.
#[derive(Default, Debug)]
pub struct IncidentLog {
    ration: LogLimiter,
    left_out: u64,
    /// In which second it was last told how many were left out.
    caught_up: u64,
}

impl IncidentLog {
    /// Tells of one if `may`, and the shard has not told of too many.
    #[cold]
    pub fn report(
        &mut self,
        connection: ConnectionId,
        severity: Severity,
        may: bool,
        words: impl FnOnce() -> String,
        turn: &mut Turn<'_>,
    ) {
        if may && self.ration.take(turn.now, LINES_MAX) {
            let words = words();
            turn.effects.incidents.push(Incident { connection: Some(connection), severity, words });
        } else {
            self.left_out += 1;
        }
    }

    /// Tells how many it did not tell of, once a second.
    pub fn catch_up(&mut self, turn: &mut Turn<'_>) {
        let second = turn.now.0 / 1_000_000_000;
        if self.left_out > 0 && self.caught_up != second {
            self.caught_up = second;
            let left_out = std::mem::take(&mut self.left_out);
            let words = format!("{left_out} more lines about clients were left out");
            turn.effects.incidents.push(Incident { connection: None, severity: Severity::Notice, words });
        }
    }
}
