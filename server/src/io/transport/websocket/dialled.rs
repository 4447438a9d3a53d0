//! The client side of WebSocket, for leaf nodes that reach their hub through HTTP infrastructure.

use crate::io::transport::layer::{Layer, Next, Unpacked};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringbolt_protocol::websocket::encode::Frame;
use ringbolt_protocol::websocket::upgrade::{HEADERS_MAX, HeadEnd, accept};
use ringbolt_protocol::websocket::{Decoder, Mask, Masking, Opcode, Step, close};
use ringbolt_shard::{CloseReason, Nanos};
use std::hash::{BuildHasher, RandomState};

#[derive(Debug)]
pub struct DialledWebSocket {
    key: String,
    /// The response to the upgrade request, until it is complete.
    response: Option<(Vec<u8>, HeadEnd)>,
    decoder: Decoder,
    is_masked: bool,
    /// Masks are keyed hashes of the frame count.
    random: RandomState,
    frames: u64,
}

impl DialledWebSocket {
    /// Returns the layer, and the upgrade request that the caller must send.
    pub fn new(host: &str, path: &str, asks_no_masking: bool) -> (DialledWebSocket, String) {
        let random = RandomState::new();
        let key = STANDARD.encode(["a", "b"].map(|half| random.hash_one(half).to_le_bytes()).as_flattened());
        let masking = if asks_no_masking { "Nats-No-Masking: true\r\n" } else { "" };
        let request = format!(
            "GET {path}/leafnode HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
             Sec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\n{masking}\r\n"
        );
        let (response, decoder) = (Some(Default::default()), Decoder::new(Masking::Refused));
        (DialledWebSocket { key, response, decoder, is_masked: !asks_no_masking, random, frames: 0 }, request)
    }

    fn check_response(&mut self, head: &[u8]) -> Result<(), String> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut response = httparse::Response::new(&mut headers);
        response.parse(head).map_err(|error| format!("the response is not HTTP: {error}"))?;
        let has = |name: &str, value: &[u8]| {
            response
                .headers
                .iter()
                .any(|header| header.name.eq_ignore_ascii_case(name) && header.value == value)
        };
        self.is_masked |= !has("Nats-No-Masking", b"true");
        match response.code.unwrap_or_default() {
            101 if has("Sec-WebSocket-Accept", &accept(&self.key)) => Ok(()),
            101 => Err("the response has a wrong Sec-WebSocket-Accept".to_owned()),
            code => Err(format!("the upgrade got status {code}: does the hub accept leaf nodes?")),
        }
    }

    fn decode(&mut self, mut received: &mut [u8], into: &mut Unpacked) -> Result<Next, String> {
        if let Some((head, end)) = &mut self.response {
            let before = head.len();
            head.extend_from_slice(received);
            let Some(length) = end.find(head).map_err(|error| error.to_string())? else {
                return Ok(Next::Peer);
            };
            let head = std::mem::take(head);
            self.check_response(&head[..length])?;
            (self.response, received) = (None, &mut received[length - before..]);
        }
        while let Some(step) = self.decoder.next(&mut received).map_err(|fault| fault.to_string())? {
            match step {
                Step::Data(data) => into.plain.extend_from_slice(data.bytes),
                Step::Ping(payload) => self.encode(Opcode::Pong, &[&payload], &mut into.answer),
                Step::Pong(_) => {}
                Step::Close(_) => return Ok(Next::End),
            }
        }
        Ok(Next::Peer)
    }

    fn encode(&mut self, opcode: Opcode, parts: &[&[u8]], into: &mut Vec<u8>) {
        self.frames += 1;
        let mask = self.is_masked.then(|| Mask((self.random.hash_one(self.frames) as u32).to_le_bytes()));
        into.extend_from_slice(
            &Frame { opcode, mask, ..Frame::message(parts.iter().map(|part| part.len()).sum()) }.head(),
        );
        let start = into.len();
        parts.iter().for_each(|part| into.extend_from_slice(part));
        if let Some(mut mask) = mask {
            mask.apply(&mut into[start..]);
        }
    }
}

impl Layer for DialledWebSocket {
    fn unpack(&mut self, _now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        self.decode(received, into).unwrap_or_else(|error| {
            into.fault = Some(format!("WebSocket error: {error}"));
            Next::Failure(CloseReason::ProtocolError)
        })
    }

    fn is_open(&self) -> bool {
        self.response.is_none()
    }

    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>) {
        self.encode(Opcode::Binary, parts, into);
    }

    fn close(&mut self, _reason: CloseReason, into: &mut Vec<u8>) {
        self.encode(Opcode::Close, &[&close::NORMAL.to_be_bytes()], into);
    }

    fn deadline(&self) -> Option<Nanos> {
        None
    }

    fn held_bytes(&self) -> usize {
        0
    }
}
