//! Tells the leader of the stored output which tasks exist, which job may write, and when a task has ended.
//! Until a write creates the stream of output, the ledger also serves the viewers.
//!
//! An answer may need many reads, so each question waits here with its answer so far. Ends are collected, so
//! that one message names those of a whole turn.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use compact_str::CompactString;

use super::table::Table;
use super::task::Place;
use crate::base::node::NodeId;
use crate::base::task_protocol::{CURRENT_STEP, FINAL, OUTPUT, SUBMITTED};
use crate::base::task_relay::{Body, TaskView, ToldTask};
use crate::base::task_run::Run;
use crate::machine::command::{Command, Message, TaskRecords};
use crate::stream::tasks::damage::read_end;
use crate::stream::tasks::output::page::Page;
use crate::stream::tasks::records::{State, Submission};
use crate::stream::tasks::session::post;
use crate::stream::tasks::site::{Site, read};
use crate::stream::tasks::status::submission_of;
use crate::stream::tasks::waits::{Awaited, Waits};

/// Further questions are dropped, like any message between leaders may be.
const QUESTIONS_MAX: usize = 1024;
/// The ids in one message about ended tasks.
const ENDED_MAX: usize = 1024;

/// A question of the leader of the stored output, and its answer so far.
#[derive(Debug)]
struct Question {
    session: u64,
    via: Option<NodeId>,
    ids: Vec<CompactString>,
    views: Vec<ToldTask>,
}

#[derive(Debug, Default)]
pub struct Views {
    questions: VecDeque<Question>,
    /// The watched tasks that have ended in this turn.
    ended: Vec<CompactString>,
}

impl Views {
    pub fn ask(&mut self, session: u64, via: Option<NodeId>, ids: Vec<CompactString>) {
        if self.questions.len() < QUESTIONS_MAX {
            self.questions.push_back(Question { session, via, ids, views: Vec::new() });
        }
    }

    pub fn on_end(&mut self, id: CompactString) {
        self.ended.push(id);
    }

    pub fn tell(&mut self, table: &mut Table, waits: &mut Waits, site: &mut Site<'_, '_>) -> Poll<()> {
        while !self.ended.is_empty() {
            let ids = self.ended.split_off(self.ended.len().saturating_sub(ENDED_MAX));
            post("", 0, None, Body::Ended(ids), site.turn);
        }
        while let Some(question) = self.questions.front() {
            if let Some(id) = question.ids.get(question.views.len()).cloned() {
                let view = ready!(view_of(&id, table, waits, site));
                let winner = ready!(winner_of(&id, site));
                // Only `Body::Mark` has no session.
                if self.questions[0].session == 0 && view.as_ref().is_some_and(|view| !view.has_output) {
                    ready!(mark_output(&id, site));
                }
                self.questions[0].views.push(ToldTask { id, view, winner });
            } else if let Some(Question { session, via, views, .. }) = self.questions.pop_front()
                && session != 0
            {
                post("", session, via, Body::TellWinners(views), site.turn);
            }
            ready!(site.turn.budget.take(16));
        }
        Poll::Ready(())
    }
}

/// Sends an empty page to the viewers that wait here for a task, so that they ask again.
pub fn release_viewers(waits: &mut Waits, place: Place, site: &mut Site<'_, '_>) -> Poll<()> {
    while let Some(wait) = waits.pop_awaiting(place.position, Awaited::Output) {
        let page = Page::without_stream(*wait.viewer.expect("a viewer has a cursor"), false);
        page.send(wait.reply.within(&site.machine.birth.account), None, site.turn);
        ready!(site.turn.budget.take(8));
    }
    Poll::Ready(())
}

fn view_of(
    id: &str,
    table: &mut Table,
    waits: &mut Waits,
    site: &mut Site<'_, '_>,
) -> Poll<Option<TaskView>> {
    if let Some(place) = table.find(id) {
        ready!(release_viewers(waits, place, site));
    }
    let Submission { capability, origin, generation, .. } = ready!(submission_of(id, site.machine));
    let has_output = ready!(site.machine.task_record(id, OUTPUT)).is_some();
    let view = TaskView { capability, origin, generation, step: 0, ticket: 0, end: None, has_output };
    if let Some(task) = table.find(id).and_then(|place| table[place.queue].tasks.get_mut(&place.position)) {
        task.is_watched = true;
        return Poll::Ready(Some(TaskView { step: task.step.into(), ticket: task.ticket, ..view }));
    }
    let Some(end) = ready!(site.machine.task_record(id, FINAL)) else { return Poll::Ready(None) };
    let (block, _) = ready!(read_end(&mut site.machine.messages, end));
    Poll::Ready(Some(TaskView { end: Some(State::of_end(block).name().into()), ..view }))
}

/// The last run that the records name as having ended a step.
fn winner_of(id: &str, site: &mut Site<'_, '_>) -> Poll<Option<Run>> {
    for kind in [FINAL, CURRENT_STEP] {
        let sequence = ready!(site.machine.task_record(id, kind));
        let record = ready!(read(&mut site.machine.messages, sequence));
        if let Some(run) = record.and_then(|record| Run::named_in(record.parts().0)) {
            return Poll::Ready(Some(run));
        }
    }
    Poll::Ready(None)
}

/// Records that a task has output, so that its viewers can be told when all of that is gone.
fn mark_output(id: &str, site: &mut Site<'_, '_>) -> Poll<()> {
    let submitted = ready!(site.machine.task_record(id, SUBMITTED)).unwrap_or(0);
    let end = ready!(site.machine.task_record(id, FINAL)).unwrap_or(0);
    let stored = vec![Message { subject: OUTPUT, headers: b"", payload: b"" }];
    let command = Command::TaskRecords(TaskRecords { id, submitted, end, stored, ..TaskRecords::default() });
    site.log_command(&command);
    Poll::Ready(())
}
