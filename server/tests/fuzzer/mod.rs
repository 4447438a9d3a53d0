//! What several clients say at random, in both dialects, right and wrong, against the real server: some read
//! slowly or not at all, they end in every way, limits are small, settings are read again, the admin address
//! is asked. Meanwhile two honest clients talk, and when it is over nothing is left of the others.
//!
//! `RINGBOLT_FUZZ_SECONDS=n` goes on for so long, `RINGBOLT_SEED=n` begins with that round. What clients say
//! is the same for a seed; how what they say meets is not.

mod honest;
mod life;
mod native_words;
mod nats_words;
mod round;
mod settings;
mod streams;
mod words;

use ringbolt_testkit::seeds;
use std::time::{Duration, Instant};

#[test]
fn whatever_clients_say_the_server_lives_answers_others_and_forgets_them() {
    let time = Duration::from_secs(seeds::number("RINGBOLT_FUZZ_SECONDS").unwrap_or(10));
    let first = seeds::first();
    let _alone = crate::lock_machine();
    let started = Instant::now();
    let mut seed = first;
    while started.elapsed() < time {
        round::play(seed);
        seed += 1;
    }
    println!("{} rounds from seed {first} on", seed - first);
}
