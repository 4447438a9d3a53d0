//! The workers of the mixed load: they check each job, and write, spawn or suspend as its script says.

use super::script::{CHILDREN, CHUNK_BYTES, CHUNKS, CHUNKS_PER_WRITE, Content, Kind, Member, Script};
use crate::client::{Session, unexpected};
use crate::dialect::Message;
use crate::sequence::Spread;
use crate::tasks::requests::{JOBS, Requests, header, task_of};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_protocol::tasks::{Verb, headers as names};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

/// Numbers for the jobs of one caller's task: its first step, its children, and its second step.
const JOBS_PER_TASK: u32 = CHILDREN as u32 + 2;
pub const TASKS_MAX: u32 = u32::MAX / JOBS_PER_TASK;
const RESULT: (&str, &str) = ("Ringbolt-Ack", "result");
const TIMER: &str = "1s";

pub struct Workers<'s> {
    script: &'s Script<'s>,
    requests: &'s Requests<'s>,
    held: BTreeMap<u32, (Job, Awaited)>,
    delivered: Spread,
}

struct Job {
    number: u32,
    member: Member,
    since: u64,
    ack_subject: String,
    run: String,
}

#[derive(Clone, Copy)]
enum Awaited {
    Write { written: u16 },
    Spawns { left: u16 },
    Resume,
    Children,
    Confirmation,
}

