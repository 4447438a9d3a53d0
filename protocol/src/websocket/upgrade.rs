//! The HTTP upgrade request, validated as nats-server does, and the responses to it.

use super::deflate;
use super::origin::Origins;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use core::net::{IpAddr, SocketAddr};
use httparse::Header;
use std::fmt;

/// Maximum length of the request head: the request line and headers.
pub const REQUEST_BYTES_MAX: usize = 8 << 10;
/// Maximum number of headers in a request.
pub const HEADERS_MAX: usize = 64;
/// Appended to the client's key before it is hashed for `Sec-WebSocket-Accept`.
const KEY_END: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const KEY_BYTES: usize = 16;
/// The subprotocol of MQTT clients.
const MQTT: &str = "mqtt";
/// Maximum number of proxy hops read from `X-Forwarded-For`.
const HOPS_MAX: usize = 16;

/// The dialect that a client uses after the upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subprotocol {
    Nats,
    Native,
}

const SUBPROTOCOLS: [Subprotocol; 2] = [Subprotocol::Nats, Subprotocol::Native];

impl Subprotocol {
    /// The name in `Sec-WebSocket-Protocol`.
    pub fn name(self) -> &'static str {
        match self {
            Subprotocol::Nats => "nats",
            Subprotocol::Native => "ringbolt",
        }
    }
}

/// A listener's settings for upgrade requests.
#[derive(Clone, Default, Debug)]
pub struct Rules {
    pub origins: Origins,
    /// The listener also accepts the native protocol.
    pub native: bool,
    /// Connections are encrypted, so a page of the same origin has the scheme `https`.
    pub secured: bool,
    /// The listener accepts offers of permessage-deflate.
    pub compression: bool,
    /// Extra header lines for the response to a successful upgrade, each terminated by CRLF.
    pub headers: String,
}

/// A parsed request head.
#[derive(Debug)]
pub struct Request<'h> {
    pub method: &'h str,
    /// The path without its query or fragment.
    pub path: &'h str,
    headers: [Header<'h>; HEADERS_MAX],
    count: usize,
}

/// The parameters negotiated with a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Upgrade {
    pub subprotocol: Subprotocol,
    /// The offered subprotocol that the response names. Browsers fail if none is selected.
    named: Option<&'static str>,
    /// Neither side masks its frames.
    pub unmasked: bool,
    /// The client is a browser, so messages should be short.
    pub browser: bool,
    /// Messages may be compressed in both directions.
    pub compression: bool,
    accept: [u8; 28],
}

/// Why a request is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The request is not HTTP, or has more than [`HEADERS_MAX`] headers.
    Malformed,
    HeadTooLong,
    Method,
    /// The listener serves nothing at this path.
    Path,
    Host,
    Upgrade,
    Connection,
    KeyMissing,
    Key,
    Version,
    Origin(&'static str),
    /// The client sent more data before it received the response.
    Early,
}

/// Finds the end of a request head that arrives in pieces, scanning each byte about once.
#[derive(Clone, Copy, Default, Debug)]
pub struct HeadEnd {
    searched: usize,
}

impl HeadEnd {
    /// Returns the length of the head at the start of `bytes`, or `None` if it is incomplete. Each call must
    /// pass all bytes received so far.
    pub fn find(&mut self, bytes: &[u8]) -> Result<Option<usize>, Refusal> {
        let from = self.searched;
        for end in memchr::memchr_iter(b'\n', &bytes[from..]).map(|place| from + place + 1) {
            let length = match &bytes[end..] {
                [b'\n', ..] => end + 1,
                [b'\r', b'\n', ..] => end + 2,
                [] | [b'\r'] => {
                    // The next bytes decide whether the head ends here.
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
    /// Parses a complete request head.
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

    /// The values of a header, one per line.
    fn lines<'r>(&'r self, name: &'r str) -> impl Iterator<Item = &'h [u8]> + 'r {
        let named = move |header: &&Header<'h>| header.name.eq_ignore_ascii_case(name);
        self.headers[..self.count].iter().filter(named).map(|header| header.value)
    }

    /// The first value of a header, trimmed. Returns `None` if it is missing, empty or not UTF-8.
    pub fn value(&self, name: &str) -> Option<&'h str> {
        let value = std::str::from_utf8(self.lines(name).next()?).ok()?;
        Some(value.trim_matches([' ', '\t'])).filter(|value| !value.is_empty())
    }

    /// The elements of a comma-separated header, from all its lines.
    fn elements<'r>(&'r self, name: &'r str) -> impl Iterator<Item = &'h str> + 'r {
        let lines = self.lines(name).filter_map(|line| std::str::from_utf8(line).ok());
        lines.flat_map(|line| line.split(',')).map(|element| element.trim_matches([' ', '\t']))
    }

    fn has(&self, name: &str, element: &str) -> bool {
        self.elements(name).any(|other| other.eq_ignore_ascii_case(element))
    }

    /// The addresses in `X-Forwarded-For`, nearest hop first, up to the first invalid one. Each address was
    /// added by the previous hop in this order, and is only as trustworthy as that hop.
    pub fn forwarded_for(&self) -> Vec<IpAddr> {
        // Split bytes, not text: invalid UTF-8 from a client must not hide the address that its proxy
        // appends.
        let hops: Vec<&[u8]> =
            self.lines("X-Forwarded-For").flat_map(|line| line.split(|&byte| byte == b',')).collect();
        let address = |hop: &[u8]| {
            let hop = std::str::from_utf8(hop.trim_ascii()).ok()?;
            hop.parse().or_else(|_| hop.parse::<SocketAddr>().map(|hop| hop.ip())).ok()
        };
        hops.into_iter().rev().take(HOPS_MAX).map_while(address).collect()
    }

    #[doc(hidden)]
    pub fn offers_mqtt(&self) -> bool {
        self.elements("Sec-WebSocket-Protocol").any(|name| name == MQTT)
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

    /// Validates the request and negotiates the upgrade. The checks run in the same order as in nats-server.
    pub fn judge(&self, rules: &Rules) -> Result<Upgrade, Refusal> {
        if self.method != "GET" {
            return Err(Refusal::Method);
        }
        // nats-server uses these paths for MQTT and leaf nodes. A caller that accepts them changes the path
        // first.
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
            named: offered.map(Subprotocol::name),
            unmasked: self.value("Nats-No-Masking") == Some("true"),
            browser: self.value("User-Agent").is_some_and(|agent| agent.starts_with("Mozilla/")),
            compression: rules.compression
                && self.elements("Sec-WebSocket-Extensions").any(deflate::is_acceptable),
            accept: accept(key),
        })
    }
}

/// Computes `Sec-WebSocket-Accept`, with which a server proves that it has read the client's key.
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
    /// Makes the response that for an MQTT client.
    #[doc(hidden)]
    pub fn choose_mqtt(&mut self, request: &Request<'_>) {
        self.named = request.offers_mqtt().then_some(MQTT);
    }

    /// Appends the `101 Switching Protocols` response, which completes the handshake.
    pub fn answer(&self, rules: &Rules, out: &mut Vec<u8>) {
        out.extend_from_slice(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\n");
        out.extend_from_slice(b"Connection: Upgrade\r\nSec-WebSocket-Accept: ");
        out.extend_from_slice(&self.accept);
        out.extend_from_slice(b"\r\n");
        if let Some(name) = self.named {
            out.extend_from_slice(b"Sec-WebSocket-Protocol: ");
            out.extend_from_slice(name.as_bytes());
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

    /// Appends the HTTP error response. The caller must then close the connection.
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
