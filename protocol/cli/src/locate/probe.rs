//! Asks a listener which server it belongs to, without logging in.

use ringbolt_cli::secret_files::tls_config;
use ringbolt_protocol::native::control::{Control, Hello, encode_control};
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::native::header::MAGIC;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde::Deserialize;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

pub const NO_INFO: &str = "no NATS INFO arrived";
const GREETING_BYTES_MAX: u32 = 64 << 10;
/// Limits a probe that only improves an error message.
const DIAGNOSIS_TIME: Duration = Duration::from_secs(5);

/// A host and a port.
pub type Listener<'a> = (&'a str, u16);

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Info {
    pub server_id: String,
    pub server_name: String,
    /// The version, unless this is another NATS server.
    pub ringbolt: Option<String>,
    pub tls_required: bool,
    pub tls_available: bool,
}

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// The greeting of a NATS listener. `tls` is for one that starts with the handshake.
pub fn nats_info(listener: Listener<'_>, tls: Option<ClientConfig>, timeout: Duration) -> io::Result<Info> {
    let mut line = Vec::new();
    let mut input = BufReader::new(open(listener, tls, timeout)?.take(GREETING_BYTES_MAX.into()));
    input.read_until(b'\n', &mut line).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => {
            io::Error::other(format!("{NO_INFO} in time (for a native port, omit nats://)"))
        }
        _ => io::Error::other(format!("{NO_INFO}: {error}")),
    })?;
    let info = line.strip_prefix(b"INFO ").and_then(|json| serde_json::from_slice(json).ok());
    info.ok_or_else(|| io::Error::other(NO_INFO))
}

/// The server id in the challenge of a native listener.
pub fn native_id(
    listener: Listener<'_>,
    mut tls: Option<ClientConfig>,
    timeout: Duration,
) -> io::Result<String> {
    if let Some(tls) = &mut tls {
        tls.alpn_protocols = vec![b"ringbolt/1".to_vec()];
    }
    let (mut stream, mut input) = (greet(listener, tls, timeout)?, Vec::new());
    let mut buffer = [0; 512];
    loop {
        let count = stream.read(&mut buffer)?;
        input.extend(&buffer[..count]);
        match decode_frame(&input, &DecodeLimits { body_bytes_max: GREETING_BYTES_MAX }) {
            Ok(Decoded::Frame { frame: Frame::Control(Control::Challenge(challenge)), .. }) => {
                return Ok(challenge.server_id.to_owned());
            }
            Ok(Decoded::Frame { .. }) | Err(_) => return Err(io::Error::other("not a native listener")),
            Ok(_) if count == 0 => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) => {}
        }
    }
}

/// Describes a listener that has sent no NATS `INFO`, if it can be recognized.
pub fn instead_of_nats(listener: Listener<'_>) -> Option<&'static str> {
    let first_byte = |tls| {
        let mut first = [0];
        greet(listener, tls, DIAGNOSIS_TIME)?.read_exact(&mut first).map(|()| first[0])
    };
    let is_untrusted =
        |error: io::Error| matches!(error.downcast(), Ok(rustls::Error::InvalidCertificate(_)));
    match first_byte(None).map_err(|error| error.kind()) {
        Ok(MAGIC) => Some("this port uses ringbolt's native dialect; use the NATS port, 4222 by default"),
        Ok(b'H') => Some("this is an HTTP port; use the NATS port, 4222 by default"),
        // A TLS listener closes a connection that starts with anything else.
        Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {
            let has_tls = first_byte(Some(tls_config(None, None).ok()?)).err().is_none_or(is_untrusted);
            has_tls.then_some(
                "this port starts with TLS, as ringbolt's native dialect does; use a NATS port that sends \
                 INFO first, 4222 by default",
            )
        }
        _ => None,
    }
}

pub fn dial(addresses: impl ToSocketAddrs, timeout: Duration) -> io::Result<TcpStream> {
    let mut attempt = Err(ErrorKind::AddrNotAvailable.into());
    for address in addresses.to_socket_addrs()? {
        attempt = attempt.or_else(|_| TcpStream::connect_timeout(&address, timeout));
    }
    attempt
}

fn greet(
    listener: Listener<'_>,
    tls: Option<ClientConfig>,
    timeout: Duration,
) -> io::Result<Box<dyn Stream>> {
    let (mut stream, mut hello) = (open(listener, tls, timeout)?, Vec::new());
    encode_control(
        &Control::Hello(Hello { name: "ringbolt", authenticate: true, ..Hello::PLAIN }),
        &mut hello,
    );
    stream.write_all(&hello)?;
    Ok(stream)
}

fn open(listener: Listener<'_>, tls: Option<ClientConfig>, timeout: Duration) -> io::Result<Box<dyn Stream>> {
    let socket = dial(listener, timeout)?;
    socket.set_read_timeout(Some(timeout))?;
    let Some(tls) = tls else { return Ok(Box::new(socket)) };
    let name = listener.0.to_owned().try_into().map_err(io::Error::other)?;
    Ok(Box::new(StreamOwned::new(ClientConnection::new(tls.into(), name).map_err(io::Error::other)?, socket)))
}
