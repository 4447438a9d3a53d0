//! Coalesces repeated events, so that a flood cannot fill the disk.
//!
//! Within a window, the first of several equal events is logged at once, and the rest as a count at the end.
//! Above a per-address limit, further events of a kind are counted per address. Above a total limit, they
//! share one count.

use super::event::Event;
use ringbolt_shard::auth::source;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Limits on the distinct events of one kind in a window: per address, and in total.
const FAULTS_MAX: (usize, usize) = (16, 1024);
/// The same limits for logins, renewals, expiries and revocations. They are higher because many clients may
/// share one address.
const USERS_MAX: (usize, usize) = (16 << 10, 32 << 10);

#[derive(Default, Debug)]
pub struct Coalescer(BTreeMap<&'static str, Kind>);

#[derive(Default, Debug)]
struct Kind {
    /// The number of suppressed events, keyed by their data.
    alike: BTreeMap<String, u64>,
    by_source: BTreeMap<Option<IpAddr>, usize>,
}

impl Coalescer {
    /// Counts an event. Returns whether it should be logged now.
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

    /// Ends the window. Returns one event with a count for each group of suppressed events.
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
