//! What holds of any bytes as a compressed message, and as one that is to be compressed.

use ringbolt_protocol::websocket::channel::STEP_BYTES_MAX;
use ringbolt_protocol::websocket::encode::Frame;
use ringbolt_protocol::websocket::upgrade::{Request, Rules};
use ringbolt_protocol::websocket::{Channel, Deflate, End};

/// One that compresses and does not mask: it can hear what it says.
pub fn channel() -> Channel {
    let head = "GET /native HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\
                Sec-WebSocket-Extensions: permessage-deflate\r\nNats-No-Masking: true\r\n\r\n";
    let rules = Rules { native: true, compression: true, ..Rules::default() };
    Channel::new(&Request::parse(head.as_bytes()).expect("a head").judge(&rules).expect("an upgrade"))
}

pub fn admitted() -> Channel {
    let mut channel = channel();
    channel.admit();
    channel
}

pub fn message(payload: &[u8]) -> Vec<u8> {
    [&Frame::message(payload.len()).head().compressed(), payload].concat()
}

/// What is heard of frames that come in pieces of that length. No step is longer than it may be.
pub fn hear(mut channel: Channel, deflate: &mut Deflate, frames: &[u8], cut: usize) -> Result<Vec<u8>, End> {
    let mut heard = Vec::new();
    for mut piece in frames.to_vec().chunks_mut(cut) {
        while !piece.is_empty() || channel.is_behind() {
            let most = heard.len() + piece.len() + STEP_BYTES_MAX;
            while let Some(data) = channel.next(&mut piece, deflate)? {
                heard.extend_from_slice(data.bytes);
            }
            assert!(heard.len() <= most);
            channel.answer(&mut Vec::new());
        }
    }
    assert_eq!(channel.held_bytes(), 0, "nothing is kept between messages");
    Ok(heard)
}

pub fn check(input: &[u8], deflate: &mut Deflate) {
    let Some((&cut, bytes)) = input.split_first() else { return };
    let cut = usize::from(cut) + 1;
    let whole = hear(admitted(), &mut Deflate::default(), &message(bytes), usize::MAX);
    assert!(
        hear(admitted(), deflate, &message(bytes), cut) == whole,
        "cuts and earlier messages change nothing"
    );
    let mut packed = Vec::new();
    channel().pack(&[bytes], deflate, &mut packed);
    channel().pack(&[bytes, bytes], deflate, &mut packed);
    assert!(hear(admitted(), deflate, &packed, cut) == Ok(bytes.repeat(3)));
}
