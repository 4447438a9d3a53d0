//! The compression of links: the stream split at every byte, its limits, and the choice of a mode.

use crate::checks::s2_stream::{BLOCK_BYTES_MAX, LEVELS, check, decode, encode};
use proptest::prelude::*;
use ringbolt_protocol::nats::link::s2::{DecodeError, STREAM_START};
use ringbolt_protocol::nats::link::{CompressionLevel, CompressionMode};

fn frames(count: usize) -> Vec<u8> {
    (0..count).flat_map(|number| format!("LMSG orders.eu 5\r\n{number:05}\r\n").into_bytes()).collect()
}

#[test]
fn a_stream_may_be_split_at_every_byte() {
    let (plain, padding) = (frames(20), b"\xfe\x02\x00\x00ab");
    for level in LEVELS {
        let stream = [&encode(level, &plain)[..], padding, &encode(level, b"PING\r\n")].concat();
        for at in 0..=stream.len() {
            let (first, second) = stream.split_at(at);
            assert_eq!(decode([first, second], BLOCK_BYTES_MAX), ([&plain[..], b"PING\r\n"].concat(), None));
        }
    }
}

#[test]
fn each_level_reads_back_and_compresses_repeated_text() {
    let plain = frames(10_000);
    for level in LEVELS {
        let stream = encode(level, &plain);
        assert_eq!(decode([&stream[..]], 64 << 10), (plain.clone(), None));
        assert_eq!(stream.len() < plain.len() / 3, level != CompressionLevel::Uncompressed, "{level:?}");
    }
}

#[test]
fn a_large_block_is_refused_before_it_is_buffered_or_decompressed() {
    let bomb = encode(CompressionLevel::Fast, &[0; BLOCK_BYTES_MAX + 1]);
    assert!(bomb.len() < 100);
    let endless = [STREAM_START, b"\x01\xff\xff\xff"].concat();
    for stream in [bomb, endless] {
        assert_eq!(decode([&stream[..]], BLOCK_BYTES_MAX), (Vec::new(), Some(DecodeError::BlockTooLarge)));
    }
}

#[test]
fn no_damaged_block_is_delivered() {
    let plain = frames(20);
    let stream = encode(CompressionLevel::Fast, &plain);
    for at in 0..stream.len() {
        let mut damaged = stream.clone();
        damaged[at] ^= 0x10;
        let (out, _) = decode([&damaged[..]], BLOCK_BYTES_MAX);
        assert!(out.is_empty() || out == plain, "byte {at}");
    }
    assert_eq!(decode([&b"PING\r\n"[..]], BLOCK_BYTES_MAX).1, Some(DecodeError::NotCompressed));
}

#[test]
fn both_sides_agree_on_whether_to_compress() {
    for (_, own) in CompressionMode::NAMES {
        for (name, peer) in CompressionMode::NAMES {
            assert_eq!(CompressionMode::of_peer(name), peer);
            let [sent, received] = [own.agreed_with(peer), peer.agreed_with(own)];
            assert_eq!(sent == CompressionMode::Off, received == CompressionMode::Off, "{own:?} {peer:?}");
            assert_ne!(sent, CompressionMode::Accept);
        }
    }
    assert_eq!(CompressionMode::of_peer("not supported"), CompressionMode::Off);
}

#[test]
fn the_round_trip_selects_the_level() {
    let levels = |thresholds: &[u64]| {
        [5, 10, 11, 60, 200].map(|nanos| CompressionLevel::for_round_trip(nanos, thresholds) as u8)
    };
    assert_eq!(levels(&[10, 50, 100]), [0, 0, 1, 2, 3]);
    assert_eq!(levels(&[0, 50]), [1; 5]);
    assert_eq!(levels(&[10, 0, 100]), [0, 0, 2, 2, 3]);
}

proptest! {
    #![proptest_config(crate::properties::config())]

    #[test]
    fn any_input_is_safe(input in prop::collection::vec(prop_oneof![0..4_u8, any::<u8>()], 0..300)) {
        check(&input);
    }
}
