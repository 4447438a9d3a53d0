//! What the stream of MQTT state does beyond others. See [`crate::base::mqtt_protocol`].

mod batches;
pub mod ceiling;
pub mod lengths;
pub mod losses;
pub mod overflow;
mod sessions;
