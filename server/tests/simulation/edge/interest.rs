//! Subscriptions change while the other shards sleep, stall and reload.

use ringbolt_server::capture::{Capture, End, Outcome, Payloads, replay};
use ringbolt_server::config::WaitMode;
use ringbolt_server::sim::edge::{File, NATS, Server, Shape, Whim};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::auth::Access;
use ringbolt_shard::internal::random::Random;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{TICK_NANOS, TurnLength};
use std::collections::BTreeSet;

const MILLISECOND: u64 = 1_000_000;

/// What follows `SUB` for the subject `to.N.x`: in the shared index, stored on each shard, and in a group.
const FORMS: [&str; 5] = ["to.N.x", "to.N.*", "to.N.>", "*.N.x", "to.N.x workers"];

/// A server whose shards record themselves, with one NATS client on each.
struct Rig {
    server: Server,
    limits: Limits,
    files: Vec<File>,
    /// By shard: the client's wire, and the text that it has received.
    wires: Vec<usize>,
    heard: Vec<String>,
    /// The loops and kernels of these shards do nothing.
    stalled: BTreeSet<usize>,
}

impl Rig {
    fn new(shards: usize, mesh_batch_bytes: usize) -> Rig {
        let limits = Limits {
            subscriptions_max: 4096,
            mesh_batch_bytes,
            mesh_pending_bytes_max: 256 << 10,
            outbox_bytes_max: 1 << 20,
            ..small_limits(shards)
        };
        let shape = Shape {
            limits: limits.clone(),
            access: Access::default(),
            wait: WaitMode::Efficient,
            turns: Some(TurnLength::Long),
            slots: 4,
            proofs_waiting_max: 1,
            seed: 1,
        };
        let (mut server, files) = Server::captured(&shape, Payloads::Kept, u64::MAX);
        let wires = (0..shards).map(|_| server.connect(0, NATS)).collect();
        let heard = vec![String::new(); shards];
        let mut rig = Rig { server, limits, files, wires, heard, stalled: BTreeSet::new() };
        rig.pass(5);
        let network = rig.server.network.borrow();
        rig.wires.sort_by_key(|&wire| network.wires[wire].shard);
        assert!(rig.wires.iter().map(|&wire| network.wires[wire].shard).eq((0..shards).map(Some)));
        drop(network);
        (0..shards).for_each(|shard| rig.write(shard, "CONNECT {\"verbose\":false}\r\n"));
        rig.pass(5);
        rig
    }

    fn write(&self, shard: usize, text: &str) {
        self.server.network.borrow_mut().write(self.wires[shard], text.as_bytes());
    }

    fn subscribe(&self, shard: usize, number: usize, form: &str) {
        self.write(shard, &format!("SUB {} {number}\r\n", form.replace('N', &number.to_string())));
    }

    /// Has the client of `shard` publish the number of its shard.
    fn publish(&self, shard: usize, number: usize) {
        self.write(shard, &format!("PUB to.{number}.x 2\r\n{shard:02}\r\n"));
    }

    fn received(&self, shard: usize, number: usize, from: usize) -> usize {
        self.heard[shard].matches(&format!("MSG to.{number}.x {number} 2\r\n{from:02}\r\n")).count()
    }

    fn pongs(&self, shard: usize) -> usize {
        self.heard[shard].matches("PONG").count()
    }

    /// Runs one turn of a shard, if it is awake.
    fn step(&mut self, shard: usize) -> bool {
        if self.stalled.contains(&shard) {
            return false;
        }
        while let Some(&first) = self.server.moves(shard).first() {
            self.server.take(shard, first, Whim::Plain);
        }
        let bytes = self.server.network.borrow_mut().read(self.wires[shard], usize::MAX);
        self.heard[shard] += &String::from_utf8_lossy(&bytes);
        self.server.hear_bell(shard);
        let has_run = self.server.run(shard);
        self.server.pass(if has_run { 100 } else { 0 });
        has_run || !bytes.is_empty()
    }

    fn settle_shard(&mut self, shard: usize) {
        while self.step(shard) {}
    }

    fn settle(&mut self) {
        while (0..self.wires.len()).filter(|&shard| self.step(shard)).count() > 0 {}
    }

    fn pass(&mut self, millis: u64) {
        for _ in 0..millis {
            self.settle();
            self.server.pass(MILLISECOND);
        }
    }

    /// Stops the server, and replays each shard.
    fn replay(mut self) {
        self.server.drain();
        self.pass(50);
        self.wires.iter().for_each(|&wire| self.server.network.borrow_mut().finish(wire));
        self.pass(50);
        assert_eq!(self.server.over(), (self.wires.len(), 0));
        for (shard, file) in self.files.iter().enumerate() {
            let bytes = file.0.take();
            let capture = Capture::read(&bytes).expect("a capture");
            assert_eq!(capture.end, Some(End::Stopped));
            let outcome = replay(&capture, |_, _, _| {});
            assert!(matches!(outcome, Outcome::Same { .. }), "shard {shard}: {outcome:?}");
        }
    }
}

#[test]
fn a_subscription_holds_on_all_shards_as_soon_as_its_own_has_read_it() {
    for (shards, has_backlog) in [(2, false), (4, false), (2, true), (4, true)] {
        let mut rig = Rig::new(shards, 1024);
        rig.write(1, "SUB flood 99\r\n");
        rig.settle();
        for (number, form) in FORMS.into_iter().enumerate() {
            // The host is busy, so shard 1 does not run until its own client has published.
            for _ in (0..8).filter(|_| has_backlog) {
                rig.write(0, "PUB flood 0\r\n\r\n");
                rig.settle_shard(0);
            }
            rig.subscribe(0, number, form);
            rig.step(0);
            rig.publish(1, number);
            rig.settle_shard(1);
            rig.settle();
            assert_eq!(rig.received(0, number, 1), 1, "{form} on {shards} shards, backlog: {has_backlog}");
        }
    }
}

