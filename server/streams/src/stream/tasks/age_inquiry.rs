//! Asks the ledger how long tasks have been over, for the streams whose messages expire with their tasks.

use compact_str::CompactString;

use super::question::Question;
use super::site::Site;
use crate::base::task_relay::{Body, TaskAges};
use crate::base::time::SECOND;

#[derive(Debug, Default)]
pub struct AgeInquiry {
    question: Option<Question>,
    answer: Option<TaskAges>,
}

impl AgeInquiry {
    /// Ignores the answer to another question.
    pub fn on_answer(&mut self, number: u64, ages: &TaskAges) {
        if self.question.as_ref().is_some_and(|question| question.number() == number) {
            self.answer = Some(ages.clone());
        }
    }

    /// Returns the answer, or asks for it. `ids` must stay the same until then.
    pub fn poll(&mut self, ids: &[CompactString], site: &mut Site<'_, '_>) -> Option<TaskAges> {
        if self.answer.is_some() {
            return std::mem::take(self).answer;
        }
        let question = self.question.get_or_insert_with(|| Question::random(site.turn));
        if question.attempt(site.turn.clock.now + SECOND, site.turn) {
            let body = Body::AskAges(site.machine.config.name.as_str().into(), ids.to_vec());
            question.post("", body, site.turn);
        }
        None
    }
}
