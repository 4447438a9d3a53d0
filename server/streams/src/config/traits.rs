//! Behaviour that no option selects. Only the store of [MQTT state](crate::base::mqtt_protocol) has any.

use crate::base::mqtt_protocol;

/// These follow from the stream's name, so they never change and are equal on all replicas.
#[derive(Clone, Copy, Debug)]
pub struct Traits {
    /// The server may publish a whole atomic batch as one message.
    pub takes_packed_batches: bool,
    /// Deletions, and records that only note progress, are exempt from the limits.
    pub exempts_upkeep: bool,
    /// A pull may rewind its consumer.
    pub has_rewinding_pulls: bool,
    /// Only the server may acknowledge. Many users may publish to all ack subjects, which would let them read
    /// and delete sessions.
    pub has_private_acks: bool,
    /// A batch get is a page: it is not counted first.
    pub has_paged_reads: bool,
    /// Clients renew the TTLs of their records, so expiry pauses after a forward step of the time.
    pub has_renewed_records: bool,
    /// Consumers are the queues of sessions. Each changes and lasts with a record, and they share one size
    /// limit.
    pub has_sessions: bool,
}

impl Traits {
    pub fn of(stream: &str) -> Traits {
        let is_mqtt = stream == mqtt_protocol::STREAM;
        Traits {
            takes_packed_batches: is_mqtt,
            exempts_upkeep: is_mqtt,
            has_rewinding_pulls: is_mqtt,
            has_private_acks: is_mqtt,
            has_paged_reads: is_mqtt,
            has_renewed_records: is_mqtt,
            has_sessions: is_mqtt,
        }
    }
}
