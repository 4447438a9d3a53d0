//! MQTT clients on whole servers. Numbers such as 3.1.4-3 name statements of the OASIS MQTT 5 standard.

mod access;
mod awaited_stores;
mod clocks;
mod commands;
pub mod device;
mod faults;
mod full_queues;
mod hubs;
mod limits;
mod messages;
mod outboxes;
mod packets;
mod regions;
mod sessions;
mod special_topics;
mod store;
mod takeovers;
mod wills;
mod withdrawals;
