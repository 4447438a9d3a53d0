//! Runs the `ringbolt` program against real servers.

mod agents;
mod connecting;
mod help;
mod messaging;
mod migrating;
mod storage;
mod support;
mod tasks;
mod top;
