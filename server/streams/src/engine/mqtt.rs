//! What the server needs to know about the stream of an account's MQTT state.

use super::entry_points::Streams;
use crate::base::mqtt_protocol::STREAM;

impl Streams {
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
