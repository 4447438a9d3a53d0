//! A viewer's position in the output of a task.

use ringbolt_protocol::decimal;

use super::record::Place;

#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    /// The last message that was read to its end, or 0. Its timestamp shows whether a restore or a new stream
    /// has given the sequence to another message.
    pub sequence: u64,
    pub time: u64,
    pub place: Place,
    /// The viewer already has this many chunks after that place.
    pub skipped: u64,
    /// The viewer knows that output after that place is gone.
    pub knows_gap: bool,
}

impl Cursor {
    /// Reads the text of [`Cursor::put`] or an empty one, optionally with `+` and a number of chunks to skip.
    pub fn parse(text: &str) -> Option<Cursor> {
        // ringbolt's clients append the start of a split character, for themselves.
        let text = text.split_once('~').map_or(text, |(own, _)| own);
        let (own, more) = text.split_once('+').unwrap_or((text, "0"));
        let mut numbers = [0; 6];
        let mut parts = own.split_terminator('-');
        if !own.is_empty() {
            for number in &mut numbers {
                *number = parts.next()?.parse().ok()?;
            }
        }
        let [sequence, time, run, chunk, skipped, gap] = numbers;
        let skipped = decimal::parse(more.as_bytes(), 18)?.checked_add(skipped)?;
        let is_valid = parts.next().is_none() && gap <= 1 && sequence < u64::MAX;
        is_valid.then_some(Cursor {
            sequence,
            time,
            place: Place { run, chunk },
            skipped,
            knows_gap: gap == 1,
        })
    }

    pub fn put(self, out: &mut Vec<u8>) {
        for number in [self.sequence, self.time, self.place.run, self.place.chunk, self.skipped] {
            decimal::put(out, number);
            out.push(b'-');
        }
        decimal::put(out, self.knows_gap.into());
    }
}
