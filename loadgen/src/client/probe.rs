//! A blocking connection that logs in, examines a server before a run, and cleans up after it.

use super::links::LoggedIn;
use crate::dialect::{Dialect, Incoming, Outgoing, nats};
use crate::transport::{Transport, Wire, cannot_connect, printable};
use ringbolt_protocol::command::Priority;
use ringbolt_protocol::nats::client::{ServerOp, encode};
use ringbolt_ring::Address;
use socket2::Socket;
use std::collections::BTreeSet;
use std::error::Error;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// What an error contains if the server has refused something, and would do so again.
pub const REFUSED: &str = "the server refused: ";
const TIME_MAX: Duration = Duration::from_secs(10);
/// A server that limits the rate of connects closes one without an answer, and admits the next after a pause.
const ATTEMPTS_MAX: u32 = 4;
const PAUSE: Duration = Duration::from_millis(100);

pub struct Probe {
    dialect: Dialect,
    patience: Duration,
    stream: Socket,
    wire: Option<Box<Wire>>,
    out: Vec<u8>,
    unparsed: Vec<u8>,
    has_answer: bool,
    /// The number that a NATS server has given the connection.
    client_id: Option<u64>,
    /// The subscription and the payload of each message that has arrived.
    pub heard: BTreeSet<(u32, Vec<u8>)>,
}

impl Probe {
    /// Connects and logs in. The credentials are sent once, because they wait for the server's first answer.
    pub fn connect(dialect: Dialect, address: &Address, transport: &Transport) -> Result<Probe, String> {
        Probe::connect_within(TIME_MAX, dialect, address, transport)
    }

    /// The probe fails when the server is silent for `patience`.
    pub fn connect_within(
        patience: Duration,
        dialect: Dialect,
        address: &Address,
        transport: &Transport,
    ) -> Result<Probe, String> {
        for _ in 0..ATTEMPTS_MAX {
            let stream = open(address, patience).map_err(|error| cannot_connect(address, &error))?;
            let (mut out, wire) = (Vec::new(), transport.wire(dialect));
            transport.greet(dialect, &mut out);
            let (unparsed, heard) = Default::default();
            let mut probe = Probe {
                dialect,
                patience,
                stream,
                wire,
                out,
                unparsed,
                has_answer: false,
                client_id: None,
                heard,
            };
            let began = std::time::Instant::now();
            match probe.flush() {
                Ok(()) => return Ok(probe),
                Err(error) if probe.has_answer || began.elapsed() >= patience => {
                    return Err(format!("cannot connect to {address}: {error}"));
                }
                Err(_) => std::thread::sleep(PAUSE),
            }
            crate::interrupts::check()?;
        }
        Err(format!("cannot connect to {address}: {}", transport.closed_unanswered()))
    }

    pub(super) fn client_id(&self) -> Option<u64> {
        self.client_id
    }

    /// Its socket, for a ring.
    pub(super) fn into_logged_in(self) -> LoggedIn {
        LoggedIn { socket: self.stream, wire: self.wire, input: self.unparsed }
    }

    pub fn subscribe(&mut self, number: u32, subject: &str) {
        self.dialect.subscribe(number, subject, None, &mut self.out);
    }

    pub fn publish(&mut self, subject: &str, reply: Option<&str>, payload: &[u8]) {
        let message = Outgoing {
            number: 0,
            subject,
            reply,
            correlation_id: reply.is_some().into(),
            sequence: 0,
            timestamp_nanos: 0,
            payload_bytes: payload.len(),
            priority: Priority::Normal,
            key: None,
        };
        self.dialect.publish_head(&message, &mut self.out);
        self.out.extend_from_slice(payload);
        self.dialect.finish(&mut self.out);
    }

    /// A request without a payload. It needs the NATS dialect.
    pub fn publish_headers(&mut self, subject: &str, reply: &str, headers: &str) {
        let (subject, reply) = (subject.as_bytes(), Some(reply.as_bytes()));
        encode::publish_head_unchecked(&mut self.out, subject, reply, headers.as_bytes(), 0);
        self.out.extend_from_slice(encode::CRLF);
    }

    /// Sends the output, and reads until the server has confirmed it.
    pub fn flush(&mut self) -> Result<(), Box<dyn Error>> {
        self.exchange()?.map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    /// Like `flush`, but a refusal is returned and is no error.
    pub fn exchange(&mut self) -> Result<Option<String>, Box<dyn Error>> {
        let mut refusal = None;
        self.dialect.barrier(&mut self.out);
        let (mut buffer, mut plain, mut is_confirmed) = ([0; 4096], Vec::new(), false);
        while !is_confirmed {
            let mut packed = Vec::new();
            match &mut self.wire {
                Some(wire) => wire.pack(&mut self.out, &mut packed),
                None => packed.append(&mut self.out),
            }
            self.stream.write_all(&packed)?;
            let length = match self.stream.read(&mut buffer) {
                // Closing an io_uring instance interrupts the thread that used it.
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Err(format!("the server does not answer within {:?}", self.patience).into());
                }
                result => result?,
            };
            if !self.has_answer && self.wire.is_none() && self.dialect == Dialect::Nats {
                self.has_answer = length > 0;
                nats::check_tls(&buffer[..length], false)?;
            }
            self.has_answer |= length > 0;
            self.unparsed.extend_from_slice(match &mut self.wire {
                _ if length == 0 => return Err("the server closed the connection".into()),
                Some(wire) => wire.unpack(&mut buffer[..length], &mut plain).map(|()| &plain)?,
                None => &buffer[..length],
            });
            while let Some((incoming, length)) = self.dialect.parse(&self.unparsed)? {
                let mut hear = |number, payload: &[u8]| self.heard.extend([(number, payload.to_vec())]);
                match incoming {
                    Incoming::Message(message) | Incoming::Unacknowledged(_, message) => {
                        hear(message.subscription, message.payload);
                    }
                    Incoming::Batch(round, messages) => messages.payloads().for_each(|one| hear(round, one)),
                    Incoming::InForce => is_confirmed = true,
                    Incoming::Ping => self.dialect.pong(&mut self.out),
                    Incoming::Refused(text) => refusal = Some(printable(text)),
                    Incoming::Closing(text) => return Err(format!("{REFUSED}{}", printable(text)).into()),
                    Incoming::Other if self.dialect == Dialect::Nats => {
                        self.client_id = self.client_id.or_else(|| client_id_in(&self.unparsed));
                    }
                    Incoming::Other => {}
                }
                self.unparsed.drain(..length);
            }
        }
        Ok(refusal)
    }
}

/// From the `INFO` with which `input` begins.
fn client_id_in(input: &[u8]) -> Option<u64> {
    let Ok(Some((ServerOp::Info(info), _))) = nats::operation(input) else { return None };
    serde_json::from_slice::<serde_json::Value>(info).ok()?["client_id"].as_u64()
}

fn open(address: &Address, patience: Duration) -> io::Result<Socket> {
    let stream = match address {
        Address::Inet(address) => {
            let stream = TcpStream::connect_timeout(address, patience)?;
            stream.set_nodelay(true)?;
            Socket::from(stream)
        }
        Address::Unix(path) => UnixStream::connect(path)?.into(),
    };
    stream.set_read_timeout(Some(patience))?;
    Ok(stream)
}
