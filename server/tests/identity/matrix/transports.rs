//! Byte streams over TCP, TLS, WebSocket, a Unix socket and shared memory.

use crate::harness::raw_nats::read_until;
use crate::harness::server::PATIENCE;
use crate::harness::websocket::{REQUEST, frame};
use ringbolt_protocol::websocket::Opcode;
use ringbolt_shm::{Connection, Interest, Options};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

pub trait Duplex: Read + Write {}

impl<T: Read + Write> Duplex for T {}

pub type Stream = Box<dyn Duplex>;

pub fn tcp(address: &str) -> Stream {
    let stream = TcpStream::connect(address).expect("the server accepts");
    stream.set_read_timeout(Some(PATIENCE)).and(stream.set_nodelay(true)).expect("a socket");
    Box::new(stream)
}

pub fn unix(path: &str) -> Stream {
    let stream = UnixStream::connect(path).expect("the server accepts");
    stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
    Box::new(stream)
}

/// Starts TLS if there is a configuration.
pub fn secure(stream: Stream, tls: Option<&Arc<ClientConfig>>) -> Stream {
    let Some(config) = tls else { return stream };
    let client = ClientConnection::new(Arc::clone(config), "localhost".try_into().expect("a name"));
    Box::new(StreamOwned::new(client.expect("a client"), stream))
}

/// `None` if the server refuses the upgrade. `headers` are further lines of the request.
pub fn websocket(mut stream: Stream, path: &str, headers: &str) -> Option<Stream> {
    stream.write_all(format!("{}{headers}\r\n", REQUEST.replacen('/', path, 1)).as_bytes()).ok()?;
    if !read_until(&mut stream, "\r\n\r\n").starts_with("HTTP/1.1 101") {
        return None;
    }
    Some(Box::new(WebSocket { stream, unread: VecDeque::new() }))
}

struct WebSocket {
    stream: Stream,
    unread: VecDeque<u8>,
}

impl Read for WebSocket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        const CLOSE: u8 = 8;
        while self.unread.is_empty() {
            let mut head = [0; 2];
            self.stream.read_exact(&mut head)?;
            let (opcode, mut length) = (head[0] & 0x0f, u16::from(head[1]));
            assert!(length <= 126, "a login needs no large frame");
            if length == 126 {
                self.stream.read_exact(&mut head)?;
                length = u16::from_be_bytes(head);
            }
            let mut payload = vec![0; length.into()];
            self.stream.read_exact(&mut payload)?;
            match opcode {
                ..CLOSE => self.unread.extend(payload),
                CLOSE => return Ok(0),
                _ => {}
            }
        }
        self.unread.read(buffer)
    }
}

impl Write for WebSocket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.write_all(&frame(Opcode::Binary, true, bytes))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

pub fn shared_memory(path: &str) -> Stream {
    let options = Options { timeout: PATIENCE, slots: 0, slot_bytes: 0 };
    match ringbolt_shm::connect(path.as_ref(), &options).expect("the server accepts") {
        Connection::Shared(stream) => Box::new(SharedMemory(stream)),
        Connection::Socket(_) => panic!("the server declined shared memory"),
    }
}

struct SharedMemory(ringbolt_shm::Stream);

impl Read for SharedMemory {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let started = std::time::Instant::now();
        while !self.0.is_ready(Interest::Read) {
            self.0.wait(Interest::Read, Some(PATIENCE))?;
            if started.elapsed() >= PATIENCE {
                return Err(ErrorKind::WouldBlock.into());
            }
        }
        self.0.read(buffer)
    }
}

/// A login fits into the ring, so writes never wait.
impl Write for SharedMemory {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
