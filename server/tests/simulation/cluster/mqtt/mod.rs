//! MQTT clients on whole servers. Numbers such as 3.1.4-3 name statements of the OASIS MQTT 5 standard.

mod access;
mod clocks;
pub mod device;
mod faults;
mod limits;
mod messages;
mod sessions;
mod takeovers;
