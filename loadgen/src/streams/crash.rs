//! Rounds of load, `kill -9` and restart on one store: what the server promised must hold afterwards.

use super::checkpoints;
use super::plan::Plan;
use super::site::{Site, conclude};
use crate::client::{ACKED, Client, Endpoint, Load, PATIENCE, STORED, Session, token, unexpected};
use crate::dialect::Message;
use crate::launcher::ServerProcess;
use crate::words::say;
use crate::workload::{Pacing, Workload};
use ringbolt_driver::streams::{Publisher, Puller, Store, numbers, read_back};
use serde_json::json;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const CONSUMER: &str = "worker";
/// Short, because each round waits for what the consumer delivers again.
const ACK_WAIT: Duration = Duration::from_millis(100);
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// What is known of one stream.
#[derive(Default)]
struct Ledger {
    /// The last sequence that was acknowledged or found after a restart, the last that was sent, and the last
    /// that was read back.
    promised: u64,
    sent: u64,
    read: u64,
    /// By sequence.
    fates: Vec<Fate>,
    /// Sequences that were delivered although their ack was confirmed before a crash.
    redelivered: Vec<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Undelivered,
    Delivered,
    /// Its ack was confirmed, first in this round.
    Answered(u32),
}

/// Publishes, and pulls with acks that ask for an answer.
struct Traffic<'t> {
    round: u32,
    publisher: Publisher<'t>,
    pullers: Vec<Puller>,
    ledgers: &'t mut [Ledger],
}

/// Prints what the rounds have shown. Each has load for `after`, on average.
pub fn crash(
    plan: &Plan,
    workload: &Workload,
    site: &Site,
    after: Duration,
    rounds: u32,
) -> Result<ExitCode, String> {
    let Pacing::Closed { window } = workload.pacing else { unreachable!("--crash-after excludes --rate") };
    let (stores, mut server) = (plan.stores(workload), site.start(Vec::new())?);
    let mut ledgers: Vec<Ledger> = stores.iter().map(|_| Ledger::default()).collect();
    let (sizes, began) = ((window.into(), plan.batch), Instant::now());
    let lived = (0..=rounds).try_fold(0, |checkpoints, round| {
        // From half the time to one and a half, evenly.
        let load = after.mul_f64(0.5 + (f64::from(round) * 0.618).fract());
        live(sizes, &mut server, &stores, &mut ledgers, round, (round < rounds).then_some(load))
            .map(|more| checkpoints + more)
            .map_err(|fault| format!("after {round} crashes: {fault}"))
    });
    crate::interrupts::check()?;
    if let Ok(checkpoints @ 1..) = lived {
        say(format_args!("  at least {checkpoints} checkpoints between the crashes\n"));
    }
    let outcome = lived.and_then(|_| sum_up(&ledgers, rounds, began.elapsed()));
    Ok(conclude(outcome.map_err(|fault| match server.keep_store() {
        Some(store) => format!("{fault}; the store is kept in {}", store.display()),
        None => fault,
    })))
}

fn sum_up(ledgers: &[Ledger], rounds: u32, took: Duration) -> Result<(), String> {
    let messages: u64 = ledgers.iter().map(|ledger| ledger.read).sum();
    let fates = ledgers.iter().flat_map(|ledger| &ledger.fates);
    let answered = fates.filter(|fate| matches!(fate, Fate::Answered(round) if *round < rounds)).count();
    let again: Vec<_> = ledgers.iter().flat_map(|ledger| &ledger.redelivered).collect();
    say(format_args!("  {rounds} crashes in {took:.1?}: {messages} messages stored, once and in order\n"));
    say(format_args!("  {answered} acks confirmed before a crash, {} delivered again\n", again.len()));
    match again.first() {
        Some(first) => Err(format!("message {first} was delivered again after its ack was confirmed")),
        None if answered == 0 => Err("no ack was confirmed before a crash: raise --crash-after".to_owned()),
        None => Ok(()),
    }
}

