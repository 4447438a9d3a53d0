//! The requests and answers that links carry. postcard encodes by position, so their fields keep their order.

use crate::base::ids::{AccountId, ShardId};
use crate::bus::Bus;
use crate::bus::mqtt::store_peers::StoreName;
use crate::bus::mqtt::store_requests::{StoreAnswer, StoreRequest};
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use serde::{Deserialize, Serialize};
use std::rc::Rc;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Frame<R = StoreRequest> {
    pub ticket: Ticket,
    pub body: Body<R>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Body<R> {
    /// A hub ignores the name.
    Request(StoreName, R),
    Answer(StoreAnswer),
}

/// Identifies a request, and the shard that waits for its answer.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Ticket {
    pub number: u64,
    pub shard: ShardId,
    pub server_id: String,
    pub cluster: String,
}

impl Ticket {
    pub fn new(number: u64, bus: &Bus) -> Ticket {
        let cluster = bus.sinks.links.view.name.text.clone();
        Ticket { number, shard: bus.sinks.own, server_id: bus.identity.server_id.clone(), cluster }
    }

    pub fn is_own(&self, bus: &Bus) -> bool {
        self.server_id == bus.identity.server_id && usize::from(self.shard) < bus.limits().shards
    }

    /// The gateway or the route that leads to the requester.
    pub fn way_back(&self, account: AccountId, bus: &Bus, turn: &mut Turn<'_>) -> Option<Rc<Link>> {
        let links = &bus.sinks.links;
        if let Some(gateway) = links.outbound_to(&self.cluster) {
            return Some(Rc::clone(gateway));
        }
        turn.charge(links.directory.len() / 4);
        let leads_there = |link: &&Rc<Link>| {
            link.is_route()
                && link.is_up.get()
                && link.server_id == self.server_id
                && links.places_of(account).any(|place| place == link.place)
        };
        links.directory.values().find(leads_there).cloned()
    }

    pub fn encode(self, body: Body<&StoreRequest>) -> Vec<u8> {
        postcard::to_io(&Frame { ticket: self, body }, Vec::new()).expect("a vector takes everything")
    }
}
