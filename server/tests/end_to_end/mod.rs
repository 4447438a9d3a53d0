//! The real server over loopback: what clients are promised, whatever other clients do.

mod agents;
mod bursts;
mod capacity;
mod capture;
mod churn;
mod config;
mod conservation;
mod cross_shard;
mod dead_letters;
mod durable_groups;
mod help;
mod hostile;
mod hosts;
mod idle;
mod isolation;
mod nats_async;
mod nats_foreign;
mod nats_interoperation;
mod printing;
mod released_interface;
mod reload;
mod slow_consumers;
mod stopping;
mod store;
mod systemd;
mod typed_streams;
