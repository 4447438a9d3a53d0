//! Mutated payloads never cause a panic. `RINGBOLT_FUZZ_SECONDS` extends the run.

use crate::support::{fixture, signing, with_checksum};
use fastrand::Rng;
use ringbolt_messages::transfer::frame::Frame;
use ringbolt_messages::{Codec, Message};
use ringbolt_testkit::seeds;
use std::time::Instant;

const BYTES_MAX: u32 = 4096;

fn mutate(random: &mut Rng, mut bytes: Vec<u8>) -> Vec<u8> {
    for _ in 0..random.usize(1..5) {
        let (at, other) = (random.usize(..bytes.len()), random.usize(..bytes.len()));
        match random.u8(..8) {
            0 => bytes.truncate(at + 1),
            1 => bytes.insert(at, random.u8(..)),
            2 => bytes.copy_within(at.max(other).., at.min(other)),
            3 => bytes[at] = [0, 4, 0x7f, 0xff][other % 4],
            4 => bytes[at] = random.u8(..),
            _ => bytes[at] ^= 1 << (other % 8),
        }
    }
    bytes
}

/// Returns whether the payload was a message.
fn check(payload: &[u8], verifier: &Codec, signed: &[u8]) -> bool {
    let codec = Codec::new().bytes_max(BYTES_MAX);
    assert!(!codec.open("tasks", payload).is_ok_and(|opened| opened.data.len() > BYTES_MAX as usize));
    assert_eq!(verifier.decode("tasks", payload).is_ok(), payload == signed);
    let Ok(message) = codec.decode("tasks", payload) else { return false };
    // The JSON parser may round the last digit of a float, so untyped values are not compared.
    for item in message.items().iter().filter(|it| !matches!(it, Message::Unknown | Message::Json { .. })) {
        assert_eq!(Message::from_bytes(&item.to_flatbuffer().unwrap()).as_ref(), Ok(item));
        assert_eq!(Message::from_bytes(&item.to_json().unwrap()).as_ref(), Ok(item));
    }
    true
}

#[test]
fn mutated_payloads_are_rejected_or_survive_a_round_trip() {
    let corpus = ["signed.envelope", "lz4.envelope", "zstd.envelope", "v1.bin", "newer.bin", "v1.json"];
    let (corpus, verifier) = (corpus.map(fixture), signing(2, 1));
    let (start, seconds) = (Instant::now(), seeds::number("RINGBOLT_FUZZ_SECONDS").unwrap_or(0));
    let seeds = seeds::range(5);
    for seed in (seeds.start..).take_while(|seed| *seed < seeds.end || start.elapsed().as_secs() < seconds) {
        println!("RINGBOLT_SEED={seed}");
        let (mut random, mut accepted) = (Rng::with_seed(seed), 0);
        for original in corpus.iter().cycle().take(1000) {
            let payload = mutate(&mut random, original.clone());
            let payload = if original[0] == 0x89 { with_checksum(payload) } else { payload };
            accepted += u32::from(check(&payload, &verifier, &corpus[0]));
        }
        for original in fixture("frames.jsonl").split_inclusive(|&byte| byte == b'\n').cycle().take(500) {
            if let Ok((frame, data)) = Frame::decode(&mutate(&mut random, original.to_vec())) {
                assert_eq!(Frame::decode(&frame.encode(data).unwrap()), Ok((frame, data)));
            }
        }
        assert!(accepted > 0, "the mutations never reach the decoders");
    }
}
