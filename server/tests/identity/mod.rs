//! Who clients are and what they may: operators, callouts, the system account, native logins, rates, the
//! audit log.

mod advisories;
mod audit;
mod brute_force;
pub mod callout;
mod client_info;
mod clients;
mod differential;
mod input_files;
mod link_accounts;
mod make;
mod matrix;
pub mod mint;
mod native;
mod nats_settings;
mod providers;
mod rates;
mod resolver_deletions;
mod resolver_sync;
mod resolvers;
mod schedules;
mod simulation;
mod system;
mod tokens;
pub mod wire;
