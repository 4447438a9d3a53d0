//! The baseline relay over shared memory. Like the server, it copies input out of the client's region.

use crate::dialect::raw::{HELLO_BYTES, Hello, IN_FORCE};
use crate::interrupts;
use ringbolt_shm::{Interest, Stream};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

/// The server's defaults.
const RING_BYTES: u32 = 256 << 10;
const READ_BYTES: usize = 32 << 10;
/// How often the listener and signals are checked.
const ACCEPT_INTERVAL: Duration = Duration::from_millis(10);
const TURNS_PER_CLOCK_READ: usize = 256;

struct Peer {
    stream: Stream,
    hello: Option<Hello>,
    /// Bytes that did not fit in its ring. Its senders are not read meanwhile.
    backlog: Vec<u8>,
    /// The indices of the peers that take what it gives.
    takers: Vec<usize>,
    is_closed: bool,
}

pub fn run(path: &Path, spin: bool, connections_max: usize) -> io::Result<()> {
    let listener =
        UnixListener::bind(path).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
    serve(&listener, spin, connections_max).and(std::fs::remove_file(path))
}

fn serve(listener: &UnixListener, spin: bool, connections_max: usize) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let (mut peers, mut buffer) = (Vec::<Peer>::new(), vec![0; READ_BYTES]);
    while !interrupts::caught() {
        if peers.iter().any(|peer| peer.is_closed) {
            peers.retain(|peer| !peer.is_closed);
            route(&mut peers);
        }
        while peers.len() < connections_max
            && let Ok((socket, _)) = listener.accept()
        {
            socket.set_read_timeout(Some(Duration::from_secs(5)))?;
            if let Ok(stream) = ringbolt_shm::accept(socket, RING_BYTES) {
                peers.push(Peer {
                    stream,
                    hello: None,
                    backlog: Vec::new(),
                    takers: Vec::new(),
                    is_closed: false,
                });
            }
        }
        let started = Instant::now();
        while started.elapsed() < ACCEPT_INTERVAL {
            for _ in 0..TURNS_PER_CLOCK_READ {
                let bytes: usize = (0..peers.len()).map(|index| relay(&mut peers, index, &mut buffer)).sum();
                if bytes == 0 && !spin {
                    let interest =
                        |peer: &Peer| if peer.backlog.is_empty() { Interest::Read } else { Interest::Both };
                    let waits = peers.iter_mut().map(|peer| (interest(peer), peer));
                    Stream::wait_any(
                        waits.map(|(interest, peer)| (&mut peer.stream, interest)),
                        Some(ACCEPT_INTERVAL),
                    )?;
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Serves one peer, and returns the bytes read from it.
fn relay(peers: &mut [Peer], index: usize, buffer: &mut [u8]) -> usize {
    let peer = &mut peers[index];
    if !peer.backlog.is_empty() {
        let written = peer.stream.write(&peer.backlog).unwrap_or(0);
        peer.backlog.drain(..written);
    }
    if peers[index].takers.iter().any(|&taker| !peers[taker].backlog.is_empty()) {
        return 0;
    }
    let peer = &mut peers[index];
    let limit = if peer.hello.is_some() { buffer.len() } else { HELLO_BYTES };
    let bytes = match peer.stream.read(&mut buffer[..limit]) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => return 0,
        result => &buffer[..result.unwrap_or(0)],
    };
    peer.is_closed |= bytes.is_empty();
    if peer.hello.is_none() {
        peer.hello = Hello::read(bytes);
        peer.is_closed |= peer.hello.is_none();
        peer.backlog = IN_FORCE.to_vec();
        route(peers);
        return bytes.len();
    }
    for position in 0..peer.takers.len() {
        let taker = &mut peers[peers[index].takers[position]];
        let written = taker.stream.write(bytes).unwrap_or(0);
        taker.backlog.extend_from_slice(&bytes[written..]);
    }
    bytes.len()
}

fn route(peers: &mut [Peer]) {
    let takes: Vec<u32> = peers.iter().map(|peer| peer.hello.map_or(0, |hello| hello.takes)).collect();
    for peer in peers {
        let gives = peer.hello.map_or(0, |hello| hello.gives);
        peer.takers = (0..takes.len()).filter(|&index| gives != 0 && takes[index] == gives).collect();
    }
}
