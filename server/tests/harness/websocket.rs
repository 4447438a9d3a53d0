//! A WebSocket client that sees every frame.

use ringbolt_protocol::websocket::encode::Frame;
use ringbolt_protocol::websocket::{Decoder, Mask, Masking, Opcode, Step};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(20);
const MASK: Mask = Mask([1, 2, 3, 4]);
pub const REQUEST: &str = "GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                           Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n";

/// What a client hears.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Heard {
    /// A letter for each byte.
    Message(String),
    Pong(Vec<u8>),
    Close(u16, String),
    /// The end of the stream.
    End,
}

pub struct Client {
    pub stream: TcpStream,
    decoder: Decoder,
    /// Read and not decoded.
    rest: Vec<u8>,
    /// Behind the first read.
    pub read_bytes: usize,
}

/// A frame as a client sends it.
pub fn frame(opcode: Opcode, last: bool, payload: &[u8]) -> Vec<u8> {
    let head = Frame { opcode, last, mask: Some(MASK), payload_bytes: payload.len() }.head();
    let mut bytes = head.to_vec();
    bytes.extend_from_slice(payload);
    MASK.clone().apply(&mut bytes[head.len()..]);
    bytes
}

/// A compressed message in one frame.
pub fn compressed(message: &[u8]) -> Vec<u8> {
    let mut compressor = flate2::Compress::new(flate2::Compression::default(), false);
    let mut flushed = Vec::with_capacity(message.len() + 1000);
    compressor.compress_vec(message, &mut flushed, flate2::FlushCompress::Sync).expect("there is room");
    let payload = flushed.strip_suffix(b"\0\0\xff\xff").expect("it was flushed");
    let mut bytes = frame(Opcode::Binary, true, payload);
    bytes[0] |= 0x40;
    bytes
}

fn inflated(payload: &[u8]) -> Vec<u8> {
    let (whole, mut message) = ([payload, b"\0\0\xff\xff\x03\0"].concat(), Vec::new());
    flate2::read::DeflateDecoder::new(&whole[..])
        .read_to_end(&mut message)
        .expect("a server compresses well");
    message
}

/// Connects, says this, and returns the head of the answer and what stands behind it.
pub fn ask(address: SocketAddr, request: &[u8]) -> (TcpStream, String, Vec<u8>) {
    let mut stream = TcpStream::connect(address).expect("the server accepts");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    // Whoever is refused early may be cut while it still speaks.
    let _ = stream.write_all(request);
    let mut read = Vec::new();
    let mut bytes = [0; 4096];
    let end = loop {
        if let Some(end) = read.windows(4).position(|window| window == b"\r\n\r\n") {
            break end + 4;
        }
        match stream.read(&mut bytes) {
            Ok(0) | Err(_) => break read.len(),
            Ok(count) => read.extend_from_slice(&bytes[..count]),
        }
    };
    let behind = read.split_off(end);
    (stream, String::from_utf8(read).expect("text"), behind)
}

impl Client {
    pub fn connect(address: SocketAddr) -> Client {
        Client::connect_with(address, "")
    }

    /// With more lines in its request, each with its end.
    pub fn connect_with(address: SocketAddr, lines: &str) -> Client {
        let (stream, head, rest) = ask(address, format!("{REQUEST}{lines}\r\n").as_bytes());
        assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
        Client {
            stream,
            decoder: Decoder::new(Masking::Refused).with_compression(head.contains("deflate")),
            rest,
            read_bytes: 0,
        }
    }

    /// A client that is past `INFO` and has said these options.
    pub fn admitted(address: SocketAddr, lines: &str, options: &str) -> Client {
        let mut client = Client::connect_with(address, lines);
        assert!(matches!(client.hear(), Heard::Message(info) if info.starts_with("INFO ")));
        client.say(&format!("CONNECT {options}\r\n"));
        client
    }

    pub fn say(&mut self, text: &str) {
        self.send(Opcode::Binary, text.as_bytes());
    }

    pub fn send(&mut self, opcode: Opcode, payload: &[u8]) {
        self.send_bytes(&frame(opcode, true, payload));
    }

    pub fn send_bytes(&mut self, bytes: &[u8]) {
        // A server that has closed says why.
        let _ = self.stream.write_all(bytes);
    }

    /// The next whole message, pong or close.
    pub fn hear(&mut self) -> Heard {
        let mut message = Vec::new();
        loop {
            let mut input = &mut self.rest[..];
            let step = self.decoder.next(&mut input).expect("a server speaks well");
            let heard = match step {
                Some(Step::Data(data)) => {
                    message.extend_from_slice(data.bytes);
                    if data.last && self.decoder.is_compressed() {
                        message = inflated(&message);
                    }
                    data.last.then(|| {
                        Heard::Message(std::mem::take(&mut message).into_iter().map(char::from).collect())
                    })
                }
                Some(Step::Pong(payload)) => Some(Heard::Pong(payload.to_vec())),
                Some(Step::Close(payload)) => {
                    let (code, reason) = payload.split_at_checked(2).unwrap_or((&[0, 0], &[]));
                    let reason = String::from_utf8(reason.to_vec()).expect("text");
                    Some(Heard::Close(u16::from_be_bytes([code[0], code[1]]), reason))
                }
                Some(Step::Ping(_)) => None,
                None => {
                    let mut bytes = [0; 65_536];
                    match self.stream.read(&mut bytes) {
                        Ok(0) | Err(_) => return Heard::End,
                        Ok(count) => self.rest = bytes[..count].to_vec(),
                    }
                    self.read_bytes += self.rest.len();
                    continue;
                }
            };
            let left = input.len();
            self.rest.drain(..self.rest.len() - left);
            if let Some(heard) = heard {
                return heard;
            }
        }
    }

    /// Everything up to the end of the stream.
    pub fn hear_all(&mut self) -> Vec<Heard> {
        let mut all = Vec::new();
        loop {
            match self.hear() {
                Heard::End => return all,
                heard => all.push(heard),
            }
        }
    }

    /// The text of the next messages, up to this end.
    pub fn hear_past(&mut self, end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) {
            match self.hear() {
                Heard::Message(message) => text += &message,
                other => panic!("{other:?} after {text}"),
            }
        }
        text
    }
}
