//! A server that strangers can reach: what starts, who is limited, who is believed, what stays secret.
//! Strangers come from addresses of loopback that the server is told not to trust.

mod admin;
mod bursts;
#[path = "../end_to_end/client.rs"]
#[allow(dead_code, reason = "other tests use more of it")]
mod client;
mod gate;
#[path = "../checks/nats_blocks.rs"]
mod nats_blocks;
mod peers;
mod proxies;
mod records;
mod renewal;
mod secrets;
#[path = "../end_to_end/server.rs"]
#[allow(dead_code, reason = "other tests use more of it")]
mod server;
mod slow;
mod start;
#[path = "../checks/tls_seam.rs"]
mod tls_seam;
