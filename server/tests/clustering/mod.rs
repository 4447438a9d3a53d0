//! Routes, gateways and leaf nodes between real processes, ringbolt and nats-server alike.

mod bad_peers;
mod certificates;
mod compression;
mod credentials;
mod domains;
mod gateways;
mod jetstream;
mod local;
mod migration;
mod monitoring;
pub mod namespaces;
mod partitions;
mod reach;
mod regions;
mod registry;
mod settings;
mod shared_streams;
mod sourcing_consumers;
mod supercluster;
pub mod support;
mod topology;
mod transports;
