//! The interface between the event loop and whatever carries a connection's bytes.

use ringbolt_ring::{Chunk, Completion, Slot};
use std::io;

/// Ordered, reliable byte streams, addressed by slot.
///
/// No method blocks. Each starts an operation, and [`Transport::next`] later returns its result. Nothing here
/// depends on sockets or on which side opened the stream. A platform with several kinds of stream gives each
/// kind its own slots, and must end the loop's wait when any of them has a completion.
pub trait Transport {
    /// Received bytes. The loop recycles each buffer before it takes the next completion.
    type Buffer;

    fn next(&mut self) -> Option<Completion<Self::Buffer>>;

    fn bytes<'b>(&'b self, buffer: &'b Self::Buffer) -> &'b [u8];
    /// For layers that decode in place.
    fn bytes_mut<'b>(&'b mut self, buffer: &'b mut Self::Buffer) -> &'b mut [u8];
    fn recycle(&mut self, buffer: Self::Buffer);

    /// Receives until end of stream, an error, a cancellation, a lack of buffers or a limit of the transport.
    /// The last completion is anything other than data with `armed` set.
    fn receive(&mut self, slot: Slot) -> io::Result<()>;
    /// Receives into one buffer or, given several, until a read reaches their combined size.
    fn receive_quota(&mut self, slot: Slot, buffers: u16) -> io::Result<()>;
    /// Does nothing if the receive has already ended.
    fn cancel_receive(&mut self, slot: Slot) -> io::Result<()>;

    /// Sends all chunks and returns them in [`Completion::Sent`]. A slot has at most one send in flight.
    fn send(&mut self, slot: Slot, chunks: Vec<Chunk>) -> io::Result<()>;

    /// Ends the sending direction: the peer reads end of stream.
    fn shut_down_writes(&mut self, slot: Slot) -> io::Result<()>;
    /// Ends both directions, which fails a send in flight.
    fn shut_down(&mut self, slot: Slot) -> io::Result<()>;
    /// Frees a slot that has no operation in flight, and reports [`Completion::Closed`].
    fn close(&mut self, slot: Slot) -> io::Result<()>;
}
