//! What the I/O layer keeps for a shard's links to other servers.

use crate::config::{LeafSigner, Links};
use crate::io::transport::dial::Dialled;
use crate::io::workers::dialler::Dialler;
use ringbolt_shard::ConnectionId;
use ringbolt_shard::cluster::{LinkEffect, LinkOpening};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A dialled socket enters the ring like an accepted one, under a number above those of all listeners.
pub const FIRST_ADOPTION: u32 = 1 << 8;

#[derive(Default)]
pub struct LinkIo {
    pub dialler: Option<Dialler>,
    /// The settings that the core has.
    pub settings: Arc<Links>,
    /// Some effects are answered by an event, which must wait until all others have been applied.
    pub effects: VecDeque<LinkEffect>,
    /// Dialled connections that wait for a slot, with the core's tickets.
    pub adoptions: BTreeMap<u32, (u64, Box<Dialled>)>,
    /// The kind of the connection that is being announced, if its listener does not tell.
    pub opening: Option<LinkOpening>,
    pub signers: BTreeMap<ConnectionId, LeafSigner>,
}
