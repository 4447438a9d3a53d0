//! Reads a winner's stored writes, and forms the parts of their copy. See [`super::winners`].

use std::task::{Poll, ready};

use super::record::{CHUNKS_MAX, Chunks, Head, Place, decode};
use crate::base::filter::Filter;
use crate::base::task_run::Run;
use crate::stream::tasks::site::{Site, read};

/// Small writes are copied together up to this size, because each copy waits for a commit.
const BATCH_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub struct Replay {
    winner: Run,
    /// Only the winner's attempt is known. The last run with that number is taken for it.
    is_searching: bool,
    /// The task's first write is still stored, and so are all later ones.
    has_beginning: bool,
    /// The sequence at which the search or the copy continues.
    pub next: u64,
    /// Monotonic times, for a store that takes no copy.
    pub blocked_since: Option<u64>,
    pub retry_at: u64,
}

/// Consecutive writes of the winner.
#[derive(Default)]
pub struct Batch {
    pub head: Option<Head>,
    pub lengths: Vec<u8>,
    pub data: Vec<u8>,
}

/// Converts between a run and its copy. They must differ, because a cursor names a run by its hash.
fn twin(run: Run) -> Run {
    Run { ticket: !run.ticket, ..run }
}

impl Batch {
    /// Returns false if the write belongs into the next batch.
    fn add(&mut self, head: Head, chunks: Chunks<'_>, bytes_max: usize) -> bool {
        if let Some(own) = &mut self.head {
            let bytes = self.lengths.len() + self.data.len() + chunks.lengths.len() + chunks.data.len();
            let count = own.count.saturating_add(head.count);
            if own.end().chunk != head.first || bytes > bytes_max || usize::from(count) > CHUNKS_MAX {
                return false;
            }
            *own = Head { first: own.first, count, ..head };
            self.lengths.extend((head.count > 0).then_some(b','));
        } else {
            self.head = Some(head);
        }
        self.lengths.extend_from_slice(chunks.lengths);
        self.data.extend_from_slice(chunks.data);
        true
    }
}

impl Replay {
    /// Returns `None` unless the output ends with a run that has lost to the winner, or with a copy.
    pub fn new(winner: Run, last: Run) -> Option<Box<Replay>> {
        if twin(last).ticket == winner.ticket {
            return Some(Box::new(Replay { winner: twin(last), ..Replay::default() }));
        }
        let is_searching = winner.time == 0;
        let has_lost = if is_searching { last.attempt != winner.attempt } else { last != winner };
        (last.ticket == winner.ticket && has_lost)
            .then(|| Box::new(Replay { winner, is_searching, ..Replay::default() }))
    }

    /// Finds the next part of the copy. It has no head if the copy is complete. `last` is the tail's head.
    pub fn next_batch(&mut self, filter: &Filter, last: Head, site: &mut Site<'_, '_>) -> Poll<Batch> {
        let winner = &mut self.winner;
        if self.is_searching {
            ready!(visit_writes(filter, &mut self.next, site, |Head { run, .. }, _| {
                if (run.ticket, run.attempt) == (winner.ticket, winner.attempt) {
                    *winner = run;
                }
                true
            }));
            self.is_searching = false;
            self.next = 0;
        }
        let run = twin(*winner);
        let has_begun = last.run == run;
        let bytes_max = BATCH_BYTES_MAX.min(site.machine.config.max_msg_size as usize / 2);
        let mut batch = Batch::default();
        let progress = visit_writes(filter, &mut self.next, site, |head, chunks| {
            self.has_beginning |= head.previous == Place::default() && head.first == 0;
            let is_copied = has_begun && (last.cut.is_some() || head.first < last.end().chunk);
            head.run != *winner || is_copied || batch.add(head, chunks, bytes_max)
        });
        if batch.head.is_none() {
            ready!(progress);
        }
        // An empty run tells viewers to discard the loser's text even if the winner has written none.
        // Its chunks may have expired instead, which a gap shows.
        let first = u64::from(winner.time != 0 && !self.has_beginning);
        let Head { generation, step, .. } = last;
        let empty = Head { first, generation, step, ..Head::default() };
        let head = batch.head.or((!has_begun).then_some(empty));
        let previous = if has_begun { last.previous } else { last.end() };
        // The chunks have counted against the task's limit already.
        batch.head = head.map(|head| Head { run, previous, task_bytes: last.task_bytes, ..head });
        Poll::Ready(batch)
    }
}

/// Passes a task's writes from the sequence `next` on to `take`, and stops before one that it declines.
fn visit_writes(
    filter: &Filter,
    next: &mut u64,
    site: &mut Site<'_, '_>,
    mut take: impl FnMut(Head, Chunks<'_>) -> bool,
) -> Poll<()> {
    loop {
        let mut range = *next..site.machine.end();
        let found = site.machine.messages.next(filter, &mut range, &mut site.turn.budget);
        *next = range.start;
        let Some(entry) = ready!(found) else { return Poll::Ready(()) };
        *next = entry.sequence;
        let message = ready!(read(&mut site.machine.messages, Some(entry.sequence)));
        if let Some((head, chunks)) = message.and_then(|message| decode(message.parts().1))
            && !take(head, chunks)
        {
            return Poll::Ready(());
        }
        *next += 1;
        ready!(site.turn.budget.take(4));
    }
}