/// One life of the server: what the last one left is checked; then, unless this is the end, load and a crash.
/// Returns the number of checkpoints seen.
fn live(
    (window, batch): (u64, u64),
    server: &mut ServerProcess,
    stores: &[Store],
    ledgers: &mut [Ledger],
    round: u32,
    load: Option<Duration>,
) -> Result<u64, String> {
    let mut control = Client::connect(&Endpoint::from(&*server))?;
    for (store, ledger) in stores.iter().zip(&mut *ledgers) {
        if round == 0 {
            store.create(&mut control)?;
            let wait = ACK_WAIT.as_nanos() as u64;
            let config = json!({ "durable_name": CONSUMER, "ack_policy": "explicit", "ack_wait": wait });
            store.create_consumer(&mut control, CONSUMER, &config)?;
        }
        let first = if load.is_some() { ledger.read + 1 } else { 1 };
        ledger.recover(store.last(&mut control)?).map_err(|fault| format!("{}: {fault}", store.name))?;
        read_back(&mut control, store, first..=ledger.read)?;
    }
    let mut client = Client::connect(&Endpoint::from(&*server))?;
    let pullers =
        stores.iter().map(|store| Puller::new(&mut client.session, store, CONSUMER, window)).collect();
    let publisher =
        Publisher::new(stores.iter().zip(ledgers.iter().map(|ledger| ledger.read)), window, batch);
    let mut traffic = Traffic { round, publisher, pullers, ledgers };
    traffic.catch_up(&mut client, &mut control, stores)?;
    let Some(load) = load else { return Ok(0) };
    client.press(&mut traffic, load * 3 / 4)?;
    // A crash tests nothing until the server has promised something, which takes longer on a slow disk.
    let deadline = Instant::now() + PATIENCE;
    while !traffic.has_promises() && Instant::now() < deadline {
        client.press(&mut traffic, Duration::from_millis(10))?;
    }
    // Reading metrics interrupts the load, so it must not directly precede the crash.
    let checkpoints = server.admin().and_then(|admin| Some(checkpoints::read(admin).ok()?.0));
    client.press(&mut traffic, load / 4)?;
    server.kill();
    // What it said before it died counts.
    let ended = client.settle(&mut traffic);
    if client.open_node().is_some() {
        ended?;
    }
    for (writer, ledger) in traffic.publisher.writers.iter().zip(traffic.ledgers) {
        (ledger.promised, ledger.sent) = (writer.acknowledged, writer.sent());
    }
    server.restart().map(|()| checkpoints.unwrap_or(0))
}

impl Ledger {
    /// The stream ends at `last` after a restart.
    fn recover(&mut self, last: u64) -> Result<(), String> {
        if last < self.promised {
            return Err(format!("the acknowledged messages {} to {} are lost", last + 1, self.promised));
        }
        if last > self.sent {
            return Err(format!("the stream has {last} messages, but only {} were sent", self.sent));
        }
        if self.fates.len() as u64 > last + 1 {
            return Err(format!("message {} was delivered, and is lost", self.fates.len() - 1));
        }
        self.read = last;
        self.fates.resize(last as usize + 1, Fate::Undelivered);
        Ok(())
    }

    fn deliver(&mut self, sequence: u64, round: u32) {
        self.fates.resize(self.fates.len().max(sequence as usize + 1), Fate::Undelivered);
        match &mut self.fates[sequence as usize] {
            // Within a round, an ack and a redelivery may cross.
            Fate::Answered(then) => self.redelivered.extend((*then < round).then_some(sequence)),
            fate => *fate = Fate::Delivered,
        }
    }

    fn answer(&mut self, sequence: u64, round: u32) {
        if let Some(fate @ Fate::Delivered) = self.fates.get_mut(sequence as usize) {
            *fate = Fate::Answered(round);
        }
    }

