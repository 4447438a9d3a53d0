//! In no span of time do shards admit more than a rate and its burst, whoever comes and goes; who is paused
//! loses nothing, and gets the rate.

use super::world::{SECOND, SHARDS, Sabotage, World};
use crate::identity::native::password;
use ringbolt_server::auth::Settings;
use ringbolt_shard::auth::{Access, Credential, Secret, User};
use ringbolt_shard::limits::rates::{RatePolicy, Rates, Scoped};
use ringbolt_shard::metrics::Counter;
use ringbolt_testkit::seeds;

const BURST: u64 = SECOND / 5;
/// What a message costs; a large one of 2000 bytes ten times as much, where bytes count.
const COST: u64 = SECOND / 200;

struct Run {
    world: World,
    of_bytes: bool,
    /// What has been admitted, as time at the rate; and when it is paid for.
    admitted: u64,
    due: u64,
}

impl Run {
    fn new(seed: u64, policy: RatePolicy, sabotage: Sabotage) -> Run {
        let (of_bytes, mut scoped, mut access) = (seed / 9 % 2 == 1, Scoped::default(), Access::default());
        *[&mut scoped.user, &mut scoped.account, &mut scoped.server][(seed / 18 % 3) as usize] =
            if of_bytes { 200 * 200 } else { 200 };
        let (messages, bytes) = if of_bytes {
            (Scoped { connection: 400, ..Scoped::default() }, scoped)
        } else {
            (scoped, Scoped::default())
        };
        access.add_user(User::new("a", Credential::Password(Secret::new("a")), 0));
        let settings = Settings { trust: Default::default(), access, hello_timeout_nanos: SECOND };
        let world = World::new(
            seed,
            settings,
            Rates { messages, bytes, changes: 0, burst_nanos: BURST, policy },
            sabotage,
        );
        Run { world, of_bytes, admitted: 0, due: 0 }
    }

    fn connect(&mut self) -> usize {
        let is_native = self.world.dice.one_in(2);
        self.world.connect(is_native, password("a", "a"))
    }

    /// Returns what they cost.
    fn publish(&mut self, client: usize, count: u64) -> u64 {
        let size = self.world.dice.pick(&[1, 1, 1, 10]);
        (0..count).for_each(|_| self.world.clients[client].publish("a", &"x".repeat(200 * size)));
        count * COST * if self.of_bytes { size as u64 } else { 1 }
    }

    /// Time passes, and so many moves. The most that any span has had beyond the rate is what is not paid
    /// for.
    fn pass(&mut self, nanos: u64, moves: usize) -> Result<(), String> {
        self.world.pass(nanos);
        let _idle = (0..moves).all(|_| self.world.step());
        let (counter, cost) =
            if self.of_bytes { (Counter::MessageBytesIn, COST / 200) } else { (Counter::MessagesIn, COST) };
        let admitted =
            cost * self.world.shards.iter().map(|shard| shard.counters().get(counter)).sum::<u64>();
        self.due = self.due.max(self.world.now) + admitted - std::mem::replace(&mut self.admitted, admitted);
        // What shards hold is a sixteenth of a burst in all, and each may overdraw by one message.
        let most = BURST + BURST / 16 + SHARDS as u64 * COST * if self.of_bytes { 10 } else { 1 };
        assert!(most <= SHARDS as u64 * BURST, "that is less than a burst a shard");
        if self.due - self.world.now <= most {
            Ok(())
        } else {
            Err(format!("{} ns too much", self.due - self.world.now - most))
        }
    }
}

fn run(seed: u64, sabotage: Sabotage) -> Result<(), String> {
    let policy = [RatePolicy::Pause, RatePolicy::Drop, RatePolicy::Close][(seed / 3 % 3) as usize];
    let mut run = Run::new(seed, policy, sabotage);
    run.connect();
    for _ in 0..60 {
        let dice = &mut run.world.dice;
        let (client, count) = (dice.below(run.world.clients.len()), dice.pick(&[1, 5, 30]));
        let (nanos, moves) = (
            if dice.one_in(20) { 2 * BURST } else { dice.pick(&[0, COST / 3, 2 * COST]) },
            dice.pick(&[2, 30, 200]),
        );
        match dice.below(10) {
            0 => run.world.close(client),
            1 | 2 => drop(run.connect()),
            3 => run.world.stalled = Some(dice.below(2 * SHARDS)),
            _ => drop(run.publish(client, count)),
        }
        run.pass(nanos, moves)?;
    }
    Ok(())
}

#[test]
fn leases_admit_no_more_than_the_rate_and_its_burst() {
    seeds::range(200).for_each(|seed| assert_eq!(run(seed, Sabotage::None), Ok(()), "seed {seed}"));
}

#[test]
fn leases_that_do_not_wait_are_found() {
    assert!((0..50).any(|seed| run(seed, Sabotage::LeaseAtOnce).is_err()));
}

#[test]
fn who_is_paused_loses_nothing_and_has_the_whole_rate_and_who_keeps_below_it_is_not_dropped() {
    for seed in 0..54 {
        let mut run = Run::new(seed, RatePolicy::Pause, Sabotage::None);
        let wanted: u64 = (0..1 + seed % 5)
            .map(|_| {
                let client = run.connect();
                run.publish(client, 60)
            })
            .sum();
        (0..wanted / COST).for_each(|_| run.pass(COST, usize::MAX).expect("no more"));
        assert_eq!(run.admitted, wanted, "seed {seed}");

        let (mut run, mut wanted) = (Run::new(seed, RatePolicy::Drop, Sabotage::None), 0);
        for _ in 0..80 {
            let client = run.connect();
            let cost = run.publish(client, 1);
            run.pass(cost + cost / 10, usize::MAX).expect("no more");
            run.world.close(client);
            wanted += cost;
        }
        assert_eq!(run.admitted, wanted, "seed {seed}");
    }
}