impl<'s> Workers<'s> {
    pub fn new(script: &'s Script<'s>, requests: &'s Requests<'s>) -> Workers<'s> {
        Workers { script, requests, held: BTreeMap::new(), delivered: Spread::default() }
    }

    pub fn oldest(&self) -> Option<(Member, u64)> {
        self.held.first_key_value().map(|(_, (job, _))| (job.member, job.since))
    }

    /// Forgets the jobs that an outage may have lost. The server delivers them again.
    pub fn give_up(&mut self, session: &Session) {
        while self.oldest().is_some_and(|(_, since)| session.gives_up(since)) {
            self.held.pop_first();
        }
    }

    pub fn start(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        let member = self.script.parse(header(message, names::ID)?).filter(|member| member.task < TASKS_MAX);
        let (Some(member), Some(ack_subject)) = (member, message.reply) else {
            return Err(unexpected("a job of this run", message));
        };
        self.script.check((member, Content::Input), message.payload, message)?;
        if message.subscription != JOBS + self.script.capability_index(member) as u32
            || header(message, names::TENANT).unwrap_or_default() != self.script.tenant(member)
        {
            return Err(self.script.missing("the capability and tenant", member, message));
        }
        let is_woken = header(message, names::STEP).is_ok();
        let place = if is_woken { JOBS_PER_TASK - 1 } else { member.child.into() };
        let job = Job {
            number: member.task * JOBS_PER_TASK + place,
            member,
            since: session.now,
            ack_subject: String::from_utf8_lossy(ack_subject).into_owned(),
            run: header(message, names::RUN)?.to_owned(),
        };
        if !self.delivered.enter(job.number) && !session.is_troubled {
            return Err(format!("a job of task {} was delivered again", self.script.id(member)));
        }
        let awaited = match self.script.kind(member) {
            _ if is_woken => {
                self.ask(&job, Verb::Resume, &[], b"", session);
                Awaited::Resume
            }
            Kind::Plain => self.complete(&job, "", session),
            Kind::Output => self.write(&job, 0, session)?,
            Kind::Children => self.spawn(&job, session),
            Kind::Signal | Kind::Lasting => self.suspend(&job, (names::SIGNAL, "approval"), session),
            Kind::Timer => self.suspend(&job, (names::DELAY, TIMER), session),
        };
        let input_bytes = if is_woken { 0 } else { message.payload.len() as u64 };
        self.requests.progress.input_bytes.fetch_add(input_bytes, Ordering::Relaxed);
        self.held.insert(job.number, (job, awaited));
        Ok(())
    }

    pub fn hear(&mut self, answer: &Message<'_>, session: &mut Session) -> Result<(), String> {
        let held = self.held.remove(&(task_of(answer)? as u32));
        let (job, awaited) = held.ok_or_else(|| unexpected("no second answer", answer))?;
        let awaited = match awaited {
            Awaited::Write { written: CHUNKS } => self.complete(&job, &job.run, session),
            Awaited::Write { written } => self.write(&job, written, session)?,
            Awaited::Spawns { left: 1 } => self.suspend(&job, (names::CHILDREN, "true"), session),
            Awaited::Spawns { left } => Awaited::Spawns { left: left - 1 },
            Awaited::Resume => self.resume(&job, answer, session)?,
            Awaited::Children => {
                self.check_children(job.member, answer)?;
                self.complete(&job, "", session)
            }
            Awaited::Confirmation => return Ok(()),
        };
        self.held.insert(job.number, (job, awaited));
        Ok(())
    }

    fn write(&self, job: &Job, first: u16, session: &mut Session) -> Result<Awaited, String> {
        self.requests.take_room(CHUNK_BYTES * usize::from(CHUNKS_PER_WRITE))?;
        let written = first + CHUNKS_PER_WRITE;
        let chunks = (first..written).flat_map(|chunk| self.script.bytes(job.member, Content::Chunk(chunk)));
        let lengths = vec![CHUNK_BYTES.to_string(); CHUNKS_PER_WRITE.into()].join(",");
        let fields = [(names::CHUNK, &*first.to_string()), (names::LENGTHS, &lengths)];
        self.ask(job, Verb::Write, &fields, &Vec::from_iter(chunks), session);
        Ok(Awaited::Write { written })
    }

    fn spawn(&self, job: &Job, session: &mut Session) -> Awaited {
        for child in job.member.children() {
            let fields = [
                (names::ID, &*self.script.id(child)),
                (names::PARENT, &self.script.id(job.member)),
                (names::PARENT_CAPABILITY, self.script.capability(job.member)),
                (names::PARENT_RUN, &job.run),
            ];
            let subject = Verb::Submit.subject(self.script.capability(child));
            self.requests.send(
                &subject,
                job.number as usize,
                &fields,
                &self.script.bytes(child, Content::Input),
                session,
            );
        }
        Awaited::Spawns { left: CHILDREN }
    }

    fn suspend(&self, job: &Job, condition: (&str, &str), session: &mut Session) -> Awaited {
        self.end_step(job, &[RESULT, (names::SUSPEND, "true"), condition], Content::State, session)
    }

    fn resume(&self, job: &Job, answer: &Message<'_>, session: &mut Session) -> Result<Awaited, String> {
        let step: Value = serde_json::from_slice(answer.payload).unwrap_or_default();
        self.script.check((job.member, Content::State), &decoded(&step["state"]), answer)?;
        match (self.script.kind(job.member), step["woken"].as_str()) {
            (Kind::Timer, Some("time")) => {}
            (Kind::Signal | Kind::Lasting, Some("signal")) => {
                self.script.check(
                    (job.member, Content::Signal),
                    &decoded(&step["signal"]["data"]),
                    answer,
                )?;
            }
            (Kind::Children, Some("children")) => {
                self.ask(job, Verb::Children, &[], b"", session);
                return Ok(Awaited::Children);
            }
            _ => return Err(self.script.missing("the awaited event", job.member, answer)),
        }
        Ok(self.complete(job, "", session))
    }

    /// The children were submitted at once, and so may be listed in any order.
    fn check_children(&self, parent: Member, answer: &Message<'_>) -> Result<(), String> {
        let page: Value = serde_json::from_slice(answer.payload).unwrap_or_default();
        let listed = page["tasks"].as_array().filter(|listed| listed.len() == usize::from(CHILDREN));
        parent.children().try_for_each(|child| {
            let status = listed.into_iter().flatten().find(|status| status["id"] == self.script.id(child));
            let result = status.map(|status| decoded(&status["result"])).unwrap_or_default();
            self.script.check((child, Content::Result), &result, answer)
        })
    }

    /// `run` is that of the job's output, or empty.
    fn complete(&self, job: &Job, run: &str, session: &mut Session) -> Awaited {
        self.end_step(job, &[RESULT, (names::RUN, run)], Content::Result, session)
    }

    fn end_step(&self, job: &Job, fields: &[(&str, &str)], with: Content, session: &mut Session) -> Awaited {
        let payload = self.script.bytes(job.member, with);
        self.requests.send(&job.ack_subject, job.number as usize, fields, &payload, session);
        Awaited::Confirmation
    }

    fn ask(&self, job: &Job, verb: Verb, more: &[(&str, &str)], payload: &[u8], session: &mut Session) {
        let id = self.script.id(job.member);
        let fields = [&[(names::ID, id.as_str()), (names::RUN, &job.run)], more].concat();
        let subject = verb.subject(self.script.capability(job.member));
        self.requests.send(&subject, job.number as usize, &fields, payload, session);
    }
}

/// Empty unless the value is base64.
fn decoded(value: &Value) -> Vec<u8> {
    value.as_str().and_then(|text| BASE64_STANDARD.decode(text).ok()).unwrap_or_default()
}
