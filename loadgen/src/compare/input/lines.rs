//! The lines of a histogram file, with their numbers and a bound on their length.

use std::fmt::Display;
use std::str::SplitInclusive;

const LINE_BYTES_MAX: usize = 16 << 20;

pub(super) struct Lines<'a> {
    pub name: &'a str,
    rest: SplitInclusive<'a, char>,
    /// The number of the line that was read last.
    number: u64,
}

impl<'a> Lines<'a> {
    pub fn new(name: &'a str, text: &'a str) -> Self {
        Lines { name, rest: text.split_inclusive('\n'), number: 0 }
    }

    /// The next line that is not blank, with its line ending if it has one.
    pub fn read(&mut self) -> Result<Option<&'a str>, String> {
        while let Some(line) = self.rest.next() {
            self.number += 1;
            if line.len() >= LINE_BYTES_MAX {
                return Err(self.error("the line exceeds the limit of 16 MiB"));
            }
            if !line.trim().is_empty() {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }

    /// An error at the line that was read last.
    pub fn error(&self, text: impl Display) -> String {
        format!("{}:{}: {text}", self.name, self.number)
    }
}
