//! The shard as its streams may use it.

use super::parcel::Parcel;
use crate::bus::Bus;
use crate::clients::Clients;
use crate::identity::{AccountId, Nanos, ShardId};
use crate::mesh::batch::Record;
use crate::router::Route;
use crate::steps::{steps_of, steps_of_text};
use crate::turn::Turn;
use ringbolt_protocol::subject::Subject;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const SCRATCH_BYTES_MAX: usize = 256 << 10;

/// What outlasts an event.
#[derive(Debug, Default)]
pub struct Known {
    /// Streams know accounts by name: numbers do not outlast a restart.
    pub accounts: BTreeMap<String, AccountId>,
    /// The route that was last found, and in which account for which subject. Subjects of answers are used
    /// once, and would only push others out of the table.
    pub route: Route,
    pub routed: (Option<AccountId>, String),
    /// What other shards have said is congested, and what this one has told them is, with the group.
    pub congested: BTreeSet<(ShardId, AccountId, String)>,
    pub watched: BTreeMap<(ShardId, AccountId, String), String>,
    /// By kind of incident: when the log may have its next line.
    pub lines_due: [Nanos; 3],
    /// The message that is being delivered, if it is large: its receivers share it.
    pub shared: Option<bytes::Bytes>,
    /// To what the shard itself has asked, by ticket.
    pub answers: VecDeque<(u64, Vec<u8>)>,
    scratch: Vec<u8>,
}

pub struct Port<'a, 't> {
    pub known: &'a mut Known,
    pub clients: &'a Clients,
    pub bus: &'a mut Bus,
    pub turn: &'a mut Turn<'t>,
    /// Of the steps that the event has taken, those that streams were told of.
    pub told: i64,
}

impl Port<'_, '_> {
    pub fn post(&mut self, shard: ShardId, parcel: &Parcel<'_>) {
        let bytes = &mut self.known.scratch;
        debug_assert!(bytes.is_empty(), "one is written at a time");
        postcard::to_io(parcel, &mut *bytes).expect("a vector takes everything");
        self.turn.charge(steps_of(bytes.len()));
        self.bus.outlets.mesh.push(shard, &Record::Streams { bytes }, self.turn);
        bytes.clear();
        bytes.shrink_to(SCRATCH_BYTES_MAX);
    }

    /// Makes `known.route` that of a subject. Returns whether it is one.
    pub fn find_route(&mut self, account: AccountId, subject: &str) -> bool {
        let Known { route, routed, .. } = self.known;
        if routed.0 == Some(account) && routed.1 == subject {
            return true;
        }
        let (Ok(valid), Some(space)) =
            (Subject::relaxed(subject.as_bytes()), self.bus.accounts.known_space(account))
        else {
            return false;
        };
        space.router.match_into(valid, route);
        self.turn.charge(route.walk_steps() + steps_of_text(subject.len()));
        routed.0 = Some(account);
        subject.clone_into(&mut routed.1);
        true
    }
}
