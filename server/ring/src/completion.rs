//! The completions that a ring reports.

use crate::buffers::ReceivedBuffer;
use crate::file::FileOutcome;
use crate::send::Chunk;
use crate::slot::Slot;
use std::io;
use std::net::SocketAddr;

/// The result of an operation, or of one step of it. `B` is the type that holds received bytes.
#[derive(Debug)]
pub enum Completion<B = ReceivedBuffer> {
    /// A listener accepted a connection or stopped accepting. If `armed` is false, the caller must call
    /// [`crate::Ring::accept`] again to get more connections.
    Accepted {
        listener: u32,
        outcome: AcceptOutcome,
        armed: bool,
    },
    /// Bytes arrived, or the receive ended and may have to be started again.
    Received {
        slot: Slot,
        outcome: ReceiveOutcome<B>,
    },
    /// All chunks were sent, or the connection failed. The chunks are returned for reuse.
    Sent {
        slot: Slot,
        bytes: usize,
        error: Option<io::Error>,
        chunks: Vec<Chunk>,
    },
    /// Some of the bytes were sent. The ring continues with the rest.
    SentPart {
        slot: Slot,
    },
    Connected {
        slot: Slot,
        error: Option<io::Error>,
    },
    ShutDown {
        slot: Slot,
    },
    /// The slot is free again.
    Closed {
        slot: Slot,
    },
    /// The result of [`crate::Ring::look_up_peer`]. `address` is `None` if the peer has no IP address or the
    /// kernel cannot report it.
    Peer {
        slot: Slot,
        address: Option<SocketAddr>,
    },
    /// The result of [`crate::Ring::call`].
    File {
        ticket: u32,
        outcome: FileOutcome,
    },
    /// Another thread rang the [`crate::Doorbell`], or [`crate::Ring::next_backlog`] has a listener.
    Doorbell,
}

#[derive(Debug)]
pub enum AcceptOutcome {
    Connection(Slot),
    /// The accept was cancelled, or failed with an error such as a full descriptor table.
    Ended(io::Error),
}

#[derive(Debug)]
pub enum ReceiveOutcome<B = ReceivedBuffer> {
    /// Bytes arrived. If `armed` is true, the receive continues without another call.
    Data {
        buffer: B,
        armed: bool,
    },
    /// The peer has finished sending.
    EndOfStream,
    /// No buffer was free. No data is lost: receive again after recycling some buffers.
    BuffersExhausted,
    /// The caller cancelled the receive, the [favoured](crate::BufferRingConfig::favoured) buffers ran out,
    /// or the ring ended it for [`crate::Ring::limit_receives`]. No data is lost.
    Cancelled,
    Failed(io::Error),
}
