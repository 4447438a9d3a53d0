//! Parses the queue name of a subscription in either dialect, and logs mistakes in it.

use super::sender::Sender;
use crate::bus::Bus;
use crate::event::turn::Turn;
use crate::monitoring::incidents::{Severity, quoted};
use crate::queue_groups::options::{AckOptions, OptionError, parse_group};
use std::borrow::Cow;

impl Sender {
    /// Like [`parse_group`], with a rate-limited log line for invalid options.
    pub fn parse_queue_name<'a>(
        &mut self,
        name: &'a str,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(Cow<'a, str>, Option<AckOptions>), OptionError> {
        let parsed = parse_group(name);
        if let Err(error) = &parsed {
            let log_line = || {
                let (name, error) = (quoted(name.as_bytes()), quoted(error.to_string().as_bytes()));
                format!("Invalid Queue Group Options in {name}: {error}")
            };
            let may = self.lines.take_one(turn.now);
            bus.incidents.report(self.id, Severity::Error, may, log_line, turn);
        }
        parsed
    }
}
