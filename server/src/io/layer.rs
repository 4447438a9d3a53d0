//! What may stand between the socket of a connection and the shard, as TLS and WebSocket do. A layer knows
//! bytes and time, no socket and no shard; the shard knows no layer. `shard_loop/layered.rs` moves the bytes.

use ringbolt_shard::{CloseReason, Dialect, Nanos, Tls, TlsInfo};
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

/// Makes the layer of a connection that was accepted then. By listener; called by every shard.
pub type Wrap = Arc<dyn Fn(Nanos) -> Box<dyn Layer> + Send + Sync>;

/// See the module. What it holds for its peer is bounded by the layer itself.
pub trait Layer: Debug + Send {
    /// Takes what the peer sent, which may be cut anywhere; nothing, if its deadline has passed or it asked
    /// for another turn, and never anything else before it has had that. It may write to `received`.
    fn unpack(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next;

    /// Whether what the shard sends can be packed. A connection of which the shard does not know yet is made
    /// known to it then.
    fn is_open(&self) -> bool;

    /// Packs what the shard sends, all of it; only while [`Layer::is_open`].
    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>);

    /// Its last words, after the last of the shard's. It is not asked for anything after that.
    fn close(&mut self, reason: CloseReason, into: &mut Vec<u8>);

    /// When it wants to be called although nothing came.
    fn deadline(&self) -> Option<Nanos>;

    /// Memory for what its peer has sent in part.
    fn held_bytes(&self) -> usize;

    /// What its listener wants of TLS.
    fn tls(&self) -> Tls {
        Tls::None
    }

    /// What it packs in a turn, where that takes long.
    fn pack_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// The shard has admitted its peer.
    fn admit(&mut self) {}

    /// Whether what its peer has shown is not enough any more: TLS was renewed since.
    fn is_revoked(&self) -> bool {
        false
    }
}

/// Stands in for a layer that another thread has, or that was given up.
#[derive(Debug)]
pub struct Absent;

impl Layer for Absent {
    fn unpack(&mut self, _now: Nanos, _received: &mut [u8], _into: &mut Unpacked) -> Next {
        unreachable!("it has no deadline, and is in no line")
    }

    fn is_open(&self) -> bool {
        false
    }

    fn pack(&mut self, _parts: &[&[u8]], _into: &mut Vec<u8>) {
        unreachable!("it is not open")
    }

    fn close(&mut self, _reason: CloseReason, _into: &mut Vec<u8>) {}

    fn deadline(&self) -> Option<Nanos> {
        None
    }

    fn held_bytes(&self) -> usize {
        0
    }
}

/// What a layer made of what its peer sent.
#[derive(Debug, Default)]
pub struct Unpacked {
    /// For the shard.
    pub plain: Vec<u8>,
    /// For the peer, as it goes to the socket, before what is packed later.
    pub answer: Vec<u8>,
    /// What is spoken inside, if the peer had the choice; known before [`Layer::is_open`].
    pub dialect: Option<Dialect>,
    /// Whom the peer claims to speak for, the nearest first; likewise.
    pub hops: Vec<IpAddr>,
    /// TLS protects what comes and leaves from here on.
    pub secured: Option<Box<TlsInfo>>,
    /// What whoever runs the server is told, if it failed.
    pub fault: Option<String>,
}

/// What a layer waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    Peer,
    /// A later turn, to make more of what it has. Nothing is received from its peer until then.
    Turn,
    /// Likewise, for something that takes long: there is one a turn for all connections.
    HeavyTurn,
    /// Nothing: the peer has ended in order.
    End,
    /// Nothing: what the peer sent is wrong, or nothing came in time.
    Failure(CloseReason),
}
