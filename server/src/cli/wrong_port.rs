//! Recognises a client listener that was given as the admin address.

use ringbolt_protocol::native::header::MAGIC;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const PROBE_TIME_MAX: Duration = Duration::from_secs(5);

/// Connects to the address, and returns an error message if it answers in a client dialect.
pub(super) fn explain(address: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&address, PROBE_TIME_MAX).ok()?;
    stream.set_read_timeout(Some(PROBE_TIME_MAX)).ok()?;
    // A native listener sends nothing until it has received something.
    stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").ok()?;
    let mut start = [0; 4];
    stream.read_exact(&mut start).ok()?;
    let dialect = match &start {
        b"INFO" => "NATS",
        [MAGIC, ..] => "native",
        _ => return None,
    };
    Some(format!("{address} is a {dialect} port: give --admin the admin address, 127.0.0.1:9090 by default"))
}
