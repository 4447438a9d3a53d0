//! What the server needs to know about the stream of an account's MQTT state.

use super::entry_points::Streams;
use crate::base::features::Features;
use crate::base::mqtt_protocol::STREAM;

impl Streams {
    /// Whether every node can exchange MQTT messages with other stores. `None` until the nodes are known.
    #[doc(hidden)]
    pub fn has_mqtt_outboxes(&self) -> Option<bool> {
        let network = &self.common.network;
        let has_feature = network.has(Features::MQTT_OUTBOXES);
        (has_feature || network.view.is_loaded).then_some(has_feature)
    }

    /// The server's limit on the messages of one pull.
    #[doc(hidden)]
    pub fn pull_messages_max(&self) -> usize {
        self.common
            .settings
            .request_batch_max
            .filter(|&limit| limit > 0)
            .map_or(usize::MAX, |limit| limit as usize)
    }

    /// If this shard serves the account's store, a number that changes when the stream is replaced.
    #[doc(hidden)]
    pub fn served_mqtt_store(&self, account: &str) -> Option<u64> {
        let (stream, _) = self.engine.streams.get(&self.find(account, STREAM)?)?;
        let is_served = stream.is_serving() && !stream.machine.is_restoring && !stream.machine.is_deleted;
        is_served.then_some(stream.key.number)
    }
}
