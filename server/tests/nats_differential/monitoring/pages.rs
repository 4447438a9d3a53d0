//! Asking for a page, and knowing who is who on each server.

use super::people::People;
use crate::harness::http;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const SETTLE_TIME_MAX: Duration = Duration::from_secs(20);

/// Numbers of connections by name, those that were closed included.
pub type Known = BTreeMap<String, u64>;

/// Status and body.
pub fn ask(address: SocketAddr, path: &str) -> (u16, String) {
    let response = http::get(address, path);
    (response.status, response.body)
}

/// Waits until both servers know of everyone what there is to know.
pub fn settled(monitoring: &[SocketAddr; 2], people: &People) -> [Known; 2] {
    let started = Instant::now();
    monitoring.map(|address| {
        loop {
            let (_, body) = ask(address, "/connz?state=any&limit=1000000");
            let page: Value = serde_json::from_str(&body).expect("JSON");
            let connections = page["connections"].as_array().expect("a list");
            let is_open = |connection: &&Value| connection.get("stop").is_none();
            let name = |connection: &Value| Some(connection.get("name")?.as_str()?.to_owned());
            let known: Known = connections
                .iter()
                .filter_map(|connection| Some((name(connection)?, connection["cid"].as_u64()?)))
                .collect();
            let open = connections.iter().filter(is_open).count();
            if open == people.open.len() && known.len() == open + people.gone.len() {
                return known;
            }
            assert!(started.elapsed() < SETTLE_TIME_MAX, "{open} open, {} known\n{body}", known.len());
            std::thread::sleep(Duration::from_millis(5));
        }
    })
}
