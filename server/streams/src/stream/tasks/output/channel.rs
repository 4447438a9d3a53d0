//! What the leader knows of one task that has a writer or a viewer. Times are monotonic unless they are
//! timestamps.

use std::collections::{BTreeMap, VecDeque};
use std::task::{Poll, ready};

use compact_str::CompactString;

use super::page::Page;
use super::record::{Head, Tail, decode};
use super::replay::Replay;
use super::request::{Caller, Viewer, Write};
use crate::base::filter::Filter;
use crate::base::task_protocol::{OUTPUT_SUBJECTS, STREAM};
use crate::base::task_relay::TaskView;
use crate::base::task_run::Run;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::site::{Site, read};

#[derive(Debug, Default)]
pub struct Channel {
    pub id: CompactString,
    /// `None` if there is no such task, or the ledger has not answered.
    pub view: Option<TaskView>,
    /// The numbers of the last question about this task, and of the last that was answered.
    pub asked: u64,
    pub answered: u64,
    pub needs_view: bool,
    pub needs_mark: bool,
    /// The task's subject, once there is a view.
    pub filter: Filter,
    pub tail: Option<Tail>,
    is_tail_read: bool,
    /// Only the first can be in the log, with the head `proposed`. During a replay, that head is a copy's.
    pub writes: VecDeque<Write>,
    pub proposed: Option<Head>,
    /// Until then, the run of the tail may be about to end the task, so a run that its result could not be
    /// told from begins no output.
    pub result_due: u64,
    /// The last run that is known to have ended a step, and the last for which the output was examined.
    pub winner: Option<Run>,
    pub examined_winner: Option<Run>,
    /// Writes and viewers wait while there is one.
    pub replay: Option<Box<Replay>>,
    /// The replay that belongs after the tail could not be stored, so viewers are told of a gap there.
    pub lacks_replay: bool,
    /// The viewers to serve, and the answer so far of the first.
    pub viewers: VecDeque<Box<Viewer>>,
    pub page: Option<Box<Page>>,
    /// The viewers that wait for the ledger or a replay.
    pub held: VecDeque<Box<Viewer>>,
    /// The viewers that wait for output, by their time limit and a serial number.
    pub parked: BTreeMap<(u64, u64), Box<Viewer>>,
    pub serial: u64,
    pub write_bytes: usize,
    pub viewer_bytes: usize,
    pub active_at: u64,
    pub review_at: u64,
}

impl Channel {
    /// `question` is the number of the last question about any task.
    pub fn new(id: &str, question: u64, review_at: u64) -> Channel {
        Channel { id: id.into(), asked: question, answered: question, review_at, ..Channel::default() }
    }

    pub fn bytes(&self) -> usize {
        let page_bytes = self.page.as_ref().map_or(0, |page| page.bytes());
        3 * (size_of::<Channel>() + self.id.len()) + self.write_bytes + self.viewer_bytes + page_bytes
    }

    pub fn has_requests(&self) -> bool {
        self.write_bytes + self.viewer_bytes > 0 || self.replay.is_some()
    }

    pub fn subject(&self) -> &str {
        &self.filter.literals[0]
    }

    /// Whether the task's records have yet to say that it has output.
    pub fn lacks_mark(&self) -> bool {
        self.tail.is_some() && self.view.as_ref().is_some_and(|view| !view.has_output)
    }

    pub fn all_viewers(&self) -> impl Iterator<Item = &Viewer> {
        self.viewers.iter().chain(&self.held).chain(self.parked.values()).map(|viewer| &**viewer)
    }

    /// The view, unless the caller has named another capability.
    pub fn view_for(&self, caller: &Caller) -> Option<&TaskView> {
        self.view.as_ref().filter(|view| caller.denied.lets_reach(&caller.capability, &view.capability))
    }

    /// Whether the view reflects all that has happened before the request.
    pub fn is_current_for(&self, caller: &Caller) -> bool {
        self.answered > caller.after_question
    }

    pub fn on_view(&mut self, question: u64, view: Option<TaskView>, winner: Option<Run>) {
        let origin = view.as_ref().map(|view| view.origin);
        let is_other_task = origin != self.view.as_ref().map(|view| view.origin);
        // A write in the log belongs to the earlier task. The next review asks again.
        if question <= self.answered || question > self.asked || is_other_task && self.proposed.is_some() {
            return;
        }
        if is_other_task {
            self.filter = Filter::only(&subject_of(&self.id, origin.unwrap_or(0)));
            self.tail = None;
            self.is_tail_read = false;
            self.page = None;
            self.examined_winner = None;
            self.replay = None;
            self.lacks_replay = false;
        }
        if view != self.view {
            self.unpark();
        }
        self.view = view;
        self.winner = winner;
        self.answered = question;
        self.viewers.append(&mut self.held);
    }

    pub fn unpark(&mut self) {
        while let Some((_, viewer)) = self.parked.pop_first() {
            self.viewers.push_back(viewer);
        }
    }

    pub fn read_tail(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        if self.view.is_some() && !self.is_tail_read {
            let messages = &mut site.machine.messages;
            let last = ready!(messages.last_of(self.subject(), &mut site.turn.budget));
            self.tail = ready!(read(messages, last)).and_then(|message| {
                let (head, _) = decode(message.parts().1)?;
                Some(Tail { head, sequence: message.sequence, time: message.time })
            });
            self.is_tail_read = true;
        }
        Poll::Ready(())
    }

    pub fn check(&self) {
        assert_eq!(self.write_bytes, self.writes.iter().map(Write::bytes).sum::<usize>(), "writes");
        assert_eq!(self.viewer_bytes, self.all_viewers().map(Viewer::bytes).sum::<usize>(), "viewers");
        assert!(
            self.proposed.is_none() || !self.writes.is_empty() || self.replay.is_some(),
            "a proposal has its write"
        );
        assert!(self.page.is_none() || !self.viewers.is_empty(), "a page has its viewer");
    }
}

pub fn silent_ledger() -> Refusal {
    Refusal::new(503, format!("stream {STREAM} does not answer"))
}

/// The subject of a task's output. The origin tells apart the tasks that have had one id.
pub fn subject_of(id: &str, origin: u64) -> String {
    format!("{OUTPUT_SUBJECTS}{id}.{origin}")
}
