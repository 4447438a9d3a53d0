//! Messages that the server publishes about memory pressure and gathered requests.

use super::Bus;
use crate::event::follow_up::Gathered;
use crate::event::turn::Turn;
use crate::message::{Payload, Publication};
use ringbolt_protocol::command::{Compression, Flags, Priority};
use ringbolt_protocol::headers;
use serde_json::json;

/// The subject that reports how many lanes a shard sheds.
const EMERGENCY: &str = "$EVENTS.emergency";

impl Bus {
    /// Changes the memory pressure level and publishes the change.
    #[cold]
    pub fn change_pressure_level(&mut self, bytes: usize, turn: &mut Turn<'_>) {
        let delivery = &mut self.sinks.delivery;
        let before = delivery.pressure.level();
        delivery.pressure.turn(bytes);
        delivery.apply_pressure_level();
        if delivery.pressure.level() == before {
            // Only throttling changed, not the lanes that are shed.
            return;
        }
        let event = json!({
            "shard": self.sinks.own,
            "lanes_shed": delivery.pressure.level(),
            "bytes": bytes,
            "bytes_max": delivery.pressure.bytes_max(),
        });
        let payload = event.to_string();
        // The advisory must be the last message to be shed.
        let flags = Flags::new(Priority::Critical, Compression::None);
        let payload = Payload::Copied(payload.as_bytes());
        self.publish_as_server(EMERGENCY, &Publication { flags, payload, ..Publication::EMPTY }, turn);
    }

    /// Sends the end-of-gather marker, with the reply count, after the last reply.
    #[cold]
    pub fn send_gather_end(&mut self, gathered: &Gathered, turn: &mut Turn<'_>) {
        if !self.sinks.delivery.is_open(gathered.requester) {
            return;
        }
        let mut block = Vec::new();
        headers::with(b"", &[(headers::GATHERED, gathered.replies.to_string().as_bytes())], &mut block);
        let end = Publication {
            account: gathered.account,
            correlation_id: gathered.correlation_id,
            header_bytes: block.len() as u32,
            payload: Payload::Copied(&block),
            ..Publication::EMPTY
        };
        self.send_to_client(gathered.requester, &gathered.reply, &end, turn);
    }
}
