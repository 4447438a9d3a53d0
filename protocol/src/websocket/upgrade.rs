//! The request that begins a connection, judged as nats-server does, and its answers.

use super::deflate;
use super::origin::Origins;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use core::net::{IpAddr, SocketAddr};
use httparse::Header;
use std::fmt;

/// Longest head of a request.
pub const REQUEST_BYTES_MAX: usize = 8 << 10;
/// Most headers of one.
pub const HEADERS_MAX: usize = 64;
/// Behind the key of a client, what its answer is the hash of.
const KEY_END: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const KEY_BYTES: usize = 16;
/// Proxies behind one another.
const HOPS_MAX: usize = 16;

/// What a client speaks behind the upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subprotocol {
    Nats,
    Native,
}

const SUBPROTOCOLS: [Subprotocol; 2] = [Subprotocol::Nats, Subprotocol::Native];

impl Subprotocol {
    pub fn name(self) -> &'static str {
        match self {
            Subprotocol::Nats => "nats",
            Subprotocol::Native => "ringbolt",
        }
    }
}

/// What a listener asks of requests.
#[derive(Clone, Default, Debug)]
pub struct Rules {
    pub origins: Origins,
    /// The native protocol is spoken too. It knows no passwords.
    pub native: bool,
    /// Connections are encrypted: a page of the same host has `https` then.
    pub secured: bool,
    /// Offers of permessage-deflate are taken.
    pub compression: bool,
    /// Lines that every answer has, each with its end.
    pub headers: String,
}

/// The head of a request.
#[derive(Debug)]
pub struct Request<'h> {
    pub method: &'h str,
    /// Without what stands behind a question mark.
    pub path: &'h str,
    headers: [Header<'h>; HEADERS_MAX],
    count: usize,
}

/// What was agreed on with a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Upgrade {
    pub subprotocol: Subprotocol,
    /// It has offered subprotocols, this one among them: browsers give up if none is chosen.
    names_subprotocol: bool,
    /// Neither side masks.
    pub unmasked: bool,
    /// It is a browser: messages should be short.
    pub browser: bool,
    /// Messages may be compressed, both ways.
    pub compression: bool,
    accept: [u8; 28],
}

/// Why a request is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// It is not HTTP, or its head has more than [`HEADERS_MAX`] headers.
    Malformed,
    HeadTooLong,
    Method,
    /// There is nothing of that kind.
    Path,
    Host,
    Upgrade,
    Connection,
    KeyMissing,
    Key,
    Version,
    Origin(&'static str),
    /// It says more before it is answered.
    Early,
}

/// Finds the end of a head that arrives in pieces, and looks at each byte about once.
#[derive(Clone, Copy, Default, Debug)]
pub struct HeadEnd {
    searched: usize,
}

impl HeadEnd {
    /// The length of the head at the start of `bytes`, which has grown since it was asked last.
    pub fn find(&mut self, bytes: &[u8]) -> Result<Option<usize>, Refusal> {
        let from = self.searched;
        for end in memchr::memchr_iter(b'\n', &bytes[from..]).map(|place| from + place + 1) {
            let length = match &bytes[end..] {
                [b'\n', ..] => end + 1,
                [b'\r', b'\n', ..] => end + 2,
                [] | [b'\r'] => {
                    // Whether the head ends here is said by what comes next.
                    self.searched = end - 1;
                    return check_length(end).map(|()| None);
                }
                _ => continue,
            };
            return check_length(length).map(|()| Some(length));
        }
        self.searched = bytes.len();
        check_length(bytes.len()).map(|()| None)
    }
}

fn check_length(bytes: usize) -> Result<(), Refusal> {
    if bytes > REQUEST_BYTES_MAX { Err(Refusal::HeadTooLong) } else { Ok(()) }
}

