//! The header by which a proxy says whose connection it passes on: the PROXY protocol of HAProxy, versions 1
//! and 2 (<https://www.haproxy.org/download/3.2/doc/proxy-protocol.txt>).

use core::net::SocketAddr;
use ppp::{PartialResult, v1, v2};
use std::fmt;

/// Longest header. Those of version 2 may have extensions, which are skipped.
pub const HEADER_BYTES_MAX: usize = 2048;
const LINE_BYTES_MAX: usize = 107;
const LINE_START: &[u8] = b"PROXY ";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// `None`: the proxy speaks for itself, as in a health check, or knows no address of the internet.
    pub client: Option<SocketAddr>,
    /// Its length; what follows is the client's.
    pub bytes: usize,
}

/// The connection does not begin with a header, or with one that is too long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NoHeader;

/// Reads the first bytes of a connection. `None`: more are needed.
pub fn parse(input: &[u8]) -> Result<Option<Header>, NoHeader> {
    let is_line = input.iter().zip(LINE_START).all(|(one, other)| one == other);
    let most = if is_line { LINE_BYTES_MAX } else { HEADER_BYTES_MAX };
    let input = &input[..input.len().min(most)];
    match if is_line { line(input) } else { binary(input) }? {
        None if input.len() == most => Err(NoHeader),
        header => Ok(header),
    }
}

/// Only whole lines are judged: half an address looks like a wrong one.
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
