//! Publishing to streams while their cluster loses nodes.
//!
//! A publisher knows the sequence of every message, so it cannot go on blindly after a fault. It connects
//! anew, which drops late answers, and asks each stream where it ends. That also shows the loss that matters
//! most: a message that was acknowledged and is gone.

use super::client::Client;
use super::publish::Publisher;
use crate::interrupts;
use crate::link::{DRILL_PATIENCE, Endpoint, fail_over};
use std::time::Duration;

/// A request to a lost leader gets no answer, and waiting for it would lengthen the outage.
const QUESTION_TIME: Duration = Duration::from_millis(250);

/// Publishes for so long. An outage is in the client's meter, and the error says how the first began.
pub fn publish(
    client: &mut Client,
    publisher: &mut Publisher<'_>,
    nodes: &[Endpoint],
    time: Duration,
) -> Result<(), String> {
    let end = client.read_clock().saturating_add(time.as_nanos() as u64);
    let (mut node, mut first_cause, mut vanished) = (0, None, 0);
    let patience = std::mem::replace(&mut client.patience, DRILL_PATIENCE);
    let ended = loop {
        let left = Duration::from_nanos(end.saturating_sub(client.read_clock()));
        let Err(cause) = client.run(publisher, left) else { break Ok(()) };
        first_cause.get_or_insert(cause);
        let (since, now) = (client.heard_at, client.read_clock());
        let has_node = !client.closed && answers(&nodes[node]);
        let lost = if has_node { "a stream's leader".to_owned() } else { nodes[node].address.to_string() };
        let outage = client.session.meter.lose(&lost, since, now);
        let (next, (other, lasts)) =
            match fail_over(nodes, node + usize::from(!has_node), |node| find_ends(node, publisher)) {
                Ok(found) => found,
                Err(error) => break Err(error),
            };
        let writers = publisher.writers.iter().zip(&lasts);
        vanished += writers.map(|(writer, &last)| writer.acknowledged.saturating_sub(last)).sum::<u64>();
        publisher.resume(&lasts);
        client.take_over(other);
        let now = client.read_clock();
        client.session.meter.recover(outage, now);
        node = next;
        if now >= end || interrupts::caught() {
            break Ok(());
        }
    };
    client.patience = patience;
    let Some(cause) = first_cause else { return Ok(()) };
    let gone = match vanished {
        0 => ended.err().unwrap_or("every acknowledged message was still stored".to_owned()),
        _ => format!("{vanished} acknowledged messages were gone"),
    };
    Err(format!("publishing broke off ({cause}), and {gone}"))
}

/// Whether the node takes a login, unlike one that has lost its power or its network.
fn answers(node: &Endpoint) -> bool {
    Client::connect(&node.within(QUESTION_TIME)).is_ok()
}

/// A new connection, and the last sequence of each stream.
fn find_ends(node: &Endpoint, publisher: &Publisher<'_>) -> Result<(Client, Vec<u64>), String> {
    let mut client = Client::connect(node)?;
    (client.patience, client.heeds_signals) = (QUESTION_TIME, false);
    let lasts = publisher.writers.iter().map(|writer| writer.store.last(&mut client));
    lasts.collect::<Result<_, _>>().map(|lasts| (client, lasts))
}
