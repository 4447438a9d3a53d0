//! What stands for the client of `server/tests/hostile/nats.rs`.

use crate::server::Address;
use crate::states::CONNECT;
use ringbolt_shard::{ConnectionId, Event};

/// Ticks that a client waits to be read from again.
const PATIENCE: usize = 600;
const PATIENCE_OF_DEAF: usize = 20;

pub struct Nats {
    edge: Address,
    id: ConnectionId,
}

impl Nats {
    pub fn connect(address: &Address) -> Nats {
        let mut nats = Nats { edge: address.clone(), id: address.borrow_mut().open() };
        nats.say(CONNECT);
        nats
    }

    pub fn connect_deaf(address: &Address) -> Nats {
        let nats = Nats::connect(address);
        address.borrow_mut().socket(nats.id).is_deaf = true;
        nats
    }

    /// Returns whether the server took all.
    fn write(&mut self, words: &str, patience: usize) -> bool {
        let mut edge = self.edge.borrow_mut();
        for part in words.as_bytes().chunks(32 << 10) {
            let mut ticks = 0..patience;
            while edge.socket(self.id).is_paused || edge.socket(self.id).is_closed {
                if edge.socket(self.id).is_closed || ticks.next().is_none() {
                    return false;
                }
                edge.tick();
            }
            edge.turn(Event::Bytes(self.id, part));
        }
        true
    }

    pub fn say(&mut self, words: &str) {
        assert!(self.write(words, PATIENCE), "the server takes it");
    }

    pub fn say_all(&mut self, lines: impl Iterator<Item = String>) {
        lines.for_each(|line| self.say(&line));
    }

    pub fn say_deaf(&mut self, words: &str) -> bool {
        self.write(words, PATIENCE_OF_DEAF)
    }

    pub fn say_in_vain(&mut self, words: &str) {
        self.write(words, 0);
    }

    /// What is written is handled at once.
    pub fn sync(&mut self) {}

    pub fn try_sync(&mut self) {}
}
