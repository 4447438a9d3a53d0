//! Routes and leaf nodes between real processes, ringbolt and nats-server alike.

mod bad_peers;
mod credentials;
mod domains;
mod jetstream;
mod local;
mod migration;
mod monitoring;
mod partitions;
mod registry;
mod settings;
mod shared_streams;
mod sourcing_consumers;
mod supercluster;
mod support;
mod topology;
mod transports;
