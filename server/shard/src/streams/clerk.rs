//! What a shard asks of streams for itself, one request after the other: for durable groups and dead letters.

use super::groups::Stage;
use super::letters::{self, LETTERS_STREAM};
use super::port::Port;
use crate::bus::Bus;
use crate::for_streams::Application;
use crate::identity::{AccountId, Nanos};
use crate::metrics::Counter;
use crate::steps::steps_of_text;
use ringbolt_protocol::headers;
use ringbolt_streams::{StreamId, Streams, without_headers};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A request or its answer may be dropped between shards.
const PATIENCE_NANOS: u64 = 8_000_000_000;
/// With so many errands under way, letters wait in memory.
const FILING_MAX: usize = 64;

/// What an answer is awaited for.
#[derive(Debug)]
enum Errand {
    Join(Application, Stage),
    /// For the letter of that number the stream is made, and then it is stored.
    Prepare(u64),
    File(u64),
    /// A letter is read, published and deleted.
    Read(Replay),
    Publish(Replay),
    Delete(Replay),
}

/// The operator's ticket, and the words that say which letter.
type Replay = (u64, Value);

/// A message for that stream, or a request.
#[derive(Debug, Default)]
pub struct Question {
    pub ticket: u64,
    pub account: AccountId,
    pub stream: Option<StreamId>,
    pub subject: String,
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct Clerk {
    /// By ticket, with the time at which it is given up.
    errands: BTreeMap<u64, (Nanos, AccountId, Errand)>,
    tickets: u64,
    /// The number of the last letter that it has tried to file.
    filed: u64,
    /// For the bridge to pass on.
    pub question: Option<Question>,
    pub verdicts: Vec<(Application, Result<(), String>)>,
}

impl Clerk {
    pub fn due(&self, bus: &Bus, streams: &Streams) -> Option<Nanos> {
        let is_applied_to = bus.for_streams.as_ref().is_some_and(|news| !news.applications.is_empty());
        if is_applied_to || self.next_letter(bus, streams).is_some() {
            return Some(Nanos(0));
        }
        self.errands.first_key_value().map(|(_, &(until, ..))| until)
    }

    fn next_letter(&self, bus: &Bus, streams: &Streams) -> Option<u64> {
        let may = streams.keeps_letters() && self.errands.len() < FILING_MAX && !bus.draining;
        may.then(|| bus.outlets.work.letters.first_of(self.filed + 1..=u64::MAX)).flatten()
    }

    /// Does one thing. Returns whether there was one.
    pub fn step(&mut self, streams: &Streams, port: &mut Port<'_, '_>) -> bool {
        let late = self.errands.first_key_value().filter(|(_, (until, ..))| *until <= port.turn.now);
        if let Some((ticket, answer)) =
            port.known.answers.pop_front().or(late.map(|(&ticket, _)| (ticket, Vec::new())))
        {
            debug_assert!(ticket <= self.tickets, "what is answered was asked");
            port.turn.charge(steps_of_text(8 * answer.len()));
            if let Some((_, account, errand)) = self.errands.remove(&ticket) {
                self.hear(
                    account,
                    errand,
                    &serde_json::from_slice(&answer).unwrap_or_default(),
                    streams,
                    port,
                );
            }
        } else if let Some(application) =
            port.bus.for_streams.as_mut().and_then(|news| news.applications.pop())
        {
            self.join(application, None, port);
        } else if let Some(number) = self.next_letter(port.bus, streams) {
            self.filed = number;
            self.file(number, true, streams, port);
        } else {
            return false;
        }
        true
    }

    pub fn replay(&mut self, account: AccountId, replay: Replay, port: &Port<'_, '_>) {
        let request = (format!("$JS.API.STREAM.MSG.GET.{LETTERS_STREAM}"), replay.1.clone());
        self.ask(account, request, Errand::Read(replay), port);
    }

