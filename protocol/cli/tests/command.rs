//! Runs the `ringbolt` program against real servers.

mod agents;
mod connecting;
mod consumers;
mod contexts;
mod help;
mod locating;
mod messaging;
mod migrating;
mod objects;
mod remote;
mod repeating;
mod replying;
mod storage;
mod support;
mod task_steps;
mod task_waiting;
mod tasks;
mod top;
