//! Tells the leaders of output and of dead letters how long tasks have been over.
//!
//! An answer may need many reads, so each question waits here with its answer so far. A stream has one
//! question at a time, which bounds them.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use compact_str::CompactString;

use crate::base::node::NodeId;
use crate::base::task_protocol::{FINAL, SUBMITTED};
use crate::base::task_relay::{Body, TaskAges};
use crate::stream::tasks::session::post;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::status::submission_of;

/// A question about the ages of tasks, and its answer so far.
#[derive(Debug)]
struct Question {
    session: u64,
    via: Option<NodeId>,
    stream: CompactString,
    ids: Vec<CompactString>,
    ended_for: Vec<u64>,
}

#[derive(Debug, Default)]
pub struct Ages {
    questions: VecDeque<Question>,
}

impl Ages {
    /// The question of a stream's new leader replaces that of the one before.
    pub fn ask(&mut self, session: u64, via: Option<NodeId>, stream: CompactString, ids: Vec<CompactString>) {
        self.questions.retain(|it| it.stream != stream || it.session == session);
        if self.questions.iter().all(|it| it.session != session) {
            self.questions.push_back(Question { session, via, stream, ids, ended_for: Vec::new() });
        }
    }

    pub fn tell(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(question) = self.questions.front_mut() {
            if let Some(id) = question.ids.get(question.ended_for.len()) {
                question.ended_for.push(ready!(ended_for(id, site)));
            } else if let Some(question) = self.questions.pop_front() {
                let max_age = site.machine.config.max_age.max(0) as u64;
                let ages = TaskAges { max_age, ended_for: question.ended_for };
                post("", question.session, question.via, Body::TellAges(question.stream, ages), site.turn);
            }
            ready!(site.turn.budget.take(8));
        }
        Poll::Ready(())
    }
}

/// A dot and an origin may follow the id. Another task with that id then
/// counts as unknown.
fn ended_for(name: &str, site: &mut Site<'_, '_>) -> Poll<u64> {
    let (id, origin) =
        name.split_once('.').map_or((name, None), |(id, origin)| (id, origin.parse::<u64>().ok()));
    if let Some(origin) = origin {
        site.turn.budget.charge(16);
        let submission = ready!(submission_of(id, site.machine));
        if submission.damage.is_none() && submission.origin != origin {
            return Poll::Ready(u64::MAX);
        }
    }
    let machine = &*site.machine;
    if let Some(end) = ready!(machine.task_record(id, FINAL))
        && let Some(entry) = ready!(machine.messages.get(end))
    {
        let ended = machine.leaders_time_at_age(entry, 0);
        return Poll::Ready(site.turn.expiry_time().saturating_sub(ended));
    }
    machine.task_record(id, SUBMITTED).map(|submitted| submitted.map_or(u64::MAX, |_| 0))
}
