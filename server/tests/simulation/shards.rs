//! Many shards and random clients in simulated time, watched by an oracle that knows what was promised.
//!
//! `RINGBOLT_SEED=n` repeats one run and tells its steps; `RINGBOLT_SEEDS=n` runs so many.

use ringbolt_protocol::command::{Compression, Flags, Priority, SubjectRef};
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_protocol::subject::{Pattern, Subject};
use ringbolt_server::sim::{
    Received, Sabotage, World, small_limits, some_pieces, some_policy, some_room, some_steps,
};
use ringbolt_shard::TurnLength;
use ringbolt_shard::internal::delivery::hard_limit_bytes;
use ringbolt_shard::internal::random::Random;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_testkit::seeds;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

const SEEDS: u64 = 300;
const STEPS: u32 = 1500;
const SUBJECTS: [&str; 6] = ["a", "a.b", "a.c", "b.b", "b.c.d", "z"];
const PATTERNS: [&str; 9] = ["a", "a.b", "b.b", "z", "*", "a.*", "*.b", "b.>", ">"];
const GROUPS: [&str; 2] = ["g", "h"];
/// Frames may exceed a bound on payloads by their heads.
const HEADS_BYTES_MAX: usize = 2048;

/// How a client behaves, chosen when it connects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Nature {
    /// Takes what is sent to it.
    Healthy,
    /// Takes nothing until the end of the run.
    Stalls(SlowConsumer),
    /// Dies, or breaks the protocol, at some moment.
    Mortal,
}

#[derive(Debug)]
struct Subscription {
    client: usize,
    id: u32,
    pattern: &'static str,
    group: Option<&'static str>,
    /// The step in which SUBSCRIBED was heard.
    confirmed: Option<u32>,
    /// UNSUBSCRIBE was written, or its client died.
    ended: bool,
}

/// A published message; its payload begins with its place in the list.
#[derive(Debug)]
struct Published {
    publisher: usize,
    subject: &'static str,
    /// How many bytes of its publisher must be received before it is whole.
    behind_bytes: u64,
    /// The step in which it was.
    accepted: Option<u32>,
}

#[derive(Debug)]
struct Client {
    nature: Nature,
    alive: bool,
    written_bytes: u64,
    heard: usize,
    next_subscription: u32,
}

const PRIORITIES: [Priority; 5] =
    [Priority::Normal, Priority::Critical, Priority::High, Priority::Low, Priority::Background];

struct Run {
    world: World,
    limits: Limits,
    random: Random,
    step: u32,
    shards: u16,
    clients: Vec<Client>,
    subscriptions: Vec<Subscription>,
    published: Vec<Published>,
    pauses_in_vain: bool,
    tells: bool,
}

