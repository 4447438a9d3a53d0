//! Compressed messages: those of RFC 7692, bombs, and what one connection could learn of another.

use super::websocket_inflate::{admitted, channel, check, hear, message};
use proptest::prelude::*;
use ringbolt_protocol::websocket::deflate::is_acceptable;
use ringbolt_protocol::websocket::{Deflate, End, Fault};

const HELLO: &[u8] = b"\xf2\x48\xcd\xc9\xc9\x07\x00";

#[test]
fn the_examples_of_the_rfc_are_heard_wherever_they_are_cut() {
    let with_a_ping_inside = b"\x41\x03\xf2\x48\xcd\x89\x01x\x80\x04\xc9\xc9\x07\x00".to_vec();
    let stored = message(b"\x00\x05\x00\xfa\xffHello\x00");
    let with_a_final_block = message(b"\xf3\x48\xcd\xc9\xc9\x07\x00\x00");
    let two_blocks = message(b"\xf2\x48\x05\x00\x00\x00\xff\xff\xca\xc9\xc9\x07\x00");
    let plain = b"\x82\x05Hello".to_vec();
    let all = [message(HELLO), with_a_ping_inside, stored, plain, with_a_final_block, two_blocks].concat();
    for cut in 1..=all.len() {
        assert_eq!(hear(channel(), &mut Deflate::default(), &all, cut), Ok(b"Hello".repeat(6)), "{cut}");
    }
}

/// nats-server #2287.
#[test]
fn only_the_first_frame_of_a_message_says_that_it_is_compressed() {
    for wrong in [&b"\x42\x01\xf2\xc0\x01\x48"[..], b"\xc9\x00", b"\xe2\x01\x00"] {
        assert_eq!(hear(channel(), &mut Deflate::default(), wrong, 1), Err(End::Fault(Fault::ReservedBits)));
    }
}

#[test]
fn nobody_reads_what_another_left_in_an_inflater() {
    let deflate = &mut Deflate::default();
    assert_eq!(hear(channel(), deflate, &message(HELLO), 99), Ok(b"Hello".to_vec()));
    let the_same_again = message(b"\xf2\x00\x11\x00\x00");
    assert_eq!(hear(channel(), deflate, &the_same_again, 99), Err(End::Fault(Fault::Deflate)));
}

/// CVE-2026-27571.
#[test]
fn a_bomb_ends_a_stranger_and_is_heard_in_steps_of_others() {
    let zeros = vec![0; 8 << 20];
    let mut bomb = Vec::with_capacity(1 << 20);
    let mut compressor = flate2::Compress::new(flate2::Compression::best(), false);
    compressor.compress_vec(&zeros, &mut bomb, flate2::FlushCompress::Sync).expect("there is room");
    let (bomb, deflate) = (message(&bomb[..bomb.len() - 4]), &mut Deflate::default());
    assert_eq!(hear(channel(), deflate, &bomb, usize::MAX), Err(End::Fault(Fault::Ratio)));
    assert!(hear(admitted(), deflate, &bomb, usize::MAX) == Ok(zeros));
}

#[test]
fn blocks_that_say_nothing_take_their_turns_too() {
    for block in [&b"\x00\x00\x00\xff\xff"[..], b"\x03\x00"] {
        let (mut channel, mut frame) = (admitted(), message(&block.repeat(4000)));
        let (mut rest, deflate) = (&mut frame[..], &mut Deflate::default());
        while channel.next(&mut rest, deflate).expect("valid").is_some() {}
        assert!(channel.is_behind());
    }
}

#[test]
fn text_is_judged_as_it_is_inflated() {
    let no_text = b"\xc1\x07\x00\x01\x00\xfe\xff\xff\x00";
    assert_eq!(hear(channel(), &mut Deflate::default(), no_text, 99), Err(End::Fault(Fault::Text)));
}

#[test]
fn what_gains_nothing_is_sent_as_it_is() {
    let deflate = &mut Deflate::default();
    assert_eq!(deflate.compress(&[0; 64]), None);
    for _ in 0..1000 {
        assert_eq!(deflate.compress(&(0..=255).collect::<Vec<u8>>()), None);
    }
    assert!(deflate.compress(&[0; 4096]).is_some_and(|payload| payload.len() < 100));
}

#[test]
fn offers_that_cannot_be_kept_are_declined() {
    for (parameters, is_taken) in [
        ("", true),
        ("; client_max_window_bits", true),
        ("; server_no_context_takeover;client_max_window_bits=\"9\"", true),
        ("; client_max_window_bits=16", false),
        ("; server_max_window_bits=10", false),
        ("; unheard_of", false),
        ("-2", false),
    ] {
        assert_eq!(is_acceptable(&format!("permessage-deflate{parameters}")), is_taken, "{parameters}");
    }
}

proptest! {
    #[test]
    fn any_bytes_are_heard_alike_however_they_are_cut(bytes: Vec<u8>, times in 1..400usize) {
        check(&bytes.repeat(times), &mut Deflate::default());
    }
}
