//! What grows with the number of shards: all-to-all traffic, in which a batch carries only a few messages,
//! and changes of subscriptions.

use crate::case::{Case, Make};
use crate::cases::publishes;
use crate::core::Core;
use ringbolt_shard::auth::Access;
use ringbolt_shard::internal::router::SharedIndex;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{ConnectionId, Event, MeshBatch, ShardId};

/// The number of publishers, of subscribers, and of messages in a write: one for each subscriber.
const CLIENTS: usize = 32;

pub const CASES: &[(&str, Make)] = &[
    ("all to all, 32 per write: one shard", || all_to_all(1)),
    ("all to all, 32 per write: 16 shards", || all_to_all(16)),
    ("short subscription: one shard", || short_subscriptions(1)),
    ("short subscription: 16 shards", || short_subscriptions(16)),
];

/// The subscriptions between two ticks, at 500 per second.
const SUBSCRIPTIONS: u64 = 50;

/// The shards of a server, and the batches that wait for each with their senders.
struct Server {
    cores: Vec<Core>,
    inbound: Vec<Vec<(ShardId, MeshBatch)>>,
}

impl Server {
    fn new(shards: usize) -> Server {
        let index = SharedIndex::new(1);
        let core = |id| {
            let mut core = Core::of(id, shards, &Access::default());
            core.shard.share_interest(&index);
            core
        };
        let inbound = (0..shards).map(|_| Vec::new()).collect();
        Server { cores: (0..shards as ShardId).map(core).collect(), inbound }
    }

    fn send_batches(&mut self, from: usize) {
        for (to, inbound) in (0..).zip(&mut self.inbound) {
            self.cores[from].take_batches(to, |batch| inbound.push((from as ShardId, batch)));
        }
    }

    /// Each shard handles all its batches, and then sends once to each subscriber.
    fn deliver(&mut self) {
        for (core, inbound) in self.cores.iter_mut().zip(&mut self.inbound) {
            for (from, batch) in inbound.drain(..) {
                core.handle(Event::Mesh(from, &batch));
                core.shard.recycle_batch(from, batch);
            }
            core.send(|_, _| {});
        }
    }

    /// Appends the control records of one shard to its mailboxes, as the event loop does.
    fn post_mail(&mut self, from: usize) {
        let shard = &mut self.cores[from].shard;
        for (to, inbound) in (0..).zip(&mut self.inbound).filter(|&(to, _)| usize::from(to) != from) {
            while let Some(batch) = shard.take_control(to) {
                if inbound.last().is_none_or(|&(sender, _)| usize::from(sender) != from) {
                    inbound.push((from as ShardId, MeshBatch::default()));
                }
                inbound.last_mut().expect("pushed above").1.append_control(&batch);
                shard.recycle_batch(to, batch);
            }
            shard.settle_link(to);
        }
    }

    fn delivered(&self) -> u64 {
        self.cores.iter().map(|core| core.shard.counters().get(Counter::MessagesOut)).sum()
    }
}

fn all_to_all(shards: usize) -> Case {
    let mut server = Server::new(shards);
    let mut publishers: Vec<(usize, ConnectionId)> = Vec::new();
    for number in 0..CLIENTS {
        let (core, slot) = (&mut server.cores[number % shards], 2 * (number / shards) as u32);
        publishers.push((number % shards, core.connect_nats(slot, "")));
        core.connect_nats(slot + 1, &format!("SUB orders.{number} 1\r\n"));
    }
    // The interest goes out, and its confirmations come back.
    for _ in 0..2 {
        (0..shards).for_each(|from| server.send_batches(from));
        server.deliver();
    }
    let input = publishes(CLIENTS as u64, |n| format!("orders.{n}"), 128);
    // The case's own core only counts the deliveries of all shards.
    let round = move |counting: &mut Core| {
        for &(shard, publisher) in &publishers {
            server.cores[shard].handle(Event::Bytes(publisher, &input));
            server.send_batches(shard);
        }
        server.deliver();
        counting.shard.counters_mut().set(Counter::MessagesOut, server.delivered());
    };
    let messages = (CLIENTS * CLIENTS) as u64;
    Case { core: Core::new(), round: Box::new(round), messages, counter: Counter::MessagesOut }
}

/// A client subscribes, gets one message and unsubscribes. The other shards sleep until their tick.
fn short_subscriptions(shards: usize) -> Case {
    let mut server = Server::new(shards);
    let client = server.cores[0].connect_nats(0, "");
    let writes = |number| {
        let inbox = format!("_INBOX.h2Kq7vXw9RtB4mZc1LpN8s.{number}");
        [format!("SUB {inbox} 1\r\nPUB {inbox} 2\r\nok\r\n"), "UNSUB 1\r\n".to_owned()]
    };
    let writes: Vec<String> = (0..SUBSCRIPTIONS).flat_map(writes).collect();
    let round = move |counting: &mut Core| {
        for write in &writes {
            server.cores[0].say(client, write.as_bytes());
            server.post_mail(0);
        }
        server.deliver();
        (1..shards).for_each(|from| server.post_mail(from));
        server.deliver();
        counting.shard.counters_mut().set(Counter::MessagesOut, server.delivered());
    };
    Case { core: Core::new(), round: Box::new(round), messages: SUBSCRIPTIONS, counter: Counter::MessagesOut }
}
