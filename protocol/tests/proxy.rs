//! Headers of the PROXY protocol, however they are cut.

use crate::checks::proxy_header;

use proptest::prelude::*;
use ringbolt_protocol::proxy::{Header, NoHeader, parse};

const IPV4: [u8; 12] = [192, 0, 2, 1, 10, 0, 0, 1, 0x12, 0x67, 0x10, 0x7e];

fn binary(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
    [b"\r\n\r\n\0\r\nQUIT\n", &[command, family][..], &(body.len() as u16).to_be_bytes(), body].concat()
}

fn headers() -> Vec<(Vec<u8>, Option<&'static str>)> {
    vec![
        (b"PROXY TCP4 192.0.2.1 10.0.0.1 4711 4222\r\n".to_vec(), Some("192.0.2.1:4711")),
        (b"PROXY TCP6 2001:db8::1 ::1 4711 4222\r\n".to_vec(), Some("[2001:db8::1]:4711")),
        (b"PROXY UNKNOWN\r\n".to_vec(), None),
        (b"PROXY UNKNOWN ::1 ::1 1 2\r\n".to_vec(), None),
        (binary(0x21, 0x11, &IPV4), Some("192.0.2.1:4711")),
        (binary(0x21, 0x11, &[&IPV4[..], &[4, 1, 0], &[0; 256]].concat()), Some("192.0.2.1:4711")),
        (binary(0x21, 0x21, &[1; 36]), Some("[101:101:101:101:101:101:101:101]:257")),
        (binary(0x21, 0x31, &[0; 216]), None),
        (binary(0x20, 0x00, &[]), None),
        (binary(0x20, 0x11, &IPV4), None),
    ]
}

#[test]
fn a_header_names_the_client_wherever_it_is_cut() {
    for (header, client) in headers() {
        let input = [&header[..], b"PING\r\n"].concat();
        let client = client.map(|address| address.parse().expect("an address"));
        assert_eq!(parse(&input), Ok(Some(Header { client, bytes: header.len() })));
        proxy_header::check(&input);
    }
}

#[test]
fn what_is_no_header_is_refused() {
    for wrong in [
        b"C".to_vec(),
        b"PU".to_vec(),
        b"PROXY TCP4 192.0.2.1 10.0.0.1 4711 4222\n".to_vec(),
        b"PROXY TCP4 192.0.2.1 10.0.0.1 4711 4222 \n".to_vec(),
        b"PROXY TCP4 ::1 ::1 4711 4222\r\n".to_vec(),
        b"PROXY TCP4 192.0.2.1 10.0.0.1 65536 4222\r\n".to_vec(),
        format!("PROXY UNKNOWN {:100}", "").into_bytes(),
        binary(0x11, 0x11, &IPV4),
        binary(0x21, 0x12, &IPV4),
        binary(0x21, 0x21, &IPV4),
        binary(0x21, 0x11, &[0; 4000]),
    ] {
        assert_eq!(parse(&wrong), Err(NoHeader), "{}", wrong.escape_ascii());
        proxy_header::check(&wrong);
    }
}

proptest! {
    #[test]
    fn a_damaged_header_is_judged_alike_however_it_comes(
        (mut header, _) in prop::sample::select(headers()),
        place: prop::sample::Index,
        byte: u8,
    ) {
        *place.get_mut(&mut header) = byte;
        proxy_header::check(&header);
    }
}
