//! Clients of MQTT 3.1, 3.1.1 and 5. `docs/internals/mqtt.md` describes how sessions use the store.
//!
//! Input and the store's answers change a client's state. [`MqttClient::advance`] then does whatever that
//! state allows, also after the connection has closed.

mod acks;
mod advance;
mod client;
mod close;
mod connect;
mod id_set;
mod leases;
mod orphans;
mod pipeline;
mod publish;
mod queue;
mod receive;
mod record;
mod refusals;
mod relay;
mod retained;
mod session;
mod shared;
mod sparkplug;
mod stamp;
mod state;
mod stored;
mod subscribe;
mod subscribers;
mod takeover;
mod will_publication;
mod will_record;
mod will_slot;
mod will_state;
mod withdrawals;

pub use client::MqttClient;
pub use leases::Leases;
pub use orphans::Orphans;
pub use record::after_jump;
pub use relay::{Relay, remove_copies, with_copies};
pub use sparkplug::publish_certificates;
pub use withdrawals::Withdrawals;