#[test]
fn plain_subscriptions_and_their_flushes_wake_no_other_shard() {
    let mut rig = Rig::new(16, 64 << 10);
    let doorbells = rig.server.count(Counter::Doorbells);
    for number in 0..200 {
        rig.subscribe(3, number, FORMS[number % 4]);
        rig.write(3, "PING\r\n");
        rig.settle();
        assert_eq!(rig.pongs(3), number + 1);
        rig.write(3, &format!("UNSUB {number}\r\n"));
        rig.pass(5);
    }
    assert_eq!(rig.server.count(Counter::Doorbells), doorbells);
}

#[test]
fn a_burst_of_subscriptions_wakes_the_other_shards_and_waits_for_no_tick() {
    for mesh_batch_bytes in [1024, 64 << 10] {
        let mut rig = Rig::new(4, mesh_batch_bytes);
        let started = rig.server.network.borrow().now;
        (0..2000).for_each(|number| rig.subscribe(0, number, FORMS[0]));
        rig.write(0, "PING\r\n");
        rig.settle();
        assert_eq!((rig.server.count(Counter::Subscriptions), rig.pongs(0)), (2000, 1));
        assert!(rig.server.network.borrow().now.since(started) < TICK_NANOS / 2);
        assert!(rig.server.count(Counter::MemoryInterest) > 2000 * 200, "the shared index is counted");
    }
}

#[test]
fn a_stalled_shard_pauses_a_subscriber_before_its_announcements_pile_up() {
    for mesh_batch_bytes in [1024, 64 << 10] {
        let mut rig = Rig::new(4, mesh_batch_bytes);
        rig.stalled.insert(2);
        (0..1000).for_each(|number| rig.subscribe(0, number, FORMS[0]));
        rig.write(0, "PING\r\n");
        rig.pass(300);
        assert_eq!((rig.server.count(Counter::Subscriptions), rig.pongs(0)), (256, 0));
        rig.stalled.clear();
        rig.settle();
        assert_eq!((rig.server.count(Counter::Subscriptions), rig.pongs(0)), (1000, 1));
    }
}

/// A subscription of a random run.
struct Wanted {
    shard: usize,
    /// It is confirmed once its client has this many `PONG`s.
    pongs: usize,
    /// The shards whose clients have published since.
    publishers: BTreeSet<usize>,
    is_ended: bool,
}

#[test]
fn a_confirmed_subscription_gets_every_later_publish_while_shards_sleep_stall_and_reload() {
    const SHARDS: usize = 16;
    for seed in ringbolt_testkit::seeds::range(12) {
        let mut random = Random::new(seed);
        let mut below = |bound: usize| random.below(bound as u32) as usize;
        // Small batches fill the mailboxes.
        let mut rig = Rig::new(SHARDS, [64, 1024, 64 << 10][seed as usize % 3]);
        let (mut all, mut pings) = (Vec::<Wanted>::new(), [0; SHARDS]);
        for _ in 0..3000 {
            let shard = below(SHARDS);
            match below(100) {
                0..5 => {
                    rig.subscribe(shard, all.len(), FORMS[below(FORMS.len())]);
                    rig.write(shard, "PING\r\n");
                    pings[shard] += 1;
                    all.push(Wanted {
                        shard,
                        pongs: pings[shard],
                        publishers: BTreeSet::new(),
                        is_ended: false,
                    });
                    rig.settle_shard(shard);
                }
                5..45 if !all.is_empty() => {
                    let number = all.len() - 1 - below(all.len().min(8));
                    let wanted = &mut all[number];
                    let is_confirmed = !wanted.is_ended && rig.pongs(wanted.shard) >= wanted.pongs;
                    if is_confirmed && wanted.publishers.insert(shard) {
                        rig.publish(shard, number);
                    }
                }
                45..50 if !all.is_empty() => {
                    let number = below(all.len());
                    let wanted = &mut all[number];
                    if wanted.publishers.iter().all(|&from| rig.received(wanted.shard, number, from) > 0) {
                        rig.write(wanted.shard, &format!("UNSUB {number}\r\n"));
                        wanted.is_ended = true;
                    }
                }
                50 => _ = rig.stalled.insert(shard),
                51..53 => rig.stalled.clear(),
                53 if below(4) == 0 => rig.server.change(Access::default(), rig.limits.clone()),
                54..57 => rig.server.pass(below(40) as u64 * MILLISECOND),
                57..60 => rig.settle(),
                _ => _ = rig.step(shard),
            }
        }
        rig.stalled.clear();
        rig.settle();
        for (number, wanted) in all.iter().enumerate() {
            assert!(rig.pongs(wanted.shard) >= wanted.pongs, "seed {seed}: {number} is not confirmed");
            for &from in &wanted.publishers {
                assert_eq!(rig.received(wanted.shard, number, from), 1, "seed {seed}: {number} from {from}");
            }
        }
        let published: usize = all.iter().map(|wanted| wanted.publishers.len()).sum();
        assert!(published > 100, "seed {seed}: only {published} messages");
        rig.replay();
    }
}
