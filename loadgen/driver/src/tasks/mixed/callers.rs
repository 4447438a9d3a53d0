//! The callers of the mixed load: they submit, view output, answer questions and check each result.

use super::script::{CHILDREN, CHUNK_BYTES, CHUNKS, Content, Kind, Member, Script};
use crate::client::{Session, unexpected};
use crate::dialect::Message;
use crate::tasks::requests::{Requests, header, task_of};
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{CURSOR, CUT, ID, QUESTION, STATE, TENANT, UNTIL};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;

pub struct Callers<'s> {
    script: &'s Script<'s>,
    requests: &'s Requests<'s>,
    /// Each has one request under way.
    calls: BTreeMap<u32, Call>,
    /// The tasks that stay suspended, with their questions.
    pub lasting: VecDeque<(u32, String)>,
    pub submitted: u32,
    /// The checked tasks of each kind.
    pub finished: BTreeMap<Kind, u64>,
}

struct Call {
    since: u64,
    /// On the clock of the run's meter. A task that is woken at the end was counted before.
    due: Option<u64>,
    awaited: Awaited,
}

#[derive(Clone, Copy)]
enum Awaited {
    Receipt,
    Output { viewed: u16 },
    Question,
    SignalReceipt,
    Result,
}

impl<'s> Callers<'s> {
    pub fn new(script: &'s Script<'s>, requests: &'s Requests<'s>) -> Callers<'s> {
        Callers {
            script,
            requests,
            calls: BTreeMap::new(),
            lasting: VecDeque::new(),
            submitted: 0,
            finished: BTreeMap::new(),
        }
    }

    pub fn open(&self) -> usize {
        self.calls.len()
    }

    pub fn oldest(&self) -> Option<(Member, u64)> {
        self.calls.first_key_value().map(|(&task, call)| (Member::top(task), call.since))
    }

    /// Forgets the calls that an outage may have lost.
    pub fn give_up(&mut self, session: &Session) {
        while self.oldest().is_some_and(|(_, since)| session.gives_up(since)) {
            self.calls.pop_first();
        }
    }

    pub fn submit(&mut self, due: u64, session: &mut Session) {
        let task = Member::top(self.submitted);
        let (verb, until, awaited) = match self.script.kind(task) {
            Kind::Output => (Verb::Submit, "", Awaited::Receipt),
            Kind::Signal | Kind::Lasting => (Verb::Call, "signal", Awaited::Question),
            Kind::Plain | Kind::Children | Kind::Timer => (Verb::Call, "", Awaited::Result),
        };
        let (tenant, input) = (self.script.tenant(task), self.script.bytes(task, Content::Input));
        self.ask(task, verb, &[(TENANT, &tenant), (UNTIL, until)], &input, session);
        self.calls.insert(task.task, Call { since: session.now, due: Some(due), awaited });
        self.submitted += 1;
    }

    /// Answers the oldest of the tasks that have stayed suspended.
    pub fn wake(&mut self, session: &mut Session) {
        if let Some((task, question)) = self.lasting.pop_front() {
            let awaited = self.signal(Member::top(task), &question, session);
            self.calls.insert(task, Call { since: session.now, due: None, awaited });
        }
    }

    pub fn hear(&mut self, answer: &Message<'_>, session: &mut Session) -> Result<(), String> {
        let task = Member::top(task_of(answer)? as u32);
        let call = self.calls.remove(&task.task).ok_or_else(|| unexpected("no second answer", answer))?;
        let awaited = match call.awaited {
            Awaited::Receipt => {
                self.ask(task, Verb::Output, &[], b"", session);
                Awaited::Output { viewed: 0 }
            }
            Awaited::Output { viewed } => self.view(task, viewed, answer, session)?,
            Awaited::Question if self.script.kind(task) == Kind::Lasting => {
                self.lasting.push_back((task.task, header(answer, QUESTION)?.to_owned()));
                call.due.into_iter().for_each(|due| session.meter.answered_untimed(due, session.now, 0));
                return Ok(());
            }
            Awaited::Question => self.signal(task, header(answer, QUESTION)?, session),
            Awaited::SignalReceipt => self.wait(task, session),
            Awaited::Result => return self.finish(task, call.due, answer, session),
        };
        self.calls.insert(task.task, Call { awaited, ..call });
        Ok(())
    }

    fn view(
        &self,
        task: Member,
        mut viewed: u16,
        answer: &Message<'_>,
        session: &mut Session,
    ) -> Result<Awaited, String> {
        for chunk in answer.payload.chunks(CHUNK_BYTES) {
            self.script.check((task, Content::Chunk(viewed)), chunk, answer)?;
            viewed += 1;
        }
        let has_ended = header(answer, STATE).is_ok();
        if header(answer, CUT).is_ok() || has_ended && viewed != CHUNKS {
            return Err(self.script.missing(&format!("chunk {viewed}"), task, answer));
        }
        if has_ended {
            return Ok(self.wait(task, session));
        }
        self.ask(task, Verb::Output, &[(CURSOR, header(answer, CURSOR)?)], b"", session);
        Ok(Awaited::Output { viewed })
    }

    fn signal(&self, task: Member, question: &str, session: &mut Session) -> Awaited {
        let data = self.script.bytes(task, Content::Signal);
        self.ask(task, Verb::Signal, &[(QUESTION, question)], &data, session);
        Awaited::SignalReceipt
    }

    fn wait(&self, task: Member, session: &mut Session) -> Awaited {
        self.ask(task, Verb::Wait, &[], b"", session);
        Awaited::Result
    }

    fn finish(
        &mut self,
        task: Member,
        due: Option<u64>,
        answer: &Message<'_>,
        session: &mut Session,
    ) -> Result<(), String> {
        self.script.check((task, Content::Result), answer.payload, answer)?;
        let kind = self.script.kind(task);
        *self.finished.entry(kind).or_default() += 1;
        let tasks = if kind == Kind::Children { 1 + u64::from(CHILDREN) } else { 1 };
        self.requests.progress.tasks.fetch_add(tasks, Ordering::Relaxed);
        match due {
            Some(due) if kind == Kind::Plain => session.record(due, 1, answer.payload.len()),
            Some(due) => session.meter.answered_untimed(due, session.now, answer.payload.len()),
            None => {}
        }
        Ok(())
    }

    fn ask(&self, task: Member, verb: Verb, more: &[(&str, &str)], payload: &[u8], session: &mut Session) {
        let id = self.script.id(task);
        let fields = [&[(ID, id.as_str())], more].concat();
        let subject = verb.subject(self.script.capability(task));
        self.requests.send(&subject, task.task as usize, &fields, payload, session);
    }
}
