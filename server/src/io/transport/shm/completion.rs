//! Completions of a transport that has both sockets and shared memory.

use ringbolt_ring::{Completion, ReceiveOutcome, ReceivedBuffer};
use std::collections::VecDeque;

#[derive(Debug)]
pub enum Buffer {
    Socket(ReceivedBuffer),
    /// This many bytes were copied out of a client's region.
    Scratch(u32),
}

/// Completions that the loop has not taken yet.
pub type Done = VecDeque<Completion<Buffer>>;

#[inline]
pub fn map_buffer<A, B>(completion: Completion<A>, map: impl FnOnce(A) -> B) -> Completion<B> {
    use {Completion::*, ReceiveOutcome::*};
    match completion {
        Received { slot, outcome } => {
            let outcome = match outcome {
                Data { buffer, armed } => Data { buffer: map(buffer), armed },
                EndOfStream => EndOfStream,
                BuffersExhausted => BuffersExhausted,
                Cancelled => Cancelled,
                Failed(error) => Failed(error),
            };
            Received { slot, outcome }
        }
        Accepted { listener, outcome, armed } => Accepted { listener, outcome, armed },
        Sent { slot, bytes, error, chunks } => Sent { slot, bytes, error, chunks },
        SentPart { slot } => SentPart { slot },
        Connected { slot, error } => Connected { slot, error },
        ShutDown { slot } => ShutDown { slot },
        Closed { slot } => Closed { slot },
        Peer { slot, address } => Peer { slot, address },
        File { ticket, outcome } => File { ticket, outcome },
        Doorbell => Doorbell,
    }
}
