//! Tasks as an application uses them: many capabilities, tenants, sizes and kinds, with retention running.

mod callers;
mod script;
mod workers;

use super::requests::{JOBS, Requests, accept};
use crate::client::{Client, Load, PATIENCE, Session};
use crate::dialect::Message;
use crate::workload::Pacing;
use callers::Callers;
pub use script::{Kind, Script};
use std::time::Duration;
use workers::{TASKS_MAX, Workers};

/// A task needs several answers in a row, for each of which a disk may stall.
const TASK_PATIENCE: Duration = PATIENCE.saturating_mul(3);
/// The suspended tasks that are woken at a time, at the end.
const WAKE_WINDOW: usize = 256;

pub struct Mixed<'r> {
    requests: &'r Requests<'r>,
    script: &'r Script<'r>,
    pub callers: Callers<'r>,
    workers: Workers<'r>,
    window: usize,
    /// It also waits for the confirmations that only workers get.
    is_settling: bool,
}

impl<'r> Mixed<'r> {
    pub fn new(script: &'r Script<'r>, requests: &'r Requests<'r>, pacing: Pacing) -> Self {
        Mixed {
            requests,
            script,
            callers: Callers::new(script, requests),
            workers: Workers::new(script, requests),
            window: if let Pacing::Closed { window } = pacing { window as usize } else { usize::MAX },
            is_settling: false,
        }
    }

    /// Wakes the tasks that have stayed suspended, and waits for every result and confirmation.
    pub fn settle(&mut self, client: &mut Client) -> Result<(), String> {
        while !self.callers.lasting.is_empty() {
            self.callers.wake(self.requests.caller(self.callers.lasting.len(), &mut client.session));
            while self.callers.open() > WAKE_WINDOW {
                client.wait(self)?;
            }
        }
        self.is_settling = true;
        client.settle(self)
    }
}

impl Load for Mixed<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        while let Some(due) = session.take_due_if(self.callers.open() < self.window, 1) {
            if self.callers.submitted == TASKS_MAX {
                return Err(format!("a run has at most {TASKS_MAX} tasks"));
            }
            self.callers.submit(due, self.requests.caller(self.callers.submitted as usize, session));
        }
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        accept(message, session)?;
        match self.requests.is_caller(session) {
            true => self.callers.hear(message, session),
            false if message.subscription >= JOBS => self.workers.start(message, session),
            false => self.workers.hear(message, session),
        }
    }

    fn settled(&self) -> bool {
        self.callers.open() == 0 && (!self.is_settling || self.workers.oldest().is_none())
    }

    /// Finds a task that has waited too long, although others are answered.
    fn tend(&mut self, session: &mut Session) -> Result<Option<u64>, String> {
        self.callers.give_up(session);
        self.workers.give_up(session);
        let mut oldest = self.callers.oldest().into_iter().chain(self.workers.oldest());
        match oldest.find(|&(_, since)| Duration::from_nanos(session.now - since) > TASK_PATIENCE) {
            Some((member, _)) => Err(format!(
                "task {} is unfinished after {TASK_PATIENCE:?}, with {} in all: it is lost, or the rate is \
                 too high",
                self.script.id(member),
                self.callers.open()
            )),
            None => Ok(None),
        }
    }
}
