//! Consumers and watchers: every message once, in order, as it was written.

use super::publish::Publisher;
use super::store::{Keys, Resume, Store};
use crate::client::{ACKED, Client, DRILL_PATIENCE, Load, STORED, Session, Waiting, number, unexpected};
use crate::dialect::Message;
use crate::interrupts;
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

const SECOND_NANOS: u64 = 1_000_000_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Consumer {
    Pull,
    #[value(name = "pull-no-ack")]
    PullWithoutAck,
    Push,
    Ordered,
}

/// Keeps two requests of a pull consumer under way.
pub struct Puller {
    pub subscription: u32,
    /// Asked for and not delivered.
    pub owed: u64,
    subject: String,
    batch: u64,
}

pub struct Reader<'s> {
    store: &'s Store,
    name: String,
    consumer: Consumer,
    batch: u64,
    puller: Option<Puller>,
    acks: bool,
    first: u64,
    next: u64,
    last: u64,
    /// The last ack asks for an answer, so that the server's work on all of them is measured.
    awaits_answer: bool,
}

/// Reads a whole stream again and again, with a new consumer for each pass.
pub struct Passes<'s> {
    pub store: &'s Store,
    pub consumer: Consumer,
    pub stored: u64,
    pub batch: u64,
    /// Of the pass that is under way.
    pub reader: Option<Reader<'s>>,
}

/// Publishes, and measures until a watcher or a consumer has the message.
pub struct Watch<'s> {
    pub reader: Reader<'s>,
    pub publisher: Publisher<'s>,
    pub window: u64,
}

/// Checks a range of a store with an ordered consumer.
pub fn read_back(client: &mut Client, store: &Store, range: RangeInclusive<u64>) -> Result<(), String> {
    if range.is_empty() {
        return Ok(());
    }
    let mut reader = Reader::create(client, store, Consumer::Ordered, range, 0)?;
    client.finish(&mut reader)?;
    reader.close(client)
}

/// Checks one message. Its consumer stays until the stream is deleted.
pub fn read_one(client: &mut Client, store: &Store, sequence: u64) -> Result<(), String> {
    let (read, _) = client.aside(Waiting::Sleeping, |client| {
        let mut reader = Reader::create(client, store, Consumer::PullWithoutAck, sequence..=sequence, 1)?;
        client.finish(&mut reader)
    });
    read.map_err(|error| format!("an acknowledged message could not be read back: {error}"))
}

/// Delivery count, stream sequence and consumer sequence in `$JS.ACK.<stream>.<consumer>.…`.
pub fn numbers(reply: &[u8]) -> Option<[u64; 3]> {
    let mut tokens = reply.strip_prefix(b"$JS.ACK.")?.split(|&byte| byte == b'.').skip(2).map(number);
    Some([tokens.next()??, tokens.next()??, tokens.next()??])
}

impl Puller {
    pub fn new(session: &mut Session, store: &Store, consumer: &str, batch: u64) -> Puller {
        let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{}.{consumer}", store.name);
        Puller { subscription: session.listen("0"), owed: 0, subject, batch }
    }

    /// For no more than `wanted` in all.
    pub fn ask(&mut self, session: &mut Session, wanted: u64) {
        while self.owed <= self.batch && self.owed < wanted {
            let batch = self.batch.min(wanted - self.owed);
            let body = format!("{{\"batch\":{batch}}}");
            session.send(self.subject.as_bytes(), Some((self.subscription, 0)), b"", body.as_bytes());
            self.owed += batch;
        }
    }
}

