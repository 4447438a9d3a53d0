//! Submits tasks that suspend until a signal comes.

use super::requests::{JOBS, Requests, accept, header, receive, task_id, task_of};
use crate::client::{Client, Load, Session, unexpected};
use crate::dialect::Message;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{DELAY, ID, SIGNAL, STEP, SUSPEND};
use std::collections::HashMap;
use std::ops::Range;

/// Tasks that are submitted and not yet suspended.
pub const WINDOW: usize = 512;
const SUSPENSION: [(&str, &str); 4] =
    [("Ringbolt-Ack", "result"), (SUSPEND, "true"), (SIGNAL, "signal"), (DELAY, "720h")];

/// A task is under way from its submission until its suspension is confirmed.
pub struct Suspender<'s> {
    requests: &'s Requests<'s>,
    pub tasks: Range<usize>,
    /// When each task that is under way was due, and when it was submitted.
    due: HashMap<usize, (u64, u64)>,
    receipts_owed: usize,
    payload: Vec<u8>,
}

impl<'s> Suspender<'s> {
    pub fn new(requests: &'s Requests<'s>, tasks: Range<usize>, bytes: usize) -> Self {
        Suspender { requests, tasks, due: HashMap::new(), receipts_owed: 0, payload: vec![b'x'; bytes] }
    }

    fn under_way(&self) -> usize {
        self.due.len().max(self.receipts_owed)
    }
}

impl Load for Suspender<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        while let Some(due) = session.take_due_if(self.under_way() < WINDOW && !self.is_exhausted(), 1) {
            let task = self.tasks.next().expect("it is not exhausted");
            self.requests.submit(task, &self.payload, session);
            self.due.insert(task, (due, session.now));
            self.receipts_owed += 1;
        }
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        accept(message, session)?;
        if message.subscription == JOBS {
            let task = header(message, ID)?.rsplit('-').next().and_then(|number| number.parse().ok());
            let (task, ack) = task.zip(message.reply).ok_or_else(|| unexpected("a job", message))?;
            self.requests.send(&String::from_utf8_lossy(ack), task, &SUSPENSION, &self.payload, session);
        } else if self.requests.is_caller(session) {
            self.receipts_owed = self.receipts_owed.saturating_sub(1);
        } else {
            let (due, _) =
                self.due.remove(&task_of(message)?).ok_or_else(|| unexpected("one answer", message))?;
            session.record(due, 1, self.payload.len());
        }
        Ok(())
    }

    fn settled(&self) -> bool {
        self.under_way() == 0
    }

    fn is_exhausted(&self) -> bool {
        self.tasks.is_empty()
    }

    fn tend(&mut self, session: &mut Session) -> Result<Option<u64>, String> {
        if session.is_troubled {
            self.due.retain(|_, (_, sent_at)| !session.gives_up(*sent_at));
            self.receipts_owed = 0;
        }
        Ok(None)
    }
}

/// Shows that the tasks were suspended, by the second steps of as many as the workers have slots for.
pub fn wake_some(client: &mut Client, requests: &Requests<'_>, tasks: usize) -> Result<usize, String> {
    let chosen = (0..tasks).step_by(tasks.div_ceil(WINDOW));
    let count = chosen.len();
    for task in chosen {
        let session = requests.caller(task, &mut client.session);
        requests.ask(Verb::Signal, task, &[(ID, &task_id(&requests.setup.own, task))], b"", session);
    }
    receive(client, count, |message, _| Ok(message.subscription == JOBS && header(message, STEP)? == "2"))?;
    Ok(count)
}
