//! The engine's part in a cluster. Each shard runs its replicas and routes requests to leaders. Shard 0 also
//! watches the other nodes, reads the metadata and, on the metadata leader, runs the controller.

mod changes;
mod controller;
mod frames;
mod metadata;
mod negotiation;
mod nodes;
mod operator;
mod quota;
mod readiness;
mod replicas;
mod routing;
mod unsupported;
