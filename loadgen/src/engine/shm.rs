//! A driver's connections over shared memory. They are all polled in every turn.

use super::connection::Stage;
use super::state::State;
use ringbolt_ring::Address;
use ringbolt_shm::{Connection, Options, Stream};
use std::io::{self, ErrorKind, Read, Write};

/// Small enough to be parsed from the first-level cache.
const READ_BYTES: usize = 16 << 10;
/// Reads per connection and turn: a ring of the default size.
const READS_MAX: usize = 16;

pub struct ShmConnections {
    /// In the order of the state's connections.
    links: Vec<Link>,
    buffer: Vec<u8>,
    /// When the last bytes were read, or 0 before the run.
    pub received_at: u64,
}

struct Link {
    stream: Stream,
    output: Vec<u8>,
    written: usize,
}

impl ShmConnections {
    pub fn new() -> ShmConnections {
        ShmConnections { links: Vec::new(), buffer: vec![0; READ_BYTES], received_at: 0 }
    }

    /// Opens and greets the next connection.
    pub fn open(&mut self, address: &Address, state: &mut State) -> io::Result<()> {
        let Address::Unix(path) = address else {
            return Err(io::Error::other("--shm requires --address unix:PATH"));
        };
        let Connection::Shared(stream) = ringbolt_shm::connect(path, &Options::default())? else {
            return Err(io::Error::other("the server declined shared memory: check its shm_bytes_max"));
        };
        state.greet(self.links.len() as u32);
        self.links.push(Link { stream, output: Vec::new(), written: 0 });
        self.flush(state);
        Ok(())
    }

    /// Returns whether anything arrived. The clock is read after the copy, so that no latency is understated.
    #[inline]
    pub fn receive(&mut self, state: &mut State, clock: impl Fn() -> u64) -> bool {
        let mut worked = false;
        for (index, link) in self.links.iter_mut().enumerate() {
            let connection = &state.connections[index];
            if connection.stage == Stage::Gone
                || (connection.stage == Stage::Ready && connection.role.is_stalled())
            {
                continue;
            }
            for _ in 0..READS_MAX {
                match link.stream.read(&mut self.buffer) {
                    Ok(0) => lose(state, index, "closed by the server"),
                    Ok(bytes) => {
                        (worked, self.received_at) = (true, clock());
                        state.receive(index as u32, &mut self.buffer[..bytes], self.received_at);
                        if bytes == READ_BYTES {
                            continue;
                        }
                    }
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(error) => lose(state, index, &error.to_string()),
                }
                break;
            }
        }
        worked
    }

    /// Writes what fits. A connection stays dirty until all its output is written.
    #[inline]
    pub fn flush(&mut self, state: &mut State) {
        state.dirty.retain(|&index| {
            let (link, connection) =
                (&mut self.links[index as usize], &mut state.connections[index as usize]);
            if link.written == link.output.len() {
                link.output.clear();
                link.written = 0;
                let gathered = connection.outbound.len();
                match &mut connection.wire {
                    Some(wire) => wire.pack(&mut connection.outbound, &mut link.output),
                    None => std::mem::swap(&mut connection.outbound, &mut link.output),
                }
                state.backlog_bytes -= gathered - connection.outbound.len();
            }
            // The next read reports a close.
            link.written += link.stream.write(&link.output[link.written..]).unwrap_or(0);
            let has_more = link.written < link.output.len() || !connection.outbound.is_empty();
            connection.dirty = has_more && connection.stage != Stage::Gone;
            connection.dirty
        });
    }
}

#[cold]
fn lose(state: &mut State, index: usize, reason: &str) {
    let connection = &mut state.connections[index];
    state.backlog_bytes -= std::mem::take(&mut connection.outbound).len();
    if std::mem::replace(&mut connection.stage, Stage::Gone) == Stage::Ready {
        state.recorder.disconnects += 1;
        state.remember(reason);
    } else {
        state.fail(format!("a connection ended before the run: {reason}"));
    }
}
