//! The shards of one server and their disk, run until they are idle. Time stands still, so two runs can be
//! compared byte by byte.

use ringbolt_server::sim::small_limits;
use ringbolt_shard::auth::Access;
use ringbolt_shard::internal::mesh::{Read, Record};
use ringbolt_shard::internal::router::SharedIndex;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::limits::rates::Rates;
use ringbolt_shard::{
    ConnectionId, Dialect, Effects, Event, Nanos, Opening, ServerIdentity, Shard, ShardId, StreamsEvent,
};
use ringbolt_streams::sim::{self, Dice, Disk};
use ringbolt_streams::{Done, Files, Operation, Settings, Sizes};
use std::collections::VecDeque;

const NOW: Nanos = Nanos(1);
const CONNECT: &str =
    "CONNECT {\"verbose\":false,\"pedantic\":false,\"headers\":true,\"no_responders\":true}\r\n";

pub struct Server {
    shards: Vec<Shard>,
    limits: Limits,
    /// Each client's shard and its unread output. A client's number is also its slot.
    clients: Vec<(usize, Vec<u8>)>,
    disk: Disk,
    operations: VecDeque<(usize, Operation)>,
    /// The disk stalls after so many more operations.
    pub operations_left: usize,
    /// The runs and the blocks that have crossed the mesh.
    pub runs: usize,
    pub blocks: usize,
}

fn connection(client: usize) -> ConnectionId {
    ConnectionId { slot: client as u32, generation: 1 }
}

impl Server {
    /// `steps` is the budget of a turn and of a client.
    pub fn new(shards: usize, access: &Access, (turn_steps, client_steps): (u32, u32)) -> Server {
        let limits = Limits {
            outbox_segment_bytes: 8192,
            outbox_bytes_max: 4 << 20,
            mesh_pending_bytes_max: 4 << 20,
            turn_steps,
            client_steps,
            ..small_limits(shards)
        };
        let identity = ServerIdentity {
            server_id: String::new(),
            server_name: String::new(),
            version: String::new(),
            reply_key: [0; 4],
            unix_epoch_nanos: 1_700_000_000_000_000_000,
            nats: Some(("127.0.0.1".to_owned(), 4222)),
            websocket: None,
        };
        let index = SharedIndex::new(1);
        let shard = |id| {
            let mut shard = Shard::new(id, &limits, access, identity.clone(), 1, 2);
            shard.share_interest(&index);
            shard
        };
        Server {
            shards: (0..shards as ShardId).map(shard).collect(),
            limits,
            clients: Vec::new(),
            disk: Disk::default(),
            operations: VecDeque::new(),
            operations_left: usize::MAX,
            runs: 0,
            blocks: 0,
        }
    }

    pub fn with_streams(mut self, disk: Disk) -> Server {
        let sizes = Sizes { wal_bytes: 16 << 10, ..Sizes::default() };
        let settings = Settings { memory_bytes_max: 256 << 20, sizes, ..Settings::default() };
        self.disk = disk;
        let engines = sim::start(&mut self.disk, &settings, self.shards.len() as u16, 1).unwrap();
        self.shards.iter_mut().zip(engines).for_each(|(shard, engine)| shard.start_streams(engine));
        self.settle();
        self
    }

    pub fn reload(&mut self, access: &Access, rates: Rates) {
        let limits = Limits { rates, ..self.limits.clone() };
        (0..self.shards.len()).for_each(|shard| self.handle(shard, Event::Settings(access, &limits)));
        self.settle();
    }

    /// Cuts the power while the operations that wait are being written.
    pub fn crash(mut self, dice: &mut Dice) -> Disk {
        for (_, Operation { file, action, .. }) in self.operations {
            self.disk.cut_off(file, action);
        }
        self.disk.lose_power(dice);
        self.disk
    }

    /// Connects a client, and discards the server's greeting.
    pub fn open(&mut self, shard: usize, dialect: Dialect, says: &[u8]) -> usize {
        let client = self.clients.len();
        self.clients.push((shard, Vec::new()));
        self.handle(shard, Event::Opened(connection(client), Opening { dialect, ..Opening::NATIVE }));
        self.say(client, says);
        self.read(client);
        client
    }

    pub fn open_nats(&mut self, shard: usize, says: &str) -> usize {
        self.open(shard, Dialect::Nats, [CONNECT, says].concat().as_bytes())
    }

    pub fn say(&mut self, client: usize, bytes: &[u8]) {
        self.handle(self.clients[client].0, Event::Bytes(connection(client), bytes));
        self.settle();
    }

    pub fn read(&mut self, client: usize) -> Vec<u8> {
        std::mem::take(&mut self.clients[client].1)
    }

    fn settle(&mut self) {
        for _ in 0..1_000_000 {
            let mut worked = false;
            for shard in 0..self.shards.len() {
                worked |= self.take_turn(shard);
            }
            if self.operations_left > 0
                && let Some((shard, Operation { tag, file, action })) = self.operations.pop_front()
            {
                self.operations_left -= 1;
                let result = self.disk.run(file, action);
                self.handle(shard, Event::Streams(StreamsEvent::Disk(&mut Done { tag, result })));
            } else if !worked {
                return self.shards.iter_mut().for_each(|shard| shard.check());
            }
        }
        panic!("the server never becomes idle");
    }

    fn take_turn(&mut self, own: usize) -> bool {
        let mut worked = self.shards[own].is_behind();
        if worked {
            self.handle(own, Event::Continue);
        }
        if self.shards[own].streams_due().is_some_and(|due| due <= NOW) {
            worked = true;
            self.handle(own, Event::Streams(StreamsEvent::Turn));
        }
        for other in (0..self.shards.len()).filter(|&other| other != own) {
            let Some(batch) = self.shards[own].take_batch(other as ShardId) else { continue };
            worked = true;
            for record in batch.records() {
                self.runs += usize::from(matches!(record, Read::Run(..)));
                self.blocks += usize::from(matches!(record, Read::Control(Record::Block { .. })));
            }
            self.handle(other, Event::Mesh(own as ShardId, &batch));
            self.handle(own, Event::MeshRoom(other as ShardId));
        }
        worked
    }

    fn handle(&mut self, own: usize, event: Event<'_>) {
        let (shard, mut effects, mut segments) = (&mut self.shards[own], Effects::default(), Vec::new());
        shard.handle(NOW, event, &mut effects);
        self.operations.extend(effects.disk.drain(..).map(|operation| (own, operation)));
        let mut ready = std::mem::take(&mut effects.send);
        while let Some(id) = ready.pop() {
            shard.take_segments(NOW, id, &mut segments);
            for segment in segments.drain(..) {
                self.clients[id.slot as usize].1.extend_from_slice(segment.bytes());
                shard.recycle(segment);
            }
            effects.clear();
            shard.handle(NOW, Event::Sent(id), &mut effects);
            ready.append(&mut effects.send);
        }
    }
}
