//! The lines of a histogram file, with their numbers and a bound on their length.

use std::fmt::Display;
use std::io::{BufRead, Read};

const LINE_BYTES_MAX: u64 = 16 << 20;
const BYTE_ORDER_MARK: char = '\u{feff}';

pub(super) struct Lines<'n, R> {
    pub name: &'n str,
    source: R,
    /// The number of the line that was read last.
    number: u64,
    /// The line that was read last had no line ending.
    pub is_unterminated: bool,
}

impl<'n, R: BufRead> Lines<'n, R> {
    pub fn new(name: &'n str, source: R) -> Self {
        Lines { name, source, number: 0, is_unterminated: false }
    }

    /// The next line that is not blank, trimmed. Comments may be in any 8-bit encoding.
    pub fn read(&mut self) -> Result<Option<String>, String> {
        Ok(self.read_untrimmed()?.map(|line| trimmed(&line).to_owned()))
    }

    /// Like `read`, for a table in which a leading tab stands for an empty cell.
    pub fn read_untrimmed(&mut self) -> Result<Option<String>, String> {
        loop {
            let mut bytes = Vec::new();
            let read = self.source.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes);
            if read.map_err(|error| self.error(error))? == 0 {
                return Ok(None);
            }
            self.number += 1;
            self.is_unterminated = !bytes.ends_with(b"\n");
            if bytes.len() as u64 == LINE_BYTES_MAX {
                return Err(self.error("the line exceeds the limit of 16 MiB"));
            }
            let line = String::from_utf8_lossy(&bytes);
            if !trimmed(&line).is_empty() {
                return Ok(Some(line.into_owned()));
            }
        }
    }

    /// An error at the line that was read last.
    pub fn error(&self, text: impl Display) -> String {
        format!("{}:{}: {text}", self.name, self.number)
    }
}

/// Removes white space and byte order marks from both ends.
pub(super) fn trimmed(text: &str) -> &str {
    text.trim_matches(|letter: char| letter.is_whitespace() || letter == BYTE_ORDER_MARK)
}
