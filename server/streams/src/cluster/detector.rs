//! Failure detection with the SWIM protocol of the `foca` crate. Its indirect probes distinguish a dead node
//! from a broken link.

use super::wire::Message;
use crate::base::members::METADATA;
use crate::base::node::NodeId;
use crate::context::turn::Turn;
use foca::{Foca, NoCustomBroadcast, Notification, PostcardCodec, Timer};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

/// Above the generations of version 0.2.0, which start at the Unix time in nanoseconds.
const FIRST_GENERATION: u64 = 1 << 62;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Identity {
    node: NodeId,
    /// Increases with each start, and when the node learns that it was declared down.
    generation: u64,
}

impl foca::Identity for Identity {
    type Addr = NodeId;

    fn renew(&self) -> Option<Identity> {
        Some(Identity { generation: self.generation + 1, ..*self })
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, other: &Identity) -> bool {
        self.generation > other.generation
    }
}

/// Pending timers with their monotonic deadlines, the earliest first.
type Timers = BinaryHeap<Reverse<(u64, Timer<Identity>)>>;

/// Sends packets and sets timers for `foca`.
struct Runtime<'a, 't> {
    timers: &'a mut Timers,
    turn: &'a mut Turn<'t>,
}

impl foca::Runtime<Identity> for Runtime<'_, '_> {
    fn notify(&mut self, _: Notification<'_, Identity>) {}

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        Message::Gossip(data.into()).send(to.node, METADATA, self.turn);
    }

    fn submit_after(&mut self, timer: Timer<Identity>, after: Duration) {
        self.timers.push(Reverse((self.turn.clock.now + after.as_nanos() as u64, timer)));
    }
}

/// The failure detector. Its methods ignore `foca`'s errors, which only report stale timers and stale or
/// malformed packets.
pub struct Detector {
    foca: Foca<Identity, PostcardCodec, Xoshiro256PlusPlus, NoCustomBroadcast>,
    timers: Timers,
}

impl std::fmt::Debug for Detector {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_list().entries(self.foca.iter_members()).finish()
    }
}

impl Detector {
    /// `starts` counts how often this node's store was opened. Unlike the clock, it never goes back.
    pub fn new(starts: u64, turn: &mut Turn<'_>) -> Detector {
        let generation = FIRST_GENERATION + (starts << 32);
        let identity = Identity { node: turn.common.network.node, generation };
        let config = foca::Config {
            probe_period: Duration::from_secs(1),
            remove_down_after: Some(Duration::from_secs(30)),
            notify_down_members: true,
            ..foca::Config::simple()
        };
        let random = Xoshiro256PlusPlus::seed_from_u64(turn.random());
        Detector { foca: Foca::new(identity, config, random, PostcardCodec), timers: Timers::new() }
    }

    pub fn is_alive(&self, node: NodeId) -> bool {
        self.foca.iter_members().any(|member| member.id().node == node)
    }

    pub fn announce(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        _ = self.foca.announce(Identity { node, generation: 0 }, Runtime { timers: &mut self.timers, turn });
    }

    pub fn receive(&mut self, packet: &[u8], turn: &mut Turn<'_>) {
        _ = self.foca.handle_data(packet, Runtime { timers: &mut self.timers, turn });
    }

    pub fn run_timers(&mut self, turn: &mut Turn<'_>) {
        while self.timers.peek().is_some_and(|Reverse((due, _))| *due <= turn.clock.now)
            && let Some(Reverse((_, timer))) = self.timers.pop()
        {
            _ = self.foca.handle_timer(timer, Runtime { timers: &mut self.timers, turn });
        }
    }
}
