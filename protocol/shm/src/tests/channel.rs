//! The format, the seals, and a peer that writes arbitrary values.

use super::Random;
use crate::handshake::map_offered;
use crate::layout::{LOANS_WRITTEN, READ, WAKE, WRITTEN, loan_entry};
use crate::{Channel, Interest, Layout, Offer, Preamble, Region};
use ringbolt_testkit::seeds;
use rustix::fs::{self, FallocateFlags, SealFlags};
use std::os::fd::AsFd;
use std::time::Instant;

const LAYOUT: Layout = Layout { ring_bytes: 4096, slots: 2, slot_bytes: 1000 };

/// The server's end, and the client's view of both regions.
fn pair() -> (Channel, [Region; 2]) {
    let offer = Offer::new(LAYOUT).unwrap();
    let regions = map_offered(&offer.descriptors().unwrap(), LAYOUT).unwrap();
    (offer.confirm().unwrap(), regions)
}

/// The numbers are those of the reference page. They must never change.
#[test]
fn version_1_keeps_its_bytes_and_offsets() {
    let preamble = b"\xCESHM\x01\0\0\0\0\x10\0\0\x02\0\0\0\xE8\x03\0\0";
    assert_eq!(Preamble::new(LAYOUT).encode(), preamble);
    assert_eq!(Preamble::decode(preamble), Some(Preamble::new(LAYOUT)));

    let (mut server, [mut client, servers]) = pair();
    for (offset, word) in [(0, 600_u64), (8, 1), (256, 1 << 2 | 1), (1024, 2), (1032, 1 << 32 | 3)] {
        client.overwrite(offset, &word.to_ne_bytes());
    }
    client.overwrite(4096, b"abfg");
    client.overwrite(8192 + 1000, b"cde");
    let mut into = [0; 1000];
    for (bytes, start) in [(2, "ab"), (3, "cde"), (598, "fg")] {
        assert_eq!(server.read(&mut into), Ok(bytes));
        assert!(into.starts_with(start.as_bytes()));
    }
    assert!(!server.take_wakeup());
    for is_first in [true, false] {
        assert_eq!(server.write(b"xy"), Ok(2));
        server.flush();
        assert_eq!(server.take_wakeup(), is_first);
    }
    assert!(server.request_wakeup(Interest::Read));
    assert_eq!([0, 128, 136, 256].map(|offset| crate::wakeup::load(servers.word(offset))), [4, 600, 1, 5]);
}

#[test]
fn a_client_can_neither_resize_nor_punch_nor_write_the_files() {
    let files = Offer::new(LAYOUT).unwrap().descriptors().unwrap();
    assert!(Region::map(files[1].as_fd(), 4096, true).is_err());
    let _regions = map_offered(&files, LAYOUT).unwrap();
    for file in &files {
        assert!(fs::ftruncate(file, 0).is_err() && fs::ftruncate(file, 1 << 30).is_err());
        assert!(
            fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, 4096).is_err()
        );
        assert!(rustix::io::write(file, b"x").is_err());
    }
}

#[test]
fn an_offer_is_confirmed_only_if_sealed_and_allocated() {
    for (seals, allocates) in [(false, true), (true, false), (true, true)] {
        let offer = Offer::new(LAYOUT).unwrap();
        let [client, server] = offer.descriptors().unwrap();
        fs::fallocate(&client, FallocateFlags::empty(), 0, LAYOUT.client_bytes() as u64).unwrap();
        if allocates {
            fs::fallocate(&server, FallocateFlags::empty(), 0, LAYOUT.server_bytes() as u64).unwrap();
        }
        if seals {
            fs::fcntl_add_seals(&client, SealFlags::FUTURE_WRITE).unwrap();
        }
        assert_eq!(offer.confirm().is_ok(), seals && allocates);
    }
}

/// `RINGBOLT_FUZZ_SECONDS` makes it run longer.
#[test]
fn fuzzed_words_cause_progress_or_a_violation() {
    let (started, seconds) = (Instant::now(), seeds::number("RINGBOLT_FUZZ_SECONDS").unwrap_or(0));
    let (quick, mut outcomes) = (seeds::range(200), [0_u64; 2]);
    for seed in
        (quick.start..).take_while(|seed| quick.contains(seed) || started.elapsed().as_secs() < seconds)
    {
        let (mut random, (mut server, [mut client, _])) = (Random(seed), pair());
        let mut buffer = [0; 6000];
        for _ in 0..200 {
            let entry = loan_entry(random.next() % 2);
            let offset = [WRITTEN, LOANS_WRITTEN, READ, WAKE, entry, entry + 8][random.below(6)];
            let small = random.next() % 9000;
            let value =
                [0, 1, small, !small, (small % 3) << 32 | (small / 8), random.next()][random.below(6)];
            client.overwrite(offset, &value.to_ne_bytes());
            let (interest, bytes) =
                ([Interest::Read, Interest::Write][random.below(2)], 1 + random.below(6000));
            let is_ready = server.is_ready(interest);
            let result = match interest {
                Interest::Read => server.read(&mut buffer[..bytes]),
                _ => server.write(&buffer[..bytes]),
            };
            // A channel that is ready without progress would keep its shard spinning.
            assert_eq!(is_ready, result != Ok(0), "seed {seed}");
            assert!(result.unwrap_or(0) <= bytes.min(4096), "seed {seed}");
            outcomes[usize::from(result.is_ok())] += 1;

            let mut preamble = Preamble::new(LAYOUT).encode();
            preamble[random.below(20)] = random.next() as u8;
            preamble.resize(19 + random.below(3), 0);
            if let Some(decoded) = Preamble::decode(&preamble) {
                assert_eq!(decoded.encode(), preamble, "seed {seed}");
                assert!(!decoded.layout.is_valid() || decoded.layout.bytes() < 25 << 20, "seed {seed}");
            }
        }
    }
    assert!(!outcomes.contains(&0));
}
