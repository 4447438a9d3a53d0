//! The answers that wait for the queues to explain their tasks.

use std::collections::BTreeMap;

use crate::base::task_waiting::WaitsFor;
use crate::stream::tasks::reading::Page;
use crate::stream::tasks::request::Request;

#[derive(Debug)]
pub struct Held {
    pub request: Box<Request>,
    pub page: Page,
    /// The number of unanswered inquiries, and the monotonic time at which they are given up.
    pub open: usize,
    pub until: u64,
}

#[derive(Debug, Default)]
pub struct Explanations {
    /// By the number of the question, and so by age.
    pub held: BTreeMap<u64, Held>,
    pub complete: Vec<u64>,
    pub last_question: u64,
    pub bytes: usize,
}

impl Explanations {
    pub fn requests(&self) -> impl Iterator<Item = &Request> {
        self.held.values().map(|held| &*held.request)
    }

    pub fn on_answer(&mut self, (question, index): (u64, u32), cause: Option<WaitsFor>) {
        let Some(held) = self.held.get_mut(&question).filter(|held| held.open > 0) else { return };
        if let Some(cause) = cause {
            held.page.explain(index as usize, cause);
        }
        held.open -= 1;
        self.complete.extend((held.open == 0).then_some(question));
    }
}
