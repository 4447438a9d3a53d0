//! Layers, such as TLS and WebSocket, transform bytes between the transport and the core. A layer sees only
//! bytes and time, and the core sees only plaintext. `shard_loop/layered.rs` drives them.

use ringbolt_protocol::nats::link::CompressionLevel;
use ringbolt_shard::auth::Protocol;
use ringbolt_shard::{CloseReason, Nanos, Tls, TlsInfo};
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

/// Creates the layer of a connection, given its accept time. Each listener has one, shared by all shards.
pub type LayerFactory = Arc<dyn Fn(Nanos) -> Box<dyn Layer> + Send + Sync>;

/// A protocol layer of one connection. It must bound its own buffers.
pub trait Layer: Debug + Send {
    /// Decodes input, which may be split anywhere and may be overwritten. `received` is empty when a deadline
    /// has passed or the layer asked for another turn. It gets no new input before that turn.
    fn unpack(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next;

    /// Whether output can be packed. The connection is announced to the core when this first becomes true.
    fn is_open(&self) -> bool;

    /// Encodes all of `parts`. Called only while [`Layer::is_open`].
    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>);

    /// Writes the closing message, after the core's last output. This is the final call.
    fn close(&mut self, reason: CloseReason, into: &mut Vec<u8>);

    /// When the layer must be called even without input.
    fn deadline(&self) -> Option<Nanos>;

    /// The memory used for partial input.
    fn held_bytes(&self) -> usize;

    /// The listener's TLS requirement.
    fn tls(&self) -> Tls {
        Tls::None
    }

    /// The most to pack per turn, for layers where packing is slow.
    fn pack_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// Called when the core has admitted the client.
    fn admit(&mut self) {}

    /// Changes the level of a compressed link.
    fn set_compression(&mut self, _level: CompressionLevel) {}

    /// Whether a TLS reload has made the peer's certificate, or the lack of one, unacceptable.
    fn is_revoked(&self) -> bool {
        false
    }
}

/// Replaces a layer that is on a worker thread or was evicted.
#[derive(Debug)]
pub struct Placeholder;

impl Layer for Placeholder {
    fn unpack(&mut self, _now: Nanos, _received: &mut [u8], _into: &mut Unpacked) -> Next {
        unreachable!("a placeholder is never scheduled")
    }

    fn is_open(&self) -> bool {
        false
    }

    fn pack(&mut self, _parts: &[&[u8]], _into: &mut Vec<u8>) {
        unreachable!("the layer is not open")
    }

    fn close(&mut self, _reason: CloseReason, _into: &mut Vec<u8>) {}

    fn deadline(&self) -> Option<Nanos> {
        None
    }

    fn held_bytes(&self) -> usize {
        0
    }
}

/// The output of [`Layer::unpack`].
#[derive(Debug, Default)]
pub struct Unpacked {
    /// Plaintext for the core.
    pub plain: Vec<u8>,
    /// Encoded bytes for the peer, sent before anything that is packed later.
    pub answer: Vec<u8>,
    /// The protocol, if the peer chose one. Set before the layer opens.
    pub protocol: Option<Protocol>,
    /// The peer is a leaf node. Set before the layer opens.
    pub is_leaf: bool,
    /// The forwarded addresses that the peer claims, nearest first. Set before the layer opens.
    pub hops: Vec<IpAddr>,
    /// Set when the TLS handshake has completed.
    pub secured: Option<Box<TlsInfo>>,
    /// The message to log, if the layer failed.
    pub fault: Option<String>,
}

/// What a layer waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    Peer,
    /// Another turn, to process buffered input. It gets no new input until then.
    Turn,
    /// A turn for an expensive handshake step. A shard runs at most one per turn.
    HeavyTurn,
    /// The peer has closed cleanly.
    End,
    /// The input was invalid, or a deadline passed.
    Failure(CloseReason),
}
