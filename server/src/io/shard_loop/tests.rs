//! One loop serves an accepted socket, a dialled socket and an in-memory pipe through [`Transport`].

use super::{LoopSetup, ShardLoop};
use crate::config::{Config, Sources, WaitMode};
use crate::io::channels::{control, mesh};
use crate::io::linux::{Linux, LinuxRing};
use crate::io::os::pinning::Pin;
use crate::io::platform::{Platform, Ring, Transport};
use crate::io::transport::connection::{ConnectionKind, ListenerSpec};
use crate::io::transport::shm;
use crate::io::workers::sizes::Cpus;
use crate::io::workers::verification_pool;
use ringbolt_ring::{
    BufferRingConfig, Chunk, Completion, Doorbell, FileOutcome, ReceiveOutcome, RingConfig, Slot, Wait,
};
use ringbolt_shard::auth::Protocol;
use ringbolt_shard::{Nanos, ServerIdentity, Shard};
use ringbolt_streams::{Done, Operation};
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

const DIALLED: Slot = Slot(7);
/// The first slot outside the ring's table.
const PIPE: Slot = Slot(8);
const NATS: ConnectionKind =
    ConnectionKind { protocol: Protocol::Nats, transport: ringbolt_shard::Transport::Tcp };
const CONNECT: &str = "CONNECT {\"verbose\":false}\r\n";

enum Buffer {
    Socket(shm::Buffer),
    Pipe(Vec<u8>),
}

/// A byte stream without a descriptor. Each receive yields a few bytes, so operations arrive split.
#[derive(Default)]
struct Pipe {
    input: VecDeque<u8>,
    input_ended: bool,
    output: Vec<u8>,
    is_receiving: bool,
    completions: VecDeque<Completion<Buffer>>,
}

impl Pipe {
    fn end_receive(&mut self, outcome: ReceiveOutcome<Buffer>) {
        if std::mem::take(&mut self.is_receiving) {
            self.completions.push_back(Completion::Received { slot: PIPE, outcome });
        }
    }

    fn poll(&mut self) {
        if self.is_receiving && !self.input.is_empty() {
            let buffer = Buffer::Pipe(self.input.drain(..self.input.len().min(7)).collect());
            self.end_receive(ReceiveOutcome::Data { buffer, armed: false });
        } else if self.input_ended {
            self.end_receive(ReceiveOutcome::EndOfStream);
        }
    }
}

struct Mixed {
    sockets: LinuxRing,
    pipe: Pipe,
}

impl Transport for Mixed {
    type Buffer = Buffer;

    fn next(&mut self) -> Option<Completion<Buffer>> {
        self.pipe
            .completions
            .pop_front()
            .or_else(|| Some(shm::map_buffer(self.sockets.next()?, Buffer::Socket)))
    }

    fn bytes<'b>(&'b self, buffer: &'b Buffer) -> &'b [u8] {
        match buffer {
            Buffer::Socket(buffer) => self.sockets.bytes(buffer),
            Buffer::Pipe(bytes) => bytes,
        }
    }

    fn bytes_mut<'b>(&'b mut self, buffer: &'b mut Buffer) -> &'b mut [u8] {
        match buffer {
            Buffer::Socket(buffer) => self.sockets.bytes_mut(buffer),
            Buffer::Pipe(bytes) => bytes,
        }
    }

    fn recycle(&mut self, buffer: Buffer) {
        if let Buffer::Socket(buffer) = buffer {
            self.sockets.recycle(buffer);
        }
    }

    fn receive(&mut self, slot: Slot) -> io::Result<()> {
        match slot {
            PIPE => self.pipe.is_receiving = true,
            _ => self.sockets.receive(slot)?,
        }
        Ok(())
    }

    fn receive_quota(&mut self, slot: Slot, buffers: u16) -> io::Result<()> {
        if slot == PIPE { self.receive(slot) } else { self.sockets.receive_quota(slot, buffers) }
    }