impl<'s> Reader<'s> {
    /// Of a bucket, `range` is that of its last values.
    pub fn create(
        client: &mut Client,
        store: &'s Store,
        consumer: Consumer,
        range: RangeInclusive<u64>,
        batch: u64,
    ) -> Result<Reader<'s>, String> {
        // A consumer that was given up in an outage may still exist.
        static CONSUMERS: AtomicU32 = AtomicU32::new(0);
        let name = format!("reader-{}", CONSUMERS.fetch_add(1, Ordering::Relaxed));
        let (first, last) = range.into_inner();
        let acks = matches!(consumer, Consumer::Pull | Consumer::Push);
        let pulls = matches!(consumer, Consumer::Pull | Consumer::PullWithoutAck);
        let mut config = match store.keys == Keys::None || first > last {
            true => json!({ "deliver_policy": "by_start_sequence", "opt_start_seq": first }),
            false => json!({ "deliver_policy": "last_per_subject", "filter_subject": store.subjects() }),
        };
        config["ack_policy"] = json!(if acks { "explicit" } else { "none" });
        if acks {
            config["max_ack_pending"] = json!(-1);
        }
        if consumer == Consumer::Ordered {
            config["name"] = json!(name);
            config["mem_storage"] = json!(true);
            config["max_deliver"] = json!(1);
        } else {
            config["durable_name"] = json!(name);
        }
        if !pulls {
            config["deliver_subject"] = json!(client.session.next_inbox("0"));
            config["flow_control"] = json!(true);
            config["idle_heartbeat"] = json!(5 * SECOND_NANOS);
        }
        store.create_consumer(client, &name, &config)?;
        // Subscribed only now, so that no delivery comes before that answer.
        let puller = Some(Puller::new(&mut client.session, store, &name, batch)).filter(|_| pulls);
        Ok(Reader {
            store,
            name,
            consumer,
            batch,
            puller,
            acks,
            first,
            next: first,
            last,
            awaits_answer: acks,
        })
    }

    /// The server must agree that everything is done.
    pub fn close(self, client: &mut Client) -> Result<(), String> {
        let (stream, name) = (&self.store.name, &self.name);
        match self.store.unfinished(client, name)? {
            0 => client.api(&format!("CONSUMER.DELETE.{stream}.{name}"), &Value::Null).map(drop),
            left => Err(format!("the consumer of {stream} has {left} messages left")),
        }
    }

    /// A consumer like this one, after an outage.
    fn replace(&self, client: &mut Client, range: RangeInclusive<u64>) -> Result<Reader<'s>, String> {
        client.patience = DRILL_PATIENCE;
        Reader::create(client, self.store, self.consumer, range, self.batch)
    }

    fn acknowledge(
        &mut self,
        message: &Message<'_>,
        session: &mut Session,
        wants_answer: bool,
    ) -> Result<(), String> {
        if let Some(puller) = &mut self.puller {
            puller.owed = puller.owed.checked_sub(1).ok_or("more was delivered than was asked for")?;
        }
        if let Some(reply) = message.reply.filter(|_| self.acks) {
            session.send(reply, wants_answer.then_some((ACKED, 0)), b"", b"+ACK");
        }
        Ok(())
    }

    /// Returns when it was published.
    fn take(&mut self, message: &Message<'_>) -> Result<u64, String> {
        let sequence = self.next;
        self.next += 1;
        let in_turn = message.reply.and_then(numbers) == Some([1, sequence, self.next - self.first]);
        let sent_at = self.store.check(sequence, message.subject, message.payload).filter(|_| in_turn);
        sent_at.ok_or_else(|| unexpected(&format!("message {sequence} of {}", self.store.name), message))
    }
}

impl Load for Reader<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        if let Some(puller) = &mut self.puller {
            puller.ask(session, (self.last + 1).saturating_sub(self.next));
        }
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        if message.subscription == ACKED && message.headers.is_empty() {
            self.awaits_answer = false;
            return Ok(());
        }
        self.take(message)?;
        session.meter.answered(None, session.now, 1, self.store.payload_bytes);
        self.acknowledge(message, session, self.next > self.last)
    }

    fn settled(&self) -> bool {
        self.next > self.last && !self.awaits_answer
    }
}

impl Passes<'_> {
    /// Ends with the pass in which the time is over.
    pub fn run(&mut self, client: &mut Client, time: Duration) -> Result<(), String> {
        let began = Instant::now();
        loop {
            if self.reader.is_none() {
                let all = 1..=self.stored;
                self.reader = Some(Reader::create(client, self.store, self.consumer, all, self.batch)?);
                client.session.meter.expect(client.session.now, self.stored);
            }
            self.reader.iter_mut().try_for_each(|reader| client.finish(reader))?;
            self.reader.take().map_or(Ok(()), |reader| reader.close(client))?;
            if began.elapsed() >= time || interrupts::caught() {
                return Ok(());
            }
        }
    }
}

impl Resume<'_> for Passes<'_> {
    fn resume(&mut self, client: &mut Client) -> Result<u64, String> {
        let last = self.store.last(client)?;
        let unfinished = self.reader.as_ref().filter(|reader| reader.next <= reader.last);
        self.reader = unfinished.map(|old| old.replace(client, old.next..=old.last)).transpose()?;
        Ok(self.stored.saturating_sub(last))
    }
}

impl Watch<'_> {
    /// Pulls wait at the server before their messages exist.
    fn pull(&mut self, session: &mut Session) {
        self.reader.puller.iter_mut().for_each(|puller| puller.ask(session, u64::MAX));
    }
}

impl<'s> Resume<'s> for Watch<'s> {
    fn acknowledged(&self) -> Vec<(&'s Store, u64)> {
        self.publisher.acknowledged()
    }

    /// The messages that the reader has not had by now count as lost.
    fn resume(&mut self, client: &mut Client) -> Result<u64, String> {
        let last = self.reader.store.last(client)?;
        self.reader = self.reader.replace(client, last + 1..=last)?;
        Ok(self.publisher.go_on_behind(&[last]))
    }
}

impl Load for Watch<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        self.pull(session);
        // No value is overwritten before the watcher has it.
        self.publisher.last = self.reader.next - 1 + self.window;
        self.publisher.ask(session)?;
        self.reader.last = self.publisher.writers[0].sent();
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        if message.subscription == STORED {
            return self.publisher.acknowledge(message).map(drop);
        }
        session.record(self.reader.take(message)?, 1, self.reader.store.payload_bytes);
        // The last messages come when nothing more is asked for, and may be more than one pull.
        self.reader.acknowledge(message, session, false).map(|()| self.pull(session))
    }

    fn settled(&self) -> bool {
        self.publisher.settled() && self.reader.next > self.reader.last
    }
}
