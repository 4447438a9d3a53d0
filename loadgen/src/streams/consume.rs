//! Consumers and watchers: every message once, in order, as it was written.

use super::client::{ACKED, Client, Load, STORED, Session, number, unexpected};
use super::plan::Consumer;
use super::publish::Publisher;
use super::store::{Keys, Store};
use crate::dialect::nats::Delivery;
use serde_json::{Value, json};
use std::ops::RangeInclusive;

const NAME: &str = "reader";
const SECOND_NANOS: u64 = 1_000_000_000;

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
    puller: Option<Puller>,
    acks: bool,
    first: u64,
    next: u64,
    last: u64,
    /// The last ack asks for an answer, so that the server's work on all of them is measured.
    awaits_answer: bool,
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
            session.send(self.subject.as_bytes(), Some((self.subscription, 0)), body.as_bytes());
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
        let (first, last) = range.into_inner();
        let acks = matches!(consumer, Consumer::Pull | Consumer::Push);
        let pulls = matches!(consumer, Consumer::Pull | Consumer::PullWithoutAck);
        let mut config = match store.keys {
            Keys::None => json!({ "deliver_policy": "by_start_sequence", "opt_start_seq": first }),
            _ => {
                json!({ "deliver_policy": "last_per_subject", "filter_subject": store.subjects() })
            }
        };
        config["ack_policy"] = json!(if acks { "explicit" } else { "none" });
        if acks {
            config["max_ack_pending"] = json!(-1);
        }
        if consumer == Consumer::Ordered {
            config["name"] = json!(NAME);
            config["mem_storage"] = json!(true);
            config["max_deliver"] = json!(1);
        } else {
            config["durable_name"] = json!(NAME);
        }
        if !pulls {
            config["deliver_subject"] = json!(client.session.next_inbox("0"));
            config["flow_control"] = json!(true);
            config["idle_heartbeat"] = json!(5 * SECOND_NANOS);
        }
        store.create_consumer(client, NAME, &config)?;
        // Subscribed only now, so that no delivery comes before that answer.
        let puller = Some(Puller::new(&mut client.session, store, NAME, batch)).filter(|_| pulls);
        Ok(Reader { store, puller, acks, first, next: first, last, awaits_answer: acks })
    }

    /// The server must agree that everything is done.
    pub fn close(self, client: &mut Client) -> Result<(), String> {
        match self.store.unfinished(client, NAME)? {
            0 => client.api(&format!("CONSUMER.DELETE.{}.{NAME}", self.store.name), &Value::Null).map(drop),
            left => Err(format!("the consumer of {} has {left} messages left", self.store.name)),
        }
    }

    fn acknowledge(
        &mut self,
        message: &Delivery<'_>,
        session: &mut Session,
        wants_answer: bool,
    ) -> Result<(), String> {
        if let Some(puller) = &mut self.puller {
            puller.owed = puller.owed.checked_sub(1).ok_or("more was delivered than was asked for")?;
        }
        if let Some(reply) = message.reply.filter(|_| self.acks) {
            session.send(reply, wants_answer.then_some((ACKED, 0)), b"+ACK");
        }
        Ok(())
    }

    /// Returns when it was published.
    fn take(&mut self, message: &Delivery<'_>) -> Result<u64, String> {
        let sequence = self.next;
        self.next += 1;
        let in_turn = message.reply.and_then(numbers) == Some([1, sequence, self.next - self.first]);
        let sent_at = self.store.check(sequence, message.subject, message.payload).filter(|_| in_turn);
        sent_at.ok_or_else(|| unexpected(&format!("message {sequence} of {}", self.store.name), message))
    }
}

impl Load for Reader<'_> {
    fn ask(&mut self, session: &mut Session) {
        if let Some(puller) = &mut self.puller {
            puller.ask(session, (self.last + 1).saturating_sub(self.next));
        }
    }

    fn hear(&mut self, message: &Delivery<'_>, session: &mut Session) -> Result<(), String> {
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

impl Load for Watch<'_> {
    fn ask(&mut self, session: &mut Session) {
        // Pulls wait at the server before their messages exist.
        self.reader.puller.iter_mut().for_each(|puller| puller.ask(session, u64::MAX));
        // No value is overwritten before the watcher has it.
        self.publisher.last = self.reader.next - 1 + self.window;
        self.publisher.ask(session);
        self.reader.last = self.publisher.writers[0].sent();
    }

    fn hear(&mut self, message: &Delivery<'_>, session: &mut Session) -> Result<(), String> {
        if message.subscription == STORED {
            return self.publisher.acknowledge(message).map(drop);
        }
        session.record(self.reader.take(message)?, 1, self.reader.store.payload_bytes);
        self.reader.acknowledge(message, session, false)
    }

    fn settled(&self) -> bool {
        self.publisher.settled() && self.reader.next > self.reader.last
    }
}
