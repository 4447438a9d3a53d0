//! The MQTT clients whose connections are gone, but who still have writes to finish or a will to publish.

use crate::base::ids::ConnectionId;
use crate::clients::mqtt::MqttClient;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Departed {
    /// Each with the memory that it had when it left.
    pub clients: BTreeMap<ConnectionId, (Box<MqttClient>, usize)>,
    pub bytes: usize,
}

impl Departed {
    pub fn own_bytes(&self) -> usize {
        self.clients.values().map(|(client, _)| client.own_bytes()).sum()
    }
}
