//! Recognises a server that answers in another protocol.

use ringbolt_protocol::native::header::MAGIC;

pub(crate) const NATS_PORT: &str =
    "this is a NATS port: use --dialect nats, or another port (native is 7700 by default)";
pub(crate) const NATIVE_PORT: &str = "this is a native port: use another port (NATS is 4222 by default)";
pub(crate) const HTTP_PORT: &str = "this is an HTTP port, such as the admin or WebSocket listener";
pub(crate) const TLS_PORT: &str = "the server requires TLS: add --tls, or --ca with the file of its CA";
/// The start of a TLS alert.
const ALERT: &[u8] = &[0x15, 0x03];

/// The error for input that could not be decoded, if it starts like a protocol other than the expected one.
#[cold]
pub(crate) fn instead_of(expected: &str, input: &[u8]) -> Option<String> {
    let starts: [(&[u8], &str); 4] =
        [(ALERT, TLS_PORT), (b"INFO ", NATS_PORT), (&[MAGIC], NATIVE_PORT), (b"HTTP/", HTTP_PORT)];
    let (_, error) = starts.into_iter().find(|(start, _)| input.starts_with(start))?;
    (error != expected).then(|| error.to_owned())
}
