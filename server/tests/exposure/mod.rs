//! A server that strangers can reach: what starts, who is limited, who is believed, what stays secret.
//! Strangers come from addresses of loopback that the server is told not to trust.

mod admin;
mod bursts;
mod client_text;
mod dead_letters;
mod gate;
mod lifecycle;
pub mod peers;
mod proxies;
mod records;
mod renewal;
mod secrets;
mod slow;
mod start;