    fn begin(&mut self, account: AccountId, errand: Errand, port: &Port<'_, '_>) -> u64 {
        debug_assert!(self.question.is_none(), "each is passed on before the next step");
        self.tickets += 1;
        self.errands.insert(self.tickets, (Nanos(port.turn.now.0 + PATIENCE_NANOS), account, errand));
        self.tickets
    }

    fn ask(
        &mut self,
        account: AccountId,
        (subject, words): (String, Value),
        errand: Errand,
        port: &Port<'_, '_>,
    ) {
        let (ticket, payload) = (self.begin(account, errand, port), words.to_string().into_bytes());
        self.question = Some(Question { ticket, account, subject, payload, ..Question::default() });
    }

    /// `answer` is null if none has come.
    fn hear(
        &mut self,
        account: AccountId,
        errand: Errand,
        answer: &Value,
        streams: &Streams,
        port: &mut Port<'_, '_>,
    ) {
        let is_done = answer.is_object() && answer["error"].is_null();
        match errand {
            Errand::Join(application, stage) => self.join(application, Some((stage, answer)), port),
            Errand::Prepare(number) => self.file(number, false, streams, port),
            Errand::File(number) if is_done => drop(port.bus.outlets.work.letters.take(number)),
            // It stays in memory.
            Errand::File(_) => {}
            Errand::Read(replay) => {
                match letters::replay(&answer["message"], account, self.tickets + 1, port) {
                    Some(true) => {
                        self.begin(account, Errand::Publish(replay), port);
                    }
                    Some(false) => self.hear(account, Errand::Publish(replay), answer, streams, port),
                    None => self.hear(account, Errand::Publish(replay), &Value::Null, streams, port),
                }
            }
            Errand::Publish(replay) if is_done => {
                port.turn.counters.add(Counter::DeadLettersReplayed, 1);
                let request = (format!("$JS.API.STREAM.MSG.DELETE.{LETTERS_STREAM}"), replay.1.clone());
                self.ask(account, request, Errand::Delete(replay), port);
            }
            Errand::Publish((ticket, _)) | Errand::Delete((ticket, _)) => {
                port.turn
                    .effects
                    .stream_answers
                    .push((ticket, json!({ "success": is_done }).to_string().into()));
            }
        }
    }

    fn join(&mut self, application: Application, answered: Option<(Stage, &Value)>, port: &mut Port<'_, '_>) {
        let Some(client) = port.clients.get(application.client) else { return };
        let next = answered.map_or(Ok(Some(Stage::Look)), |(stage, answer)| {
            let (creation, _) = Stage::Stream.request(&application, port.bus.limits());
            stage.next(&application, answer, client.sender().may_publish_to(creation.as_bytes(), port.turn))
        });
        match next {
            Ok(Some(stage)) => {
                let request = stage.request(&application, port.bus.limits());
                self.ask(client.sender().account, request, Errand::Join(application, stage), port);
            }
            verdict => self.verdicts.push((application, verdict.map(drop))),
        }
    }

    fn file(&mut self, number: u64, prepares: bool, streams: &Streams, port: &Port<'_, '_>) {
        debug_assert!(number <= self.filed, "it is not taken up a second time");
        let Some(letter) = port.bus.outlets.work.letters.get(number) else { return };
        let (task, account) = (&letter.task, letter.task.account);
        let stream = port
            .bus
            .accounts
            .access()
            .account(account.0)
            .and_then(|own| streams.find(&own.name, LETTERS_STREAM));
        if stream.is_some() {
            let ((subject, block), mut headers) = (port.bus.head_of_letter(letter), Vec::new());
            // What the message expected of a stream is not meant for this one.
            headers::write(
                task.flags,
                task.correlation_id,
                &without_headers(&block, &["Nats-"]),
                &mut headers,
            );
            let (ticket, payload) =
                (self.begin(account, Errand::File(number), port), task.parts().1.to_vec());
            self.question = Some(Question { ticket, account, stream, subject, headers, payload });
        } else if prepares {
            self.ask(account, letters::creation(port.bus.limits()), Errand::Prepare(number), port);
        }
    }
}
