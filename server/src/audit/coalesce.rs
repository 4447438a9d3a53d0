//! A flood must not fill the disk. Within a window, what is alike has one line at once and one with a count
//! at the end. Beyond a bound, all of a kind from one address are alike; beyond another, all of a kind.

use super::event::Event;
use ringbolt_shard::auth::source;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Different events of a kind in a window: of one address, and of all.
const FAULTS_MAX: (usize, usize) = (16, 1024);
/// Likewise of who is let in and sent away: a fleet may have one address.
const USERS_MAX: (usize, usize) = (16 << 10, 32 << 10);

#[derive(Default, Debug)]
pub struct Coalescer(BTreeMap<&'static str, Kind>);

#[derive(Default, Debug)]
struct Kind {
    /// By their data: how many there were after the one that has a line.
    alike: BTreeMap<String, u64>,
    by_source: BTreeMap<Option<IpAddr>, usize>,
}

impl Coalescer {
    /// Returns whether it has a line now.
    pub fn admits(&mut self, event: &Event) -> bool {
        let Some(address) = event.stranger else { return true };
        let (kind, data) = (self.0.entry(event.kind).or_default(), event.in_general().data.to_string());
        if let Some(count) = kind.alike.get_mut(&data) {
            *count += 1;
            return false;
        }
        let is_of_users = event.kind.starts_with("auth.") && event.kind != "auth.failed";
        let (own_max, all_max) = if is_of_users { USERS_MAX } else { FAULTS_MAX };
        let address = address.map(source);
        let others = match (kind.alike.len() < all_max).then(|| kind.by_source.entry(address).or_default()) {
            Some(own) if *own < own_max => {
                *own += 1;
                kind.alike.insert(data, 0);
                return true;
            }
            Some(_) => json!({ "address": address }),
            None => json!({}),
        };
        *kind.alike.entry(others.to_string()).or_default() += 1;
        false
    }

    /// The window is over: what has had no line.
    pub fn counts(&mut self) -> impl Iterator<Item = Event> + use<> {
        std::mem::take(&mut self.0).into_iter().flat_map(|(kind, of)| {
            of.alike.into_iter().filter(|&(_, count)| count > 0).map(move |(data, count)| {
                let mut data: serde_json::Value = data.parse().expect("it was written so");
                data["count"] = json!(count);
                Event::new(kind, data)
            })
        })
    }
}
