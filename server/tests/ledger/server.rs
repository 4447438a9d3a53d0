//! What stands for the server in attacks of the hostile suite: one shard with the limits of the real one, and
//! the least of an edge.

use crate::states::{counted, new_shard};
use peak_alloc::PeakAlloc;
use ringbolt_server::config::{Config, Sources};
use ringbolt_shard::Segment;
use ringbolt_shard::{
    ConnectionId, Departure, Dialect, Effects, Event, Nanos, Opening, Receive, Shard, TICK_NANOS,
};
use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

pub type Address = Rc<RefCell<Edge>>;

pub struct Server {
    pub nats: Address,
}

impl Server {
    pub fn start(memory_bytes_max: u64) -> Server {
        let mut sources = Sources::defaults();
        let settings = format!("shards = \"1\"\nmemory_bytes_max = \"{memory_bytes_max}\"");
        sources.add_toml(&settings, Path::new("settings")).expect("known settings");
        let limits = Config::from_sources(&sources).expect("valid settings").limits().expect("they agree");
        let (mut shard, height) = (new_shard(0, &limits), Height::default());
        let counted_before = counted(&mut shard).iter().sum();
        let edge = Edge { shard, now: Nanos(1), sockets: Vec::new(), allocated: 0, counted_before, height };
        Server { nats: Rc::new(RefCell::new(edge)) }
    }
}

/// Bytes, at the moment between two events when most were allocated.
#[derive(Clone, Copy, Default)]
pub struct Height {
    pub allocated: usize,
    pub counted: usize,
}

#[derive(Default)]
pub struct Socket {
    /// A send to it never completes.
    pub is_deaf: bool,
    pub is_paused: bool,
    pub is_closed: bool,
    in_flight: Vec<Segment>,
}

pub struct Edge {
    shard: Shard,
    now: Nanos,
    sockets: Vec<Socket>,
    /// While events were handled, and so not by the attacker.
    allocated: usize,
    counted_before: usize,
    pub height: Height,
}

impl Edge {
    pub fn open(&mut self) -> ConnectionId {
        let slot = self.sockets.len() as u32;
        let id = ConnectionId { slot, generation: slot + 1 };
        self.sockets.push(Socket::default());
        self.turn(Event::Opened(id, Opening { dialect: Dialect::Nats, ..Opening::NATIVE }));
        id
    }

    pub fn socket(&mut self, id: ConnectionId) -> &mut Socket {
        &mut self.sockets[id.slot as usize]
    }

    pub fn tick(&mut self) {
        self.now.0 += TICK_NANOS;
        self.turn(Event::Tick);
    }

    /// Handles an event, and all that it puts off.
    pub fn turn(&mut self, event: Event<'_>) {
        let mut next = Some(event);
        while let Some(event) = next {
            self.now.0 += 1000;
            let before = PeakAlloc.current_usage();
            self.handle(event);
            self.allocated = self.allocated + PeakAlloc.current_usage() - before;
            if self.allocated > self.height.allocated {
                let counted = counted(&mut self.shard).iter().sum::<usize>() - self.counted_before;
                self.height = Height { allocated: self.allocated, counted };
            }
            next = self.shard.is_behind().then_some(Event::Continue);
        }
    }

    fn handle(&mut self, event: Event<'_>) {
        let mut effects = Effects::default();
        self.shard.handle(self.now, event, &mut effects);
        for (id, receive) in effects.receive {
            self.socket(id).is_paused = receive == Receive::Pause;
        }
        for (id, ..) in effects.close {
            if !std::mem::replace(&mut self.socket(id).is_closed, true) {
                self.complete_send(id);
                self.handle(Event::Closed(id, Departure::Ordinary));
            }
        }
        for id in effects.send {
            let socket = &mut self.sockets[id.slot as usize];
            if !socket.is_closed && socket.in_flight.is_empty() {
                self.shard.take_segments(self.now, id, &mut socket.in_flight);
                if !socket.is_deaf {
                    self.complete_send(id);
                }
            }
        }
    }

    fn complete_send(&mut self, id: ConnectionId) {
        let segments = std::mem::take(&mut self.socket(id).in_flight);
        if !segments.is_empty() {
            segments.into_iter().for_each(|segment| self.shard.recycle(segment));
            self.handle(Event::Sent(id));
        }
    }
}