impl<'h> Request<'h> {
    /// Reads a whole head.
    pub fn parse(head: &'h [u8]) -> Result<Request<'h>, Refusal> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        let whole = request.parse(head).is_ok_and(|status| status.is_complete());
        let (method, target, count) = (request.method, request.path, request.headers.len());
        let (true, Some(method), Some(target)) = (whole, method, target) else {
            return Err(Refusal::Malformed);
        };
        let path = target.split(['?', '#']).next().unwrap_or_default();
        Ok(Request { method, path, headers, count })
    }

    /// The values of a header, one for each line of it.
    fn lines<'r>(&'r self, name: &'r str) -> impl Iterator<Item = &'h [u8]> + 'r {
        let named = move |header: &&Header<'h>| header.name.eq_ignore_ascii_case(name);
        self.headers[..self.count].iter().filter(named).map(|header| header.value)
    }

    /// The first value of a header, if it is text.
    pub fn value(&self, name: &str) -> Option<&'h str> {
        let value = std::str::from_utf8(self.lines(name).next()?).ok()?;
        Some(value.trim_matches([' ', '\t'])).filter(|value| !value.is_empty())
    }

    /// The elements of a header that is a list, over all its lines.
    fn elements<'r>(&'r self, name: &'r str) -> impl Iterator<Item = &'h str> + 'r {
        let lines = self.lines(name).filter_map(|line| std::str::from_utf8(line).ok());
        lines.flat_map(|line| line.split(',')).map(|element| element.trim_matches([' ', '\t']))
    }

    fn has(&self, name: &str, element: &str) -> bool {
        self.elements(name).any(|other| other.eq_ignore_ascii_case(element))
    }

    /// The hops of `X-Forwarded-For`, the nearest first, up to one that is no address. Each was written by
    /// the one before it, and is worth as much as that one.
    pub fn forwarded_for(&self) -> Vec<IpAddr> {
        // By bytes: a client could otherwise spoil the line that its proxy adds to.
        let hops: Vec<&[u8]> =
            self.lines("X-Forwarded-For").flat_map(|line| line.split(|&byte| byte == b',')).collect();
        let address = |hop: &[u8]| {
            let hop = std::str::from_utf8(hop.trim_ascii()).ok()?;
            hop.parse().or_else(|_| hop.parse::<SocketAddr>().map(|hop| hop.ip())).ok()
        };
        hops.into_iter().rev().take(HOPS_MAX).map_while(address).collect()
    }

    /// The value of a cookie.
    pub fn cookie(&self, name: &str) -> Option<&'h str> {
        let lines = self.lines("Cookie").filter_map(|line| std::str::from_utf8(line).ok());
        let mut pairs = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.split_once('='));
        let (_, value) = pairs.find(|(other, _)| other.trim() == name)?;
        let value = value.trim();
        let quoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
        Some(quoted.unwrap_or(value))
    }

    /// Judges the request, in the order of nats-server.
    pub fn judge(&self, rules: &Rules) -> Result<Upgrade, Refusal> {
        if self.method != "GET" {
            return Err(Refusal::Method);
        }
        // Links between servers, and a protocol that is not spoken here.
        if self.path.ends_with("/mqtt") || self.path.ends_with("/leafnode") {
            return Err(Refusal::Path);
        }
        let host = self.value("Host").filter(|_| self.lines("Host").count() == 1).ok_or(Refusal::Host)?;
        if !self.has("Upgrade", "websocket") {
            return Err(Refusal::Upgrade);
        }
        if !self.has("Connection", "Upgrade") {
            return Err(Refusal::Connection);
        }
        let key = self.value("Sec-WebSocket-Key").ok_or(Refusal::KeyMissing)?;
        if !STANDARD.decode(key).is_ok_and(|key| key.len() == KEY_BYTES) {
            return Err(Refusal::Key);
        }
        if !self.has("Sec-WebSocket-Version", "13") {
            return Err(Refusal::Version);
        }
        let origin = self.value("Origin").or_else(|| self.value("Sec-WebSocket-Origin"));
        rules.origins.judge(origin, host, rules.secured).map_err(Refusal::Origin)?;
        let spoken = if rules.native { &SUBPROTOCOLS[..] } else { &SUBPROTOCOLS[..1] };
        let offered = self
            .elements("Sec-WebSocket-Protocol")
            .find_map(|name| spoken.iter().copied().find(|known| known.name() == name));
        let by_path = match self.path {
            "/native" if rules.native => Subprotocol::Native,
            _ => Subprotocol::Nats,
        };
        Ok(Upgrade {
            subprotocol: offered.unwrap_or(by_path),
            names_subprotocol: offered.is_some(),
            unmasked: self.value("Nats-No-Masking") == Some("true"),
            browser: self.value("User-Agent").is_some_and(|agent| agent.starts_with("Mozilla/")),
            compression: rules.compression
                && self.elements("Sec-WebSocket-Extensions").any(deflate::is_acceptable),
            accept: accept(key),
        })
    }
}

