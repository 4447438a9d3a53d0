//! Tests that run the real server over loopback, some of them next to nats-server.

mod checks;
mod clustering;
mod deployment;
mod end_to_end;
mod exposure;
mod harness;
mod identity;
mod manual;
mod monitoring;
mod mqtt;
mod nats_command;
mod nats_differential;
mod nats_files;
mod nats_tls;
mod replication;
mod routing;
mod streams;
mod websocket;
