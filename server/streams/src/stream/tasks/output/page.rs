//! Collects one answer for a viewer: consecutive chunks of one run, or the notice of a gap.
//!
//! A gap has an answer of its own. So chunks always begin at the request's cursor, and a client can count
//! from there.

use std::ops::ControlFlow;
use std::task::{Poll, ready};

use compact_str::CompactString;
use ringbolt_protocol::decimal;

use super::cursor::Cursor;
use super::record::{CHUNKS_MAX, Chunks, Cut, Head, Place, Tail, decode};
use crate::base::filter::Filter;
use crate::base::task_protocol::{
    ATTEMPT, CAPABILITY, CHUNK, CURSOR, CUT, GENERATION, KEPT, LENGTHS, STATE, STEP,
};
use crate::context::reply::Destination;
use crate::context::turn::Turn;
use crate::stream::tasks::answers::send;
use crate::stream::tasks::records::Block;
use crate::stream::tasks::site::{Site, read};

/// Only a single chunk makes an answer larger.
const BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub struct Page {
    pub cursor: Cursor,
    /// Lets the viewer's server check that its user still has the right to the chunks.
    pub capability: CompactString,
    /// The sequence at which the search continues.
    next: u64,
    /// The viewer has had the messages up to this timestamp.
    seen_until: u64,
    /// Describes the collected chunks.
    head: Option<Head>,
    lengths: Vec<u8>,
    data: Vec<u8>,
    has_gap: bool,
}

impl Page {
    pub fn new(cursor: Cursor, site: &Site<'_, '_>) -> Poll<Box<Page>> {
        let page = match ready!(site.machine.messages.get(cursor.sequence)) {
            Some(entry) if entry.time == cursor.time => Page { next: entry.sequence + 1, ..Page::default() },
            _ => Page { seen_until: cursor.time, ..Page::default() },
        };
        Poll::Ready(Box::new(Page { cursor, ..page }))
    }

    /// A page without chunks. `has_lost_output` says that the task has written some, which is not stored.
    pub fn without_stream(cursor: Cursor, has_lost_output: bool) -> Page {
        let mut page = Page { cursor, ..Page::default() };
        if has_lost_output {
            page.note_gap();
        }
        page
    }

    pub fn bytes(&self) -> usize {
        size_of::<Page>() + self.lengths.capacity() + self.data.capacity()
    }

    pub fn is_empty(&self) -> bool {
        self.head.is_none() && !self.has_gap
    }

    /// Returns whether the page reaches the end of the output. `has_output` is that of the task's view.
    pub fn fill(
        &mut self,
        filter: &Filter,
        tail: Option<Tail>,
        has_output: bool,
        site: &mut Site<'_, '_>,
    ) -> Poll<bool> {
        let bytes_max = BYTES_MAX.min(site.turn.host.payload_bytes_max() / 2);
        loop {
            let mut range = self.next..site.machine.end();
            let found = site.machine.messages.next(filter, &mut range, &mut site.turn.budget);
            self.next = range.start;
            let Some(entry) = ready!(found) else { break };
            self.next = entry.sequence;
            let unseen = (entry.time > self.seen_until).then_some(entry.sequence);
            let message = ready!(read(&mut site.machine.messages, unseen));
            if let Some((head, chunks)) = message.and_then(|message| decode(message.parts().1)) {
                site.turn.budget.charge_bytes(chunks.data.len() + 32 * chunks.lengths.len());
                if self.add(head, chunks, bytes_max).is_break() {
                    return Poll::Ready(false);
                }
                self.cursor.sequence = entry.sequence;
                self.cursor.time = entry.time;
                self.seen_until = 0;
            }
            self.next += 1;
        }
        let is_unread = |tail: Tail| tail.time > self.cursor.time;
        if tail.map_or(has_output, is_unread) && !self.cursor.knows_gap {
            if self.head.is_some() {
                return Poll::Ready(false);
            }
            self.note_gap();
        }
        Poll::Ready(true)
    }

    /// Adds the chunks of a write that follow the cursor. Breaks if any part of it is left for the next page.
    fn add(&mut self, head: Head, mut chunks: Chunks<'_>, bytes_max: usize) -> ControlFlow<()> {
        let end = head.end();
        let Cursor { place, skipped, .. } = self.cursor;
        let reached =
            if end.run == place.run { Some(place.chunk) } else { (head.previous == place).then_some(0) };
        let wanted = reached.map(|chunk| chunk.saturating_add(skipped)).filter(|&chunk| chunk >= head.first);
        if self.head.is_some_and(|own| own.run != head.run || own.cut.is_some() || wanted.is_none()) {
            return ControlFlow::Break(());
        }
        let Some(wanted) = wanted else {
            self.note_gap();
            self.cursor.place = Place { chunk: head.first, ..end };
            self.cursor.skipped = 0;
            return ControlFlow::Break(());
        };
        // Skipped chunks beyond this write may belong to the next run.
        self.cursor.skipped = wanted.saturating_sub(end.chunk.max(reached.unwrap_or(0)));
        self.cursor.place = Place { chunk: wanted - self.cursor.skipped, ..end };
        self.cursor.knows_gap = false;
        // A write without chunks is news too: it cuts a run, or replays one that wrote nothing.
        if wanted > end.chunk || wanted == end.chunk && head.cut.is_none() && head.count > 0 {
            return ControlFlow::Continue(());
        }
        let own = self.head.get_or_insert(Head { first: wanted, count: 0, cut: None, ..head });
        for chunk in std::iter::from_fn(|| chunks.pop()).skip((wanted - head.first) as usize) {
            if own.count > 0 {
                let bytes = self.lengths.len() + self.data.len() + chunk.len();
                if usize::from(own.count) == CHUNKS_MAX || bytes > bytes_max {
                    return ControlFlow::Break(());
                }
                self.lengths.push(b',');
            }
            decimal::put(&mut self.lengths, chunk.len() as u64);
            self.data.extend_from_slice(chunk);
            own.count += 1;
            self.cursor.place.chunk = own.first.saturating_add(own.count.into());
        }
        own.cut = head.cut;
        ControlFlow::Continue(())
    }

    fn note_gap(&mut self) {
        self.has_gap = !self.cursor.knows_gap;
        self.cursor.knows_gap = true;
    }

    /// `state` is the final state of the task, if nothing follows.
    pub fn send(&self, to: Destination<'_>, state: Option<&str>, turn: &mut Turn<'_>) {
        let text = |bytes| str::from_utf8(bytes).expect("numbers are ASCII");
        let mut cursor = Vec::with_capacity(96);
        self.cursor.put(&mut cursor);
        let mut block = Block::new(self.lengths.len() + self.data.len()).text(CURSOR, text(&cursor));
        if let Some(head) = self.head {
            block = block
                .text_if_any(CAPABILITY, &self.capability)
                .number(CHUNK, head.first)
                .number_above(KEPT, if head.first == 0 { head.kept } else { 0 }, 0)
                .number(GENERATION, head.generation)
                .number(STEP, head.step)
                .number(ATTEMPT, head.run.attempt)
                .text_if_any(LENGTHS, text(&self.lengths))
                .text_if_any(CUT, head.cut.map_or("", Cut::name));
        } else if self.has_gap {
            block = block.text(CUT, "expired");
        }
        send(to, block.text_if_any(STATE, state.unwrap_or_default()), false, &self.data, turn);
    }
}
