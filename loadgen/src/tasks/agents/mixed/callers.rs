//! The callers of the mixed load: they submit, view output, answer questions and check each result.

use super::script::{CHILDREN, CHUNK_BYTES, CHUNKS, Content, Member, Script};
use crate::client::{Session, unexpected};
use crate::dialect::nats::Delivery;
use crate::histogram::new_histogram;
use crate::tasks::agents::history::Progress;
use crate::tasks::agents::rig::{Sender, header, task_of};
use crate::tasks::plan::Kind;
use hdrhistogram::Histogram;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{CURSOR, CUT, ID, QUESTION, STATE, TENANT, UNTIL};
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

pub struct Callers<'s> {
    script: &'s Script<'s>,
    progress: &'s Progress,
    /// Each has one request under way.
    calls: BTreeMap<u32, Call>,
    /// The tasks that stay suspended, with their questions.
    pub lasting: VecDeque<(u32, String)>,
    pub submitted: u32,
    /// The checked tasks of each kind.
    pub finished: BTreeMap<Kind, u64>,
    /// From the time a plain task was due to its result.
    pub latency: Histogram<u64>,
}

struct Call {
    since: Instant,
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
    pub fn new(script: &'s Script<'s>, progress: &'s Progress) -> Callers<'s> {
        Callers {
            script,
            progress,
            calls: BTreeMap::new(),
            lasting: VecDeque::new(),
            submitted: 0,
            finished: BTreeMap::new(),
            latency: new_histogram(),
        }
    }

    pub fn open(&self) -> usize {
        self.calls.len()
    }

    pub fn oldest(&self) -> Option<(Member, Instant)> {
        self.calls.first_key_value().map(|(&task, call)| (Member::top(task), call.since))
    }

    pub fn submit(&mut self, due: u64, mut sender: Sender<'_>) {
        let task = Member::top(self.submitted);
        let (verb, until, awaited) = match self.script.kind(task) {
            Kind::Output => (Verb::Submit, "", Awaited::Receipt),
            Kind::Signal | Kind::Lasting => (Verb::Call, "signal", Awaited::Question),
            Kind::Plain | Kind::Children | Kind::Timer => (Verb::Call, "", Awaited::Result),
        };
        let (tenant, input) = (self.script.tenant(task), self.script.bytes(task, Content::Input));
        self.ask(task, verb, &[(TENANT, &tenant), (UNTIL, until)], &input, &mut sender);
        self.calls.insert(task.task, Call { since: Instant::now(), due: Some(due), awaited });
        self.submitted += 1;
    }

    /// Answers the oldest of the tasks that have stayed suspended.
    pub fn wake(&mut self, mut sender: Sender<'_>) {
        if let Some((task, question)) = self.lasting.pop_front() {
            let awaited = self.signal(Member::top(task), &question, &mut sender);
            self.calls.insert(task, Call { since: Instant::now(), due: None, awaited });
        }
    }

    pub fn hear(&mut self, answer: &Delivery<'_>, mut sender: Sender<'_>) -> Result<(), String> {
        let task = Member::top(task_of(answer)? as u32);
        let call = self.calls.remove(&task.task).ok_or_else(|| unexpected("no second answer", answer))?;
        let awaited = match call.awaited {
            Awaited::Receipt => {
                self.ask(task, Verb::Output, &[], b"", &mut sender);
                Awaited::Output { viewed: 0 }
            }
            Awaited::Output { viewed } => self.view(task, viewed, answer, &mut sender)?,
            Awaited::Question if self.script.kind(task) == Kind::Lasting => {
                self.lasting.push_back((task.task, header(answer, QUESTION)?.to_owned()));
                sender.session.meter.answered_untimed(sender.session.now, 0);
                return Ok(());
            }
            Awaited::Question => self.signal(task, header(answer, QUESTION)?, &mut sender),
            Awaited::SignalReceipt => self.wait(task, &mut sender),
            Awaited::Result => return self.finish(task, call.due, answer, sender.session),
        };
        self.calls.insert(task.task, Call { awaited, ..call });
        Ok(())
    }

    fn view(
        &self,
        task: Member,
        mut viewed: u16,
        answer: &Delivery<'_>,
        sender: &mut Sender<'_>,
    ) -> Result<Awaited, String> {
        for chunk in answer.payload.chunks(CHUNK_BYTES) {
            self.script.check((task, Content::Chunk(viewed)), chunk, answer)?;
            viewed += 1;
        }
        let has_ended = header(answer, STATE).is_ok();
        if header(answer, CUT).is_ok() || has_ended && viewed != CHUNKS {
            return Err(unexpected(&format!("chunk {viewed} of task {}", self.script.id(task)), answer));
        }
        if has_ended {
            return Ok(self.wait(task, sender));
        }
        self.ask(task, Verb::Output, &[(CURSOR, header(answer, CURSOR)?)], b"", sender);
        Ok(Awaited::Output { viewed })
    }

    fn signal(&self, task: Member, question: &str, sender: &mut Sender<'_>) -> Awaited {
        let data = self.script.bytes(task, Content::Signal);
        self.ask(task, Verb::Signal, &[(QUESTION, question)], &data, sender);
        Awaited::SignalReceipt
    }

    fn wait(&self, task: Member, sender: &mut Sender<'_>) -> Awaited {
        self.ask(task, Verb::Wait, &[], b"", sender);
        Awaited::Result
    }

    fn finish(
        &mut self,
        task: Member,
        due: Option<u64>,
        answer: &Delivery<'_>,
        session: &mut Session,
    ) -> Result<(), String> {
        self.script.check((task, Content::Result), answer.payload, answer)?;
        let kind = self.script.kind(task);
        *self.finished.entry(kind).or_default() += 1;
        self.progress.add_tasks(if kind == Kind::Children { 1 + u64::from(CHILDREN) } else { 1 });
        match due {
            Some(due) if kind == Kind::Plain => {
                self.latency.saturating_record(session.now.saturating_sub(due));
                session.record(due, 1, answer.payload.len());
            }
            Some(_) => session.meter.answered_untimed(session.now, answer.payload.len()),
            None => {}
        }
        Ok(())
    }

    fn ask(&self, task: Member, verb: Verb, more: &[(&str, &str)], payload: &[u8], sender: &mut Sender<'_>) {
        let id = self.script.id(task);
        let fields = [&[(ID, id.as_str())], more].concat();
        sender.request(&verb.subject(self.script.capability(task)), task.task as usize, &fields, payload);
    }
}
