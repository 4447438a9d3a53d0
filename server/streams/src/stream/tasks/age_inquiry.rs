//! Asks the ledger how long tasks have been over, for the streams whose messages expire with their tasks.

use compact_str::CompactString;

use super::session::{detour, post};
use super::site::Site;
use crate::base::task_relay::{Body, TaskAges};
use crate::base::time::SECOND;

#[derive(Debug, Default)]
pub struct AgeInquiry {
    /// The random number of the open question, or 0.
    question: u64,
    attempts: u64,
    /// The monotonic time at which the question is repeated.
    pub repeat_at: u64,
    answer: Option<TaskAges>,
}

impl AgeInquiry {
    pub fn awaits(&self, question: u64) -> bool {
        question == self.question
    }

    pub fn on_answer(&mut self, question: u64, ages: TaskAges) {
        if self.awaits(question) {
            self.answer = Some(ages);
        }
    }

    /// Returns the answer, or asks for it. `ids` must stay the same until then.
    pub fn poll(&mut self, ids: &[CompactString], site: &mut Site<'_, '_>) -> Option<TaskAges> {
        let now = site.turn.clock.now;
        if self.answer.is_some() {
            return std::mem::take(self).answer;
        }
        if self.repeat_at <= now {
            if self.question == 0 {
                self.question = site.turn.random() | 1;
            }
            let body = Body::AskAges(site.machine.config.name.as_str().into(), ids.to_vec());
            post("", self.question, detour(self.attempts, site.turn), body, site.turn);
            self.attempts += 1;
            self.repeat_at = now + SECOND;
        }
        None
    }
}
