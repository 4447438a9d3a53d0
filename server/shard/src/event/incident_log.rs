//! Limits the rate of a shard's log lines about clients.

use super::turn::Turn;
use crate::base::ids::ConnectionId;
use crate::monitoring::incidents::{Incident, LINES_MAX, LogLimiter, Severity};

#[derive(Default, Debug)]
pub struct IncidentLog {
    limiter: LogLimiter,
    left_out: u64,
    /// The second in which suppressed lines were last reported.
    caught_up: u64,
    warned: Option<u64>,
}

impl IncidentLog {
    /// Logs an incident if `may` is set and the shard is within its limit.
    #[cold]
    pub fn report(
        &mut self,
        connection: ConnectionId,
        severity: Severity,
        may: bool,
        words: impl FnOnce() -> String,
        turn: &mut Turn<'_>,
    ) {
        if may && self.limiter.take(turn.now, LINES_MAX) {
            let words = words();
            turn.effects.incidents.push(Incident { connection: Some(connection), severity, words });
        } else {
            self.left_out += 1;
        }
    }

    /// Logs a warning that concerns no single connection, at most once per second.
    pub fn warn(&mut self, words: impl FnOnce() -> String, turn: &mut Turn<'_>) {
        let second = turn.now.0 / 1_000_000_000;
        if self.warned.replace(second) != Some(second) {
            turn.effects.incidents.push(Incident {
                connection: None,
                severity: Severity::Warning,
                words: words(),
            });
        }
    }

    /// Logs the number of suppressed lines, at most once per second.
    pub fn catch_up(&mut self, turn: &mut Turn<'_>) {
        let second = turn.now.0 / 1_000_000_000;
        if self.left_out > 0 && self.caught_up != second {
            self.caught_up = second;
            let left_out = std::mem::take(&mut self.left_out);
            let words = format!("{left_out} more lines about clients were suppressed");
            turn.effects.incidents.push(Incident { connection: None, severity: Severity::Notice, words });
        }
    }
}