/// What a server proves with that it has read a client's key.
pub fn accept(key: &str) -> [u8; 28] {
    let mut hash = sha1_smol::Sha1::new();
    hash.update(key.as_bytes());
    hash.update(KEY_END);
    let mut accept = [0; 28];
    let written = STANDARD.encode_slice(hash.digest().bytes(), &mut accept);
    debug_assert_eq!(written, Ok(28), "20 bytes are 28 letters");
    accept
}

impl Upgrade {
    /// Writes the answer that ends the HTTP part.
    pub fn answer(&self, rules: &Rules, out: &mut Vec<u8>) {
        out.extend_from_slice(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n");
        out.extend_from_slice(b"Connection: Upgrade\r\nSec-WebSocket-Accept: ");
        out.extend_from_slice(&self.accept);
        out.extend_from_slice(b"\r\n");
        if self.names_subprotocol {
            out.extend_from_slice(b"Sec-WebSocket-Protocol: ");
            out.extend_from_slice(self.subprotocol.name().as_bytes());
            out.extend_from_slice(b"\r\n");
        }
        if self.compression {
            out.extend_from_slice(format!("Sec-WebSocket-Extensions: {}\r\n", deflate::AGREED).as_bytes());
        }
        if self.unmasked {
            out.extend_from_slice(b"Nats-No-Masking: true\r\n");
        }
        out.extend_from_slice(rules.headers.as_bytes());
        out.extend_from_slice(b"\r\n");
    }
}

impl Refusal {
    fn status(&self) -> &'static str {
        match self {
            Refusal::Method => "405 Method Not Allowed",
            Refusal::Path => "404 Not Found",
            Refusal::Origin(_) => "403 Forbidden",
            Refusal::HeadTooLong => "431 Request Header Fields Too Large",
            _ => "400 Bad Request",
        }
    }

    /// Writes the answer; the connection ends after it.
    pub fn answer(&self, out: &mut Vec<u8>) {
        let status = self.status();
        let text = &status[4..];
        let length = text.len() + 1;
        let answer = format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nSec-Websocket-Version: 13\r\n\
             X-Content-Type-Options: nosniff\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{text}\n"
        );
        out.extend_from_slice(answer.as_bytes());
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Refusal::Malformed => "invalid HTTP request",
            Refusal::HeadTooLong => "the request headers are too large",
            Refusal::Method => "request method must be GET",
            Refusal::Path => "nothing is served at this path",
            Refusal::Host => "'Host' missing in request",
            Refusal::Upgrade => "invalid value for header 'Upgrade'",
            Refusal::Connection => "invalid value for header 'Connection'",
            Refusal::KeyMissing => "key missing",
            Refusal::Key => "invalid key",
            Refusal::Version => "invalid version",
            Refusal::Origin(why) => return write!(formatter, "origin not allowed: {why}"),
            Refusal::Early => "client sent data before handshake is complete",
        })
    }
}

impl std::error::Error for Refusal {}
