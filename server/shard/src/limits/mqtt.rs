//! The limits and options of MQTT clients.

use serde::{Deserialize, Serialize};

/// The highest limit on a client's unacknowledged deliveries.
pub const IN_FLIGHT_MAX: u16 = 16_000;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MqttLimits {
    /// The server has an MQTT listener.
    pub is_enabled: bool,
    /// Deliveries to one client that it has not acknowledged.
    pub in_flight_max: u16,
    /// Messages that wait in the store for one session or shared subscription.
    pub queued_max: u64,
    /// The share of the store that an account's queues may take. `None` is the default.
    #[serde(skip)]
    pub queued_percent: Option<u8>,
    /// At that share, the longest queues lose messages instead of refusing new ones.
    #[serde(skip)]
    pub drops_queued: bool,
    pub session_expiry_seconds_max: u32,
    /// The JetStream domain of the hub that keeps the sessions. Empty if this server keeps them.
    pub domain: String,
    /// The replicas of a new store, or 0 for up to three.
    pub replicas: u8,
    /// Without streams, a message is acknowledged only once the other servers' stores have it. With `None`,
    /// that holds if the server has a link that could lead to a store.
    #[serde(skip)]
    pub awaits_store: Option<bool>,
    /// How long a client waits for a store that does not answer.
    pub store_timeout_nanos: u64,
    /// Overrides the login timeout.
    pub hello_timeout_nanos: Option<u64>,
    /// The time after which a client of version 3 gets an unacknowledged packet again.
    #[serde(default)]
    pub ack_wait_nanos: Option<u64>,
    pub publishes_qos2: bool,
    pub subscribes_qos2: bool,
}

impl Default for MqttLimits {
    fn default() -> MqttLimits {
        MqttLimits {
            is_enabled: false,
            in_flight_max: 1000,
            queued_max: u64::MAX,
            queued_percent: None,
            drops_queued: false,
            session_expiry_seconds_max: 365 * 24 * 3600,
            domain: String::new(),
            replicas: 0,
            awaits_store: None,
            store_timeout_nanos: 30_000_000_000,
            hello_timeout_nanos: None,
            ack_wait_nanos: None,
            publishes_qos2: true,
            subscribes_qos2: true,
        }
    }
}