impl Run {
    fn new(seed: u64, shards_min: u16) -> Run {
        let mut random = Random::new(seed);
        let shards = shards_min.max(1 + random.below(4) as u16);
        let small = small_limits(usize::from(shards));
        // A batch may hold a message for each of a client's subscriptions.
        let (turn_steps, client_steps) = some_steps(seed);
        let limits = Limits {
            outbox_bytes_max: 32 << 10,
            subscriptions_max: 8,
            turn_steps,
            client_steps,
            piece_steps: some_pieces(seed),
            slow_consumer: some_policy(seed),
            gathered_bytes_max: some_room(seed),
            gathered_bytes_min: 200,
            ..small
        };
        let world = World::new(limits.clone(), seed);
        Run {
            world,
            limits,
            random,
            step: 0,
            shards,
            clients: Vec::new(),
            subscriptions: Vec::new(),
            published: Vec::new(),
            pauses_in_vain: false,
            tells: std::env::var_os("RINGBOLT_SEED").is_some(),
        }
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u32) as usize]
    }

    fn tell(&self, words: impl FnOnce() -> String) {
        if self.tells {
            println!("{:5}  {}", self.step, words());
        }
    }

    fn connect(&mut self) {
        let policies = [
            SlowConsumer::Disconnect,
            SlowConsumer::DropOldest,
            SlowConsumer::DropNewest,
            SlowConsumer::PausePublisher,
        ];
        let nature = match self.random.below(10) {
            0..6 => Nature::Healthy,
            6..8 => Nature::Stalls(self.one_of(&policies)),
            _ => Nature::Mortal,
        };
        let shard = self.random.below(u32::from(self.shards)) as u16;
        let number = self.world.connect(shard);
        self.tell(|| format!("client {number} connects to shard {shard}: {nature:?}"));
        self.clients.push(Client { nature, alive: true, written_bytes: 0, heard: 0, next_subscription: 1 });
        // A client keeps to one lane: in others its messages might overtake its own.
        let lane = self.one_of(&PRIORITIES);
        self.world.clients[number].flags = Flags::new(lane, Compression::None);
        self.world.clients[number].hello();
        self.write(number);
    }

    fn write(&mut self, client: usize) {
        let before = self.world.unreceived(client);
        self.world.write(client);
        self.clients[client].written_bytes += (self.world.unreceived(client) - before) as u64;
    }

    fn subscribe(&mut self, client: usize) {
        let id = self.clients[client].next_subscription;
        if id > self.limits.subscriptions_max as u32 {
            return;
        }
        self.clients[client].next_subscription += 1;
        let pattern = self.one_of(&PATTERNS);
        let group = (self.random.below(3) == 0).then(|| self.one_of(&GROUPS));
        let policy = match self.clients[client].nature {
            Nature::Stalls(policy) => policy,
            _ => SlowConsumer::Default,
        };
        self.tell(|| format!("client {client} subscribes to {pattern} {group:?} as {id}"));
        self.world.clients[client].subscribe(id, pattern, group, policy);
        self.write(client);
        let (confirmed, ended) = (None, false);
        self.subscriptions.push(Subscription { client, id, pattern, group, confirmed, ended });
    }

    fn unsubscribe(&mut self, client: usize) {
        let own = |subscription: &&mut Subscription| subscription.client == client && !subscription.ended;
        let Some(subscription) = self.subscriptions.iter_mut().find(own) else { return };
        subscription.ended = true;
        let id = subscription.id;
        self.tell(|| format!("client {client} ends subscription {id}"));
        self.world.clients[client].unsubscribe(id, 0);
        self.write(client);
    }

    fn publish(&mut self, client: usize) {
        let subject = self.one_of(&SUBJECTS);
        let number = self.published.len() as u32;
        let mut payload = number.to_le_bytes().to_vec();
        // Some are large enough to be shared instead of copied.
        payload.resize(4 + self.random.below(700) as usize, number as u8);
        self.tell(|| format!("client {client} publishes {number} to {subject}, {} bytes", payload.len()));
        let place = SUBJECTS.iter().position(|&known| known == subject).expect("it is one of them") as u32;
        let by_number = self.random.below(2) == 0;
        let speaker = &mut self.world.clients[client];
        if by_number {
            speaker.intern(place + 1, subject);
            speaker.publish_as(SubjectRef::Interned(place + 1), None, 0, &payload);
        } else {
            speaker.publish(subject, &payload);
        }
        self.write(client);
        let behind_bytes = self.clients[client].written_bytes;
        self.published.push(Published { publisher: client, subject, behind_bytes, accepted: None });
    }

    fn die(&mut self, client: usize) {
        if self.random.below(2) == 0 {
            self.tell(|| format!("client {client} dies"));
            self.world.crash(client);
        } else {
            self.tell(|| format!("client {client} writes garbage"));
            self.world.clients[client].garbage(&[0x55; 40]);
            self.write(client);
        }
        self.clients[client].alive = false;
        self.subscriptions
            .iter_mut()
            .filter(|subscription| subscription.client == client)
            .for_each(|subscription| subscription.ended = true);
    }

    fn act(&mut self, client: usize) {
        if !self.clients[client].alive || self.world.is_gone(client) {
            return;
        }
        match self.random.below(12) {
            0..2 => self.subscribe(client),
            2 => self.unsubscribe(client),
            3 => self.world.clients[client].ping(9),
            4 if self.clients[client].nature == Nature::Mortal => self.die(client),
            _ => self.publish(client),
        }
        // What is written but never received would only be memory.
        let patience = 8 << 10;
        while self.world.unreceived(client) > patience && self.world.receive(client, 900) {
            self.keep_up();
        }
    }

    /// A healthy client never lets its outbox fill.
    fn keep_up(&mut self) {
        for client in 0..self.clients.len() {
            if !self.stalls(client) && self.world.queued_bytes(client) > self.limits.outbox_bytes_max / 4 {
                self.world.end_send(client);
                self.world.begin_send(client);
                self.world.end_send(client);
            }
        }
    }

    fn step(&mut self) -> Result<(), String> {
        self.step += 1;
        if self.clients.is_empty() || (self.clients.len() < 12 && self.random.below(60) == 0) {
            self.connect();
        }
        let client = self.random.below(self.clients.len() as u32) as usize;
        let from = self.random.below(u32::from(self.shards)) as u16;
        let to = self.random.below(u32::from(self.shards)) as u16;
        match self.random.below(10) {
            0..2 => self.act(client),
            2..5 => {
                let bytes = 1 + self.random.below(900) as usize;
                self.world.receive(client, bytes);
            }
            5..7 if !self.stalls(client) => {
                let _ = self.world.begin_send(client);
                if self.random.below(2) == 0 {
                    self.world.end_send(client);
                }
            }
            7 => drop(self.world.send_batch(from, to)),
            8 => drop(self.world.receive_batch(from, to)),
            9 if self.random.below(20) == 0 => {
                self.world.tick(1_000_000);
                let length = match from.cmp(&to) {
                    Ordering::Less => TurnLength::Shortest,
                    Ordering::Equal => TurnLength::Short,
                    Ordering::Greater => TurnLength::Long,
                };
                self.world.change_turns(from, length);
            }
            _ => {
                self.world.go_on(from);
                self.world.finish_ending(client);
            }
        }
        self.keep_up();
        self.look()
    }

    fn stalls(&self, client: usize) -> bool {
        matches!(self.clients[client].nature, Nature::Stalls(_))
    }

    /// Notes what was accepted and confirmed in this step, and checks the bounds.
    fn look(&mut self) -> Result<(), String> {
        for published in self.published.iter_mut().filter(|published| published.accepted.is_none()) {
            // A publisher whose connection ended among its bytes cannot know how far it came.
            let received = self.world.received_bytes(published.publisher) >= published.behind_bytes;
            if received && !self.world.is_gone(published.publisher) {
                published.accepted = Some(self.step);
            }
        }
        for (number, client) in self.clients.iter_mut().enumerate() {
            for received in &self.world.clients[number].received[client.heard..] {
                let Received::Subscribed(id) = received else { continue };
                let own = |subscription: &&mut Subscription| {
                    subscription.client == number && subscription.id == *id
                };
                let found = self.subscriptions.iter_mut().find(own);
                found.ok_or("SUBSCRIBED for nothing that was asked")?.confirmed = Some(self.step);
            }
            client.heard = self.world.clients[number].received.len();
            let bound = match client.nature {
                Nature::Stalls(SlowConsumer::PausePublisher) => hard_limit_bytes(&self.limits),
                _ => self.limits.outbox_bytes_max,
            };
            if self.world.is_overwhelmed(number) {
                // Nobody keeps up with a turn that brings more than an outbox takes.
                (client.nature, client.alive) = (Nature::Mortal, false);
            }
            if client.nature == Nature::Healthy && self.world.is_gone(number) {
                return Err(format!("client {number} was cut although it kept up"));
            }
            let queued = self.world.queued_bytes(number);
            if queued > bound + HEADS_BYTES_MAX {
                return Err(format!("{queued} bytes are queued for client {number}, above its bound"));
            }
        }
        let held = |number| self.world.held_bytes(number) as u64;
        let held = (0..self.clients.len()).map(held).sum::<u64>() + self.world.remaining_bytes() as u64;
        match self.world.count(Counter::OutboxBytes) {
            counted if counted == held => Ok(()),
            counted => Err(format!("{held} bytes are held, and {counted} counted")),
        }
    }

    fn finish(&mut self) -> Result<(), String> {
        let stalled: BTreeSet<usize> =
            (0..self.clients.len()).filter(|&client| self.stalls(client)).collect();
        self.world.settle(&stalled);
        self.look()?;
        // Those who stood still go on, and whoever waited for them with them.
        self.step += 1;
        self.world.settle(&BTreeSet::new());
        self.look()?;
        if self.world.count(Counter::DropsMeshFull) > 0 {
            return Err("the mesh dropped messages although publishers are held back".to_owned());
        }
        // One message may come to several subscriptions of a client that holds publishers back: more than
        // the hard limit reckons with, and dropped and counted as documented.
        self.pauses_in_vain = self.world.count(Counter::DropsOutboxHardLimit) > 0;
        if self.world.count(Counter::PublishersPaused) > 0 {
            return Err("a publisher is held back for nobody".to_owned());
        }
        self.check_deliveries()?;
        self.check_groups()?;
        self.world.drain();
        self.world.settle(&BTreeSet::new());
        if !self.world.is_drained() {
            return Err("the shards did not drain".to_owned());
        }
        match (self.world.count(Counter::Connections), self.world.count(Counter::Subscriptions)) {
            (0, 0) => Ok(()),
            left => Err(format!("{left:?} connections and subscriptions are left behind")),
        }
    }

    /// The places in `published` of what a subscription received.
    fn deliveries(&self, subscription: &Subscription) -> Vec<usize> {
        let payloads = self.world.clients[subscription.client].payloads(subscription.id);
        let number = |payload: &[u8]| u32::from_le_bytes(payload[..4].try_into().expect("four bytes"));
        payloads.iter().map(|payload| number(payload) as usize).collect()
    }

    /// Whether a subscription loses nothing once it is in force.
    fn is_faithful(&self, subscription: &Subscription) -> bool {
        let keeps = match self.clients[subscription.client].nature {
            Nature::Healthy => true,
            Nature::Stalls(policy) => policy == SlowConsumer::PausePublisher && !self.pauses_in_vain,
            Nature::Mortal => self.clients[subscription.client].alive,
        };
        keeps && !subscription.ended
    }

    fn is_owed(&self, subscription: &Subscription, published: &Published) -> bool {
        let in_force = matches!(
            (subscription.confirmed, published.accepted),
            (Some(confirmed), Some(accepted)) if confirmed < accepted
        );
        in_force && matches(subscription.pattern, published.subject)
    }

    fn check_deliveries(&self) -> Result<(), String> {
        for subscription in &self.subscriptions {
            let places = self.deliveries(subscription);
            let mut last: BTreeMap<(usize, &str), usize> = BTreeMap::new();
            // A message whose member left or is full is passed on, and may come late.
            let may_be_passed_on = subscription.group.is_some()
                && self
                    .subscriptions
                    .iter()
                    .any(|other| other.group == subscription.group && !self.is_faithful(other));
            for &place in &places {
                let published = self.published.get(place).ok_or("a payload nobody published")?;
                if !matches(subscription.pattern, published.subject) {
                    return Err(format!("message {place} came to {subscription:?}"));
                }
                let before = last.insert((published.publisher, published.subject), place);
                if before.is_some_and(|before| before >= place) && !may_be_passed_on {
                    return Err(format!("message {place} came behind {before:?} to {subscription:?}"));
                }
            }
            if subscription.group.is_some() || !self.is_faithful(subscription) {
                continue;
            }
            let seen: BTreeSet<usize> = places.into_iter().collect();
            for (place, published) in self.published.iter().enumerate() {
                if self.is_owed(subscription, published) && !seen.contains(&place) {
                    return Err(format!("message {place}, {published:?}, is missing at {subscription:?}"));
                }
            }
        }
        Ok(())
    }

    fn check_groups(&self) -> Result<(), String> {
        for name in GROUPS {
            let members: Vec<&Subscription> =
                self.subscriptions.iter().filter(|subscription| subscription.group == Some(name)).collect();
            let mut times = vec![0; self.published.len()];
            for place in members.iter().flat_map(|member| self.deliveries(member)) {
                times[place] += 1;
            }
            let all_faithful = members.iter().all(|member| self.is_faithful(member));
            for (place, published) in self.published.iter().enumerate() {
                let owed = members.iter().any(|member| self.is_owed(member, published));
                let right = times[place] == 1 || (times[place] == 0 && !(owed && all_faithful));
                if !right {
                    return Err(format!(
                        "group {name} got message {place}, {published:?}, {} times",
                        times[place]
                    ));
                }
            }
        }
        Ok(())
    }
}

