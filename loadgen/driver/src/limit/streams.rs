//! The floor of a durable publish: a NATS server that only logs each message, syncs and acknowledges.
//!
//! It serves one `streams stream-publish` at a time. It keeps no index and no second copy, so no server can
//! use less CPU per message. It does not read while it syncs, so its rate is no bound.

use crate::interrupts::{self, LOOK_FOR_SIGNALS};
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::decimal;
use ringbolt_protocol::nats::{Command, ParseLimits, Parsed, encode, parse};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use twox_hash::XxHash3_64;

const BLOCK_BYTES: usize = 4096;
const LOG_BYTES: usize = 32 << 20;
const INPUT_BYTES: usize = 4 << 20;
const CHECKSUM_BYTES: usize = 8;
const LIMITS: ParseLimits = ParseLimits { line_bytes_max: 4096, payload_bytes_max: 2 << 20, headers: true };
const INFO: &[u8] = b"INFO {\"proto\":1,\"headers\":true,\"max_payload\":2097152}\r\n";

/// `report` gets the error that has ended a client.
pub fn run(listen: SocketAddr, directory: &Path, report: fn(io::Error)) -> io::Result<()> {
    let mut log = Log::create(directory).map_err(|error| {
        io::Error::other(format!("cannot write in {}: {}", directory.display(), error.kind()))
    })?;
    let listener = TcpListener::bind(listen)?;
    listener.set_nonblocking(true)?;
    while interrupts::check().is_ok() {
        match listener.accept() {
            Ok((socket, _)) => serve(socket, &mut log).unwrap_or_else(report),
            Err(error) if is_pause(&error) => std::thread::sleep(LOOK_FOR_SIGNALS),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn is_pause(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

/// A preallocated file that is overwritten in a circle.
struct Log {
    file: File,
    offset: usize,
    /// A flush, from the first aligned address on.
    buffer: Vec<u8>,
}

impl Log {
    fn create(directory: &Path) -> io::Result<Log> {
        let mut named = tempfile::NamedTempFile::new_in(directory)?;
        named.write_all(&vec![0; LOG_BYTES])?;
        named.as_file().sync_all()?;
        let open = |flags| OpenOptions::new().write(true).custom_flags(flags).open(named.path());
        let file = open(libc::O_DSYNC | libc::O_DIRECT).or_else(|_| open(libc::O_DSYNC))?;
        Ok(Log { file, offset: 0, buffer: vec![0; INPUT_BYTES + 2 * BLOCK_BYTES] })
    }

    fn append(&mut self, records: &[u8]) -> io::Result<()> {
        let start = self.buffer.as_ptr().align_offset(BLOCK_BYTES);
        let flush =
            &mut self.buffer[start..][..(CHECKSUM_BYTES + records.len()).next_multiple_of(BLOCK_BYTES)];
        flush[..CHECKSUM_BYTES].copy_from_slice(&XxHash3_64::oneshot(records).to_le_bytes());
        flush[CHECKSUM_BYTES..][..records.len()].copy_from_slice(records);
        if self.offset + flush.len() > LOG_BYTES {
            self.offset = 0;
        }
        self.file.write_all_at(flush, self.offset as u64)?;
        self.offset += flush.len();
        Ok(())
    }
}

#[derive(Default)]
struct Session {
    /// The id of the subscription to each reply prefix.
    subscriptions: Vec<(Vec<u8>, Vec<u8>)>,
    last_sequences: BTreeMap<Vec<u8>, u64>,
    body: Vec<u8>,
    stream: Vec<u8>,
    output: Vec<u8>,
}

fn serve(mut socket: TcpStream, log: &mut Log) -> io::Result<()> {
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(LOOK_FOR_SIGNALS))?;
    socket.write_all(INFO)?;
    let (mut session, mut input, mut filled) = (Session::default(), vec![0; INPUT_BYTES], 0);
    while interrupts::check().is_ok() {
        match socket.read(&mut input[filled..]) {
            Ok(0) => break,
            Ok(bytes) => filled += bytes,
            Err(error) if is_pause(&error) => continue,
            Err(error) => return Err(error),
        }
        let mut done = 0;
        while let Parsed::Command { command, consumed } =
            parse(&input[done..filled], &LIMITS).map_err(|error| io::Error::other(error.to_string()))?
        {
            session.handle(command).ok_or_else(|| io::Error::other("only stream-publish is supported"))?;
            done += consumed;
        }
        log.append(&input[..done])?;
        socket.write_all(&session.output)?;
        session.output.clear();
        input.copy_within(done..filled, 0);
        filled -= done;
    }
    Ok(())
}

impl Session {
    /// Returns `None` for a request that it cannot answer.
    fn handle(&mut self, command: Command<'_>) -> Option<()> {
        match command {
            Command::Publish(Publish { subject: SubjectRef::Literal(subject), reply, .. }) => {
                self.body.clear();
                match subject.strip_prefix(b"$JS.API.") {
                    Some(request) => self.answer_api(request)?,
                    None => self.acknowledge(subject)?,
                }
                self.send_body(reply?)?;
            }
            Command::Subscribe { pattern, sid, .. } => {
                self.subscriptions
                    .push((pattern.strip_suffix(b"*").unwrap_or(pattern).to_vec(), sid.to_vec()));
            }
            Command::Ping => self.output.extend_from_slice(b"PONG\r\n"),
            _ => {}
        }
        Some(())
    }

    fn answer_api(&mut self, request: &[u8]) -> Option<()> {
        let (verb, stream) = str::from_utf8(request).ok()?.strip_prefix("STREAM.")?.split_once('.')?;
        let last = match verb {
            "CREATE" if !stream.starts_with("KV_") => *self.last_sequences.entry(stream.into()).or_default(),
            "INFO" => *self.last_sequences.get(stream.as_bytes())?,
            "DELETE" => self.last_sequences.remove(stream.as_bytes()).unwrap_or(0),
            _ => return None,
        };
        write!(self.body, r#"{{"state":{{"messages":{last},"last_seq":{last}}}}}"#).ok()
    }

    /// The generator names a stream after its subjects, without their last token and with dashes for dots.
    fn acknowledge(&mut self, subject: &[u8]) -> Option<()> {
        let prefix = &subject[..memchr::memrchr(b'.', subject)?];
        self.stream.clear();
        self.stream.extend(prefix.iter().map(|&byte| if byte == b'.' { b'-' } else { byte }));
        let stream = &self.stream[..];
        let sequence = self.last_sequences.get_mut(stream)?;
        *sequence += 1;
        for part in [b"{\"stream\":\"", stream, b"\",\"seq\":"] {
            self.body.extend_from_slice(part);
        }
        decimal::put(&mut self.body, *sequence);
        self.body.push(b'}');
        Some(())
    }

    fn send_body(&mut self, reply: &[u8]) -> Option<()> {
        let (_, sid) = self.subscriptions.iter().find(|(prefix, _)| reply.starts_with(prefix))?;
        for part in [b"MSG ", reply, b" ", sid, b" "] {
            self.output.extend_from_slice(part);
        }
        decimal::put(&mut self.output, self.body.len() as u64);
        for part in [encode::CRLF, &self.body, encode::CRLF] {
            self.output.extend_from_slice(part);
        }
        Some(())
    }
}
