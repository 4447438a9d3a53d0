//! A load on streams while their cluster loses nodes.
//!
//! A load knows the sequence of every message, so it cannot go on blindly after a fault. It connects anew,
//! which drops late answers, and asks each stream where it ends. That also shows the loss that matters most:
//! a message that was acknowledged and is gone.
//!
//! An outage begins at the last right answer.

use crate::client::{Client, DRILL_PATIENCE, Endpoint, REFUSED};
use crate::interrupts;
use ringbolt_driver::streams::{Keys, Resume, read_one};
use std::time::Duration;

/// A request to a lost leader gets no answer, and waiting for it would lengthen the outage.
const QUESTION_TIME: Duration = Duration::from_millis(250);

/// Lets `work` run the load for so long. An outage is in the client's meter, and the error says how the first
/// began.
pub fn survive<'s, L: Resume<'s>>(
    client: &mut Client,
    load: &mut L,
    nodes: &[Endpoint],
    time: Duration,
    work: impl Fn(&mut Client, &mut L, Duration) -> Result<(), String>,
) -> Result<(), String> {
    if !Endpoint::differ(nodes) {
        return work(client, load, time);
    }
    let end = client.session.read_clock().saturating_add(time.as_nanos() as u64);
    let (mut first_cause, mut vanished) = (None, 0);
    let mut before_outages = Vec::new();
    let patience = std::mem::replace(&mut client.patience, DRILL_PATIENCE);
    let ended = loop {
        let left = Duration::from_nanos(end.saturating_sub(client.session.read_clock()));
        let Err(cause) = work(client, load, left) else { break Ok(()) };
        // A refusal would come again, and so would a wrong answer if there has never been a right one.
        let is_always_wrong =
            client.session.meter.recorder.counts.delivered == 0 && cause.starts_with("expected ");
        if cause.contains(REFUSED) || is_always_wrong {
            break Err(cause);
        }
        first_cause.get_or_insert(cause);
        before_outages.extend(load.acknowledged());
        let has_node = client.open_node().is_some_and(|node| Client::probe(node, QUESTION_TIME).is_ok());
        let resume = |client: &mut Client| {
            client.patience = QUESTION_TIME;
            client.subscribe_inbox();
            load.resume(client)
        };
        match client.move_on(has_node.then_some("a stream's leader"), resume) {
            Ok(gone) => vanished += gone,
            Err(error) => break Err(error),
        }
        client.patience = DRILL_PATIENCE;
        if left.is_zero() || interrupts::caught() {
            break Ok(());
        }
    };
    client.patience = patience;
    let Some(cause) = first_cause else { return ended };
    // Later messages may have taken the sequences of those that are gone. A bucket has overwritten its own.
    before_outages.retain(|(store, sequence)| store.keys == Keys::None && *sequence > 0);
    let check =
        |()| before_outages.iter().try_for_each(|&(store, sequence)| read_one(client, store, sequence));
    let gone = match vanished {
        0 => ended.and_then(check).err().unwrap_or("every acknowledged message was still stored".to_owned()),
        _ => format!("{vanished} acknowledged messages were gone"),
    };
    Err(format!("the load broke off ({cause}), and {gone}"))
}
