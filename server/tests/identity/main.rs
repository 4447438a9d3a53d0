//! Who clients are and what they may: operators, callouts, the system account, native logins, rates, the
//! audit log.

mod advisories;
mod audit;
mod brute_force;
mod callout;
#[path = "../end_to_end/client.rs"]
#[allow(dead_code, reason = "other tests use more of it")]
mod client;
mod clients;
mod differential;
mod make;
mod mint;
mod native;
#[path = "../exposure/peers.rs"]
#[allow(dead_code, reason = "other tests use more of it")]
mod peers;
mod rates;
mod resolvers;
#[path = "../simulation/seeds.rs"]
mod seeds;
#[path = "../end_to_end/server.rs"]
#[allow(dead_code, reason = "other tests use more of it")]
mod server;
mod simulation;
mod system;
mod tokens;
mod wire;