    fn skipped(&self) -> Option<usize> {
        (1..self.fates.len()).find(|&sequence| self.fates[sequence] == Fate::Undelivered)
    }
}

impl Traffic<'_> {
    /// Whether the server has acknowledged a message and confirmed an ack in this round.
    fn has_promises(&self) -> bool {
        self.publisher.writers.iter().zip(&*self.ledgers).any(|(writer, ledger)| {
            writer.acknowledged > ledger.read && ledger.fates.contains(&Fate::Answered(self.round))
        })
    }

    /// Consumes, and publishes nothing, until the server has nothing left: a forgotten ack shows by then.
    fn catch_up(
        &mut self,
        client: &mut Client,
        control: &mut Client,
        stores: &[Store],
    ) -> Result<(), String> {
        self.publisher.last = 0;
        for (place, store) in stores.iter().enumerate() {
            let (mut least, mut fell_at) = (u64::MAX, Instant::now());
            while let left @ 1.. = store.unfinished(control, CONSUMER)? {
                if left < least {
                    (least, fell_at) = (left, Instant::now());
                } else if fell_at.elapsed() > PATIENCE {
                    return Err(format!("the consumer of {} is stuck with {left} messages", store.name));
                }
                client.press(self, LOOK_AGAIN)?;
            }
            if let Some(sequence) = self.ledgers[place].skipped() {
                return Err(format!("the consumer of {} never delivered message {sequence}", store.name));
            }
        }
        self.publisher.last = u64::MAX;
        Ok(())
    }

    /// A delivery, or the answer to an ack; none if it is neither.
    fn consume(&mut self, message: &Message<'_>, session: &mut Session) -> Option<()> {
        let count = self.ledgers.len() as u64;
        if message.subscription == ACKED {
            let token = token(message.subject).filter(|_| message.headers.is_empty())?;
            self.ledgers[(token % count) as usize].answer(token / count, self.round);
            return Some(());
        }
        let place = self.pullers.iter().position(|puller| puller.subscription == message.subscription)?;
        let writer = &self.publisher.writers[place];
        let [_, sequence, _] = numbers(message.reply?).filter(|numbers| numbers[1] <= writer.sent())?;
        writer.store.check(sequence, message.subject, message.payload)?;
        self.pullers[place].owed = self.pullers[place].owed.checked_sub(1)?;
        self.ledgers[place].deliver(sequence, self.round);
        session.send(message.reply?, Some((ACKED, sequence * count + place as u64)), b"", b"+ACK");
        Some(())
    }
}

impl Load for Traffic<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        self.publisher.ask(session)?;
        self.pullers.iter_mut().for_each(|puller| puller.ask(session, u64::MAX));
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        if message.subscription == STORED {
            return self.publisher.hear(message, session);
        }
        self.consume(message, session).ok_or_else(|| unexpected("a message as it was published", message))
    }

    fn settled(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_must_end_between_what_was_acknowledged_or_delivered_and_what_was_sent() {
        let holds = |delivered, last| {
            let mut ledger = Ledger { promised: 5, sent: 8, ..Ledger::default() };
            ledger.deliver(delivered, 0);
            ledger.recover(last).is_ok()
        };
        assert_eq!([4, 5, 8, 9].map(|last| holds(1, last)), [false, true, true, false]);
        assert_eq!([6, 7].map(|last| holds(7, last)), [false, true]);
    }

    #[test]
    fn only_an_ack_that_was_answered_before_a_crash_forbids_a_redelivery() {
        let mut ledger = Ledger::default();
        [1, 2, 4].into_iter().for_each(|sequence| ledger.deliver(sequence, 0));
        ledger.answer(1, 0);
        [(1, 0), (1, 1), (2, 1)].into_iter().for_each(|(sequence, round)| ledger.deliver(sequence, round));
        assert_eq!((ledger.skipped(), ledger.redelivered), (Some(3), vec![1]));
    }
}
