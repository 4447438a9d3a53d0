//! Sorts the messages of a run by the queue group member that each has drawn.

use ringbolt_protocol::nats::Span;

#[derive(Default, Debug)]
pub struct RunShares {
    /// The share of each message.
    drawn: Vec<u32>,
    /// Where each share ends in `spans`.
    ends: Vec<u32>,
    spans: Vec<Span>,
}

impl RunShares {
    /// A counting sort, which keeps the order within a share.
    #[inline]
    pub fn sort(&mut self, spans: &[Span], shares: usize, mut draw: impl FnMut() -> u32) {
        self.ends.clear();
        self.ends.resize(shares, 0);
        self.drawn.resize(spans.len(), 0);
        self.spans.resize(spans.len(), Span { start: 0, payload: 0, end: 0 });
        let (ends, sorted) = (&mut self.ends[..], &mut self.spans[..]);
        for share in &mut self.drawn {
            *share = draw();
            ends[*share as usize] += 1;
        }
        let mut start = 0;
        for end in &mut *ends {
            start += std::mem::replace(end, start);
        }
        for (&share, &span) in self.drawn.iter().zip(spans) {
            let end = &mut ends[share as usize];
            sorted[*end as usize] = span;
            *end += 1;
        }
    }

    /// The shares that have messages, with their numbers.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &[Span])> {
        let mut start = 0;
        let all = self
            .ends
            .iter()
            .map(move |&end| &self.spans[std::mem::replace(&mut start, end) as usize..end as usize]);
        all.enumerate().filter(|(_, spans)| !spans.is_empty())
    }
}
