//! The header with which a proxy reports a client's address: versions 1 and 2 of HAProxy's PROXY protocol
//! (<https://www.haproxy.org/download/3.2/doc/proxy-protocol.txt>).

use core::net::SocketAddr;
use ppp::{PartialResult, v1, v2};
use std::fmt;

/// Maximum length of a header. A version 2 header may have extensions, which the parser skips.
pub const HEADER_BYTES_MAX: usize = 2048;
const LINE_BYTES_MAX: usize = 107;
const LINE_START: &[u8] = b"PROXY ";

/// A parsed PROXY header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// The client's address. `None` if the connection is the proxy's own, such as a health check, or if the
    /// proxy reports no IP address.
    pub client: Option<SocketAddr>,
    /// The length of the header. The client's data follows it.
    pub bytes: usize,
}

/// The connection does not start with a valid header, or the header is too long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NoHeader;

/// Parses the first bytes of a connection. Returns `None` if the header is incomplete.
pub fn parse(input: &[u8]) -> Result<Option<Header>, NoHeader> {
    let is_line = input.iter().zip(LINE_START).all(|(one, other)| one == other);
    let most = if is_line { LINE_BYTES_MAX } else { HEADER_BYTES_MAX };
    let input = &input[..input.len().min(most)];
    match if is_line { line(input) } else { binary(input) }? {
        None if input.len() == most => Err(NoHeader),
        header => Ok(header),
    }
}

/// Parses a version 1 header. It waits for the whole line, because a partial address looks invalid.
fn line(input: &[u8]) -> Result<Option<Header>, NoHeader> {
    let Some(end) = memchr::memchr(b'\n', input) else { return Ok(None) };
    let line = Some(&input[..=end]).filter(|line| line.ends_with(b"\r\n")).ok_or(NoHeader)?;
    let client = match v1::Header::try_from(line).map_err(|_| NoHeader)?.addresses {
        v1::Addresses::Tcp4(both) => Some((both.source_address, both.source_port).into()),
        v1::Addresses::Tcp6(both) => Some((both.source_address, both.source_port).into()),
        v1::Addresses::Unknown => None,
    };
    Ok(Some(Header { client, bytes: line.len() }))
}

fn binary(input: &[u8]) -> Result<Option<Header>, NoHeader> {
    let header = match v2::Header::try_from(input) {
        Ok(header) => header,
        Err(error) if error.is_incomplete() => return Ok(None),
        Err(_) => return Err(NoHeader),
    };
    let client = match header.addresses {
        _ if header.command == v2::Command::Local => None,
        _ if header.protocol == v2::Protocol::Datagram => return Err(NoHeader),
        v2::Addresses::IPv4(both) => Some((both.source_address, both.source_port).into()),
        v2::Addresses::IPv6(both) => Some((both.source_address, both.source_port).into()),
        v2::Addresses::Unix(_) | v2::Addresses::Unspecified => None,
    };
    Ok(Some(Header { client, bytes: header.len() }))
}

impl fmt::Display for NoHeader {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("no valid PROXY protocol header")
    }
}

impl std::error::Error for NoHeader {}