    fn cancel_receive(&mut self, slot: Slot) -> io::Result<()> {
        match slot {
            PIPE => self.pipe.end_receive(ReceiveOutcome::Cancelled),
            _ => self.sockets.cancel_receive(slot)?,
        }
        Ok(())
    }

    fn send(&mut self, slot: Slot, chunks: Vec<Chunk>) -> io::Result<()> {
        if slot != PIPE {
            return self.sockets.send(slot, chunks);
        }
        self.pipe.output.extend(chunks.iter().flat_map(Chunk::bytes));
        let bytes = chunks.iter().map(|chunk| chunk.bytes().len()).sum();
        self.pipe.completions.push_back(Completion::Sent { slot, bytes, error: None, chunks });
        Ok(())
    }

    fn shut_down_writes(&mut self, slot: Slot) -> io::Result<()> {
        if slot == PIPE { Ok(()) } else { self.sockets.shut_down_writes(slot) }
    }

    fn shut_down(&mut self, slot: Slot) -> io::Result<()> {
        if slot == PIPE { Ok(()) } else { self.sockets.shut_down(slot) }
    }

    fn close(&mut self, slot: Slot) -> io::Result<()> {
        match slot {
            PIPE => self.pipe.completions.push_back(Completion::Closed { slot }),
            _ => self.sockets.close(slot)?,
        }
        Ok(())
    }
}

macro_rules! forward_to_sockets {
    ($(fn $name:ident($this:ty $(, $argument:ident: $kind:ty)*) $(-> $result:ty)?;)*) => {
        $(fn $name(self: $this $(, $argument: $kind)*) $(-> $result)? { self.sockets.$name($($argument),*) })*
    };
}

impl Ring for Mixed {
    type Socket = OwnedFd;

    fn turn(&mut self, _: Wait) -> io::Result<bool> {
        self.pipe.poll();
        Ok(self.sockets.turn(Wait::Poll)? || !self.pipe.completions.is_empty())
    }

    forward_to_sockets! {
        fn limit_buffers(&mut Self, max: u16);
        fn buffers_total(&Self) -> u16;
        fn buffers_free(&Self) -> u16;
        fn buffers_provided(&Self) -> u16;
        fn set_fill(&mut Self, bytes: u32);
        fn set_transfer_sizes(&mut Self, receive_bytes: u32, send_bytes: u32);
        fn accept(&mut Self, listener: u32) -> io::Result<()>;
        fn watch_backlog(&mut Self, listener: u32) -> io::Result<()>;
        fn next_backlog(&mut Self) -> Option<u32>;
        fn accept_socket(&mut Self, listener: u32) -> io::Result<Option<(OwnedFd, Option<usize>)>>;
        fn adopt_accepted(&mut Self, number: u32, socket: OwnedFd) -> io::Result<()>;
        fn close_listener(&mut Self, listener: u32) -> io::Result<()>;
        fn look_up_peer(&mut Self, slot: Slot) -> io::Result<()>;
        fn cancel_look_up(&mut Self, slot: Slot) -> io::Result<()>;
        fn begin_disk(&mut Self, operation: Operation) -> io::Result<()>;
        fn advance_disk(&mut Self, ticket: u32, outcome: FileOutcome) -> io::Result<Option<Done>>;
    }
}

/// Its clock stands still, so no timeout can close a connection.
struct TestPlatform;

impl Platform for TestPlatform {
    type Ring = Mixed;
    type Mesh = <Linux as Platform>::Mesh;
    type Offload = <Linux as Platform>::Offload;

    fn now(&self) -> Nanos {
        Nanos(1)
    }

    fn unix_epoch_nanos(&self) -> u64 {
        0
    }

    fn nonce(&mut self) -> u128 {
        0
    }
}