fn matches(pattern: &str, subject: &str) -> bool {
    let pattern = Pattern::new(pattern.as_bytes()).expect("a pattern");
    pattern.matches(&Subject::new(subject.as_bytes()).expect("a subject"))
}

fn run(seed: u64, sabotage: Option<Sabotage>) -> Result<Run, String> {
    let mut run = Run::new(seed, if sabotage.is_some() { 2 } else { 1 });
    for step in 0..STEPS {
        if step == STEPS / 2 {
            // By now there are subscriptions on several shards.
            run.world.sabotage = sabotage;
        }
        run.step()?;
    }
    run.finish()?;
    Ok(run)
}

#[test]
fn what_is_promised_holds_in_every_order_of_events() {
    let seeds = seeds::range(SEEDS);
    let (mut messages, mut delivered, mut pauses, mut dropped) = (0, 0, 0, 0);
    let (mut in_vain, mut overwhelmed) = (0, 0);
    let single = seeds.end - seeds.start == 1;
    for seed in seeds {
        // Printed only if the test fails, also by a panic.
        println!(
            "repeat it with: RINGBOLT_SEED={seed} cargo test -p ringbolt-server --test simulated shards"
        );
        let mut run = run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        messages += run.published.iter().filter(|published| published.accepted.is_some()).count();
        delivered +=
            run.subscriptions.iter().map(|subscription| run.deliveries(subscription).len()).sum::<usize>();
        in_vain += u64::from(run.pauses_in_vain);
        overwhelmed += (0..run.clients.len()).filter(|&client| run.world.is_overwhelmed(client)).count();
        pauses += run.world.count(Counter::PublisherPauses);
        dropped += run.world.count(Counter::DropsSlowConsumerNewest);
        dropped += run.world.count(Counter::DropsSlowConsumerOldest);
    }
    // The simulation reaches what it is there for.
    assert!(messages > 0 && delivered > 0);
    assert!(in_vain <= 1 + (messages / 10_000) as u64, "{in_vain} runs above the hard limit");
    assert!(overwhelmed <= 1 + messages / 100_000, "{overwhelmed} clients in {messages} messages");
    assert!(single || (pauses > 0 && dropped > 0), "{pauses} pauses, {dropped} drops");
}

#[test]
fn the_oracle_notices_a_mesh_that_loses_swaps_or_repeats_batches() {
    for sabotage in [Sabotage::LoseABatch, Sabotage::SwapTwoBatches, Sabotage::DeliverABatchTwice] {
        let noticed = (0..200).filter(|&seed| {
            // A shard may notice by itself, and panic.
            std::panic::catch_unwind(|| run(seed, Some(sabotage)).is_err()).unwrap_or(true)
        });
        let noticed = noticed.take(11).count();
        assert!(noticed > 10, "{sabotage:?} is noticed");
    }
}
