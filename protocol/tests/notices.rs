//! The opt-in fields of HELLO and WELCOME.

use ringbolt_protocol::native::control::{Control, Hello, Welcome, encode_control, encode_with_notices};
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::native::notices::{Notices, position};

/// Also checks that a reader without notices sees the same frame.
fn encode(control: Control<'_>, notices: Notices<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_with_notices(&control, &notices, &mut bytes);
    let expected = Decoded::Frame { frame: Frame::Control(control), consumed: bytes.len() };
    assert_eq!(decode_frame(&bytes, &DecodeLimits { body_bytes_max: u32::MAX }), Ok(expected));
    bytes
}

fn welcome<'a>(text: &'a str, name: &'a str) -> Control<'a> {
    Control::Welcome(Welcome {
        correlation_id: 0,
        version: 1,
        server_id: text,
        server_name: text,
        server_version: text,
        shard: 1,
        connection_id: 1,
        frame_bytes_max: 1,
        payload_bytes_max: 1,
        subject_bytes_max: 1,
        subscriptions_max: 1,
        interned_subjects_max: 1,
        ping_interval_millis: 1,
        account: name,
        user: name,
        expires_unix_millis: 1,
        streams: true,
    })
}

#[test]
fn notices_match_the_fixture() {
    let asked = Notices { wanted: true, ..Notices::default() };
    let told = Notices { wanted: false, lame_duck: true, connect_urls: "bus-1:7700,[::1]:7701" };
    let frames = [encode(Control::Hello(Hello::PLAIN), asked), encode(welcome("s", ""), told)];
    assert_eq!((Notices::from_hello(&frames[0]), Notices::from_welcome(&frames[1])), (asked, told));
    let hex = frames.map(|frame| frame.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    assert_eq!(include_str!("fixtures/notices.hex").lines().collect::<Vec<_>>(), hex);

    let mut plain = Vec::new();
    encode_control(&Control::Hello(Hello::PLAIN), &mut plain);
    assert!(!Notices::from_hello(&plain).wanted);
}

#[test]
fn long_address_list_is_cut_between_addresses() {
    let connect_urls = &["bus.example.org:7700"; 500].join(",");
    for (text, name, at_least) in [("s".into(), String::new(), 48), ("s".repeat(1024), "n".repeat(256), 10)] {
        let frame = encode(welcome(&text, &name), Notices { connect_urls, ..Notices::default() });
        let urls: Vec<&str> = Notices::from_welcome(&frame).connect_urls.split(',').collect();
        assert!(urls.len() >= at_least && urls.iter().all(|&url| url == "bus.example.org:7700"), "{urls:?}");
    }
}

#[test]
fn positions_wrap_to_one() {
    let period = u64::from(u32::MAX);
    assert_eq!([0, period - 1, period].map(position), [1, u32::MAX, 1]);
}