fn start(listener: TcpListener, dialled: TcpStream) -> io::Result<ShardLoop<TestPlatform>> {
    let mut sources = Sources::defaults();
    sources.add_toml("shards = 1", "test.toml".as_ref()).expect("valid syntax");
    let config = Config::from_sources(&sources).expect("valid settings");
    let limits = config.limits().expect("consistent settings");
    let buffers = BufferRingConfig {
        buffer_bytes: limits.receive_buffer_bytes,
        buffers: 16,
        favoured: None,
        huge_pages: false,
    };
    let mut ring = ringbolt_ring::Ring::new(RingConfig {
        entries: 32,
        completion_entries: 256,
        slots: PIPE.0,
        buffers,
    })?;
    ring.install(DIALLED, dialled.into())?;
    let mesh = mesh::connect(&limits, Doorbell::new)?.remove(0);
    let (server_id, server_name, version, reply_key, unix_epoch_nanos, nats, websocket) = Default::default();
    let identity =
        ServerIdentity { server_id, server_name, version, reply_key, unix_epoch_nanos, nats, websocket };
    ShardLoop::new(LoopSetup {
        platform: TestPlatform,
        shard: Shard::new(0, &limits, &config.access, identity, 1, 2),
        ring: Mixed {
            sockets: LinuxRing::new(ring, vec![listener.into()], None, None, Pin::new(0)),
            pipe: Pipe::default(),
        },
        offload: verification_pool::start(&mesh.wakers, Cpus { counted: 1, spare: 0 }, |_| Some(false))?
            .remove(0),
        mesh,
        control: control::connect(1, |_| {}).1.remove(0),
        listeners: vec![ListenerSpec { kind: NATS, wrap: None, proxied: false, is_local: true }],
        hand_overs: None,
        limiter: Default::default(),
        acceptors: Default::default(),
        handshakes: None,
        connections_max: 8,
        commands: Default::default(),
        shared: Default::default(),
        wait: WaitMode::Latency,
        turns: None,
        limits,
        verifications_waiting_max: 1,
        capture: None,
        traced_payload_bytes_max: 0,
    })
}

#[track_caller]
fn run_until(
    server: &mut ShardLoop<TestPlatform>,
    mut is_done: impl FnMut(&ShardLoop<TestPlatform>) -> bool,
) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !is_done(server) {
        assert!(Instant::now() < deadline, "timed out");
        server.step().expect("the loop runs");
    }
}

#[track_caller]
fn await_text(server: &mut ShardLoop<TestPlatform>, mut socket: &TcpStream, expected: &str) {
    let mut received = Vec::new();
    run_until(server, |_| {
        let error = socket.read_to_end(&mut received).expect_err("the socket stays open");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        received.ends_with(expected.as_bytes())
    });
}

#[test]
fn accepted_dialled_and_in_memory_connections_exchange_messages_and_close() -> io::Result<()> {
    let (listener, remote) = (TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?);
    let client = TcpStream::connect(listener.local_addr()?)?;
    let server = &mut start(listener, TcpStream::connect(remote.local_addr()?)?)?;
    server.attach(DIALLED, NATS, None, Some(remote.local_addr()?))?;
    server.attach(PIPE, NATS, None, None)?;
    let sockets = [client, remote.accept()?.0];
    for mut socket in &sockets {
        socket.set_nonblocking(true)?;
        write!(socket, "{CONNECT}SUB request 1\r\nPING\r\n")?;
        await_text(server, socket, "PONG\r\n");
    }

    server.ring.pipe.input.extend(format!("{CONNECT}SUB reply 9\r\nPUB request reply 2\r\nhi\r\n").bytes());
    for (number, mut socket) in sockets.iter().enumerate() {
        await_text(server, socket, "MSG request 1 reply 2\r\nhi\r\n");
        write!(socket, "PUB reply 1\r\n{number}\r\n")?;
        let reply = format!("MSG reply 9 1\r\n{number}\r\n");
        run_until(server, |server| server.ring.pipe.output.ends_with(reply.as_bytes()));
    }

    assert_eq!(server.connections(), 3);
    server.ring.pipe.input_ended = true;
    run_until(server, |server| server.connections() == 2);
    drop(sockets);
    run_until(server, |server| server.connections() == 0);
    Ok(())
}
