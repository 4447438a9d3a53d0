//! Records that no library sends: by a client that has the keys and no manners.

use crate::checks::tls_seam::{DATA, Forger, HANDSHAKE, KEY_UPDATE, check};
use proptest::prelude::*;
use ringbolt_server::io::Next;
use ringbolt_shard::CloseReason;
use std::io::Read;

#[test]
fn a_key_update_may_be_split_over_records_and_the_server_may_speak_meanwhile() {
    for (split, cut) in (1..KEY_UPDATE.len()).flat_map(|split| (1..60).map(move |cut| (split, cut))) {
        let mut forger = Forger::after(2);
        let mut bytes = forger.seal(DATA, b"before ");
        KEY_UPDATE.chunks(split).for_each(|part| bytes.extend(forger.seal(HANDSHAKE, part)));
        forger.change_keys();
        bytes.extend(forger.seal(DATA, b"after"));
        for piece in bytes.chunks(cut) {
            assert_eq!(forger.say(piece, cut), Next::Peer, "{split} {cut}: {:?}", forger.heard.fault);
            forger.layer.pack(&[b"x"], &mut forger.heard.answer);
            forger.read();
            assert_eq!(forger.client.reader().read(&mut [0; 2]).ok(), Some(1));
        }
        assert_eq!((&forger.heard.plain[..], forger.layer.held_bytes()), (&b"before after"[..], 0));
    }
}

#[test]
fn a_flood_of_key_updates_is_cut_or_gets_one_answer() {
    for (between, end) in [(None, Next::Failure(CloseReason::Tls)), (Some(b"x"), Next::Peer)] {
        let (mut forger, mut bytes) = (Forger::after(2), Vec::new());
        for _ in 0..2000 {
            bytes.extend(forger.seal(HANDSHAKE, &KEY_UPDATE));
            forger.change_keys();
            between.into_iter().for_each(|data| bytes.extend(forger.seal(DATA, data)));
        }
        assert_eq!(forger.say(&bytes, 32 << 10), end);
        forger.layer.close(CloseReason::Client, &mut forger.heard.answer);
        assert!(forger.heard.answer.len() < 100, "{}", forger.heard.answer.len());
    }
}

#[test]
fn empty_records_and_a_second_hello_end_a_connection() {
    for (kind, payload) in [(DATA, &[][..]), (HANDSHAKE, &[1, 0, 0, 0])] {
        let mut forger = Forger::after(2);
        let bytes: Vec<u8> = (0..100).flat_map(|_| forger.seal(kind, payload)).collect();
        assert_eq!(forger.say(&bytes, usize::MAX), Next::Failure(CloseReason::Tls));
    }
}

/// After an offer of early data rustls skips what it cannot open, and reads it again with each record.
#[test]
fn records_that_complete_nothing_are_not_read_again_and_again() {
    let mut forger = Forger::after(0);
    let mut hello = forger.flight();
    let suites = 44 + usize::from(hello[43]);
    let extensions = suites + 4 + usize::from(hello[suites + 1]);
    hello.extend([0, 42, 0, 0]);
    for length in [3, 7, extensions] {
        let behind = (hello.len() - length - 2) as u16;
        hello[length..length + 2].copy_from_slice(&behind.to_be_bytes());
    }
    assert_eq!(forger.say(&hello, usize::MAX), Next::Peer, "{:?}", forger.heard.fault);
    let taken = (0..6000).take_while(|_| forger.say(&[DATA, 3, 3, 0, 0], 5) == Next::Peer).count();
    assert!((2..300).contains(&taken), "{taken}");
}

proptest! {
    #[test]
    fn only_what_was_sealed_is_heard(stage: u8, cut: u8, rest in prop::collection::vec(0..8u8, 0..80)) {
        check(&[&[stage, cut], &rest[..]].concat());
    }
}
