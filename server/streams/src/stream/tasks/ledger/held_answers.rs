//! The answers that wait for the queues to explain their tasks.

use std::collections::BTreeMap;

use compact_str::CompactString;

use crate::base::task_waiting::{Cause, WaitsFor};
use crate::stream::tasks::reading::Page;
use crate::stream::tasks::request::Request;

#[derive(Debug)]
pub struct Held {
    pub request: Box<Request>,
    pub page: Page,
    /// The number of unanswered inquiries, and the monotonic time at which they are given up.
    pub open: usize,
    pub until: u64,
    /// The capability of the answer's only task, if its reader may learn the names of others.
    pub capability: Option<CompactString>,
    /// That capability has no worker, which the page does not say yet.
    pub is_unserved: bool,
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
        match cause {
            Some(WaitsFor { cause: Cause::NoWorker, .. }) if held.capability.is_some() => {
                held.is_unserved = true;
            }
            Some(cause) => held.page.explain(index as usize, &cause.describe()),
            None => {}
        }
        held.open -= 1;
        self.complete.extend((held.open == 0).then_some(question));
    }
}
