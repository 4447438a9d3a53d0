//! Ends the connections of a run, and waits until the server has ended them too.
//!
//! Dropping the ring is not enough: some kernels close its sockets a second later. Until the server sees
//! that, they remain members of their queue group and take messages from the next run.

use super::connection::{Connection, Stage};
use ringbolt_ring::{Completion, ReceiveOutcome, Ring, Slot, Wait};
use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

/// A server that hangs must not hold back the results.
const TIME_MAX: Duration = Duration::from_secs(5);

pub(super) fn hang_up(ring: &mut Ring, connections: &[Connection]) -> io::Result<()> {
    let mut open = BTreeSet::new();
    for (index, connection) in (0..).zip(connections) {
        if !matches!(connection.stage, Stage::Preparing | Stage::Ready) {
            continue;
        }
        ring.shut_down_writes(Slot(index))?;
        // A stalled subscriber would have to read its whole backlog to see the end.
        if connection.receiving && !connection.role.is_stalled() {
            open.insert(index);
        }
    }
    let deadline = Instant::now() + TIME_MAX;
    while !open.is_empty() && Instant::now() < deadline {
        ring.turn(Wait::Block(Some(Duration::from_millis(10))))?;
        let mut paused = Vec::new();
        while let Some(completion) = ring.next() {
            let Completion::Received { slot, outcome } = completion else { continue };
            match outcome {
                ReceiveOutcome::Data { buffer, armed } => {
                    ring.recycle(buffer);
                    paused.extend((!armed).then_some(slot));
                }
                ReceiveOutcome::BuffersExhausted => paused.push(slot),
                _ => {
                    open.remove(&slot.0);
                }
            }
        }
        paused.into_iter().try_for_each(|slot| ring.receive(slot))?;
    }
    Ok(())
}
