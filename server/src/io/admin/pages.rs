//! The paths of the monitoring pages and their request counts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) const PAGES: [&str; 12] = [
    "/",
    "/varz",
    "/connz",
    "/subsz",
    "/subscriptionsz",
    "/accountz",
    "/accstatz",
    "/routez",
    "/gatewayz",
    "/leafz",
    "/jsz",
    "/healthz",
];

#[derive(Default, Debug)]
pub(super) struct Requests([AtomicU64; PAGES.len()]);

impl Requests {
    pub(super) fn count(&self, path: &str) {
        if let Some(index) = PAGES.iter().position(|page| *page == path) {
            self.0[index].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Omits pages that were never requested.
    pub(super) fn counts(&self) -> BTreeMap<&'static str, u64> {
        let counts = self.0.iter().map(|count| count.load(Ordering::Relaxed));
        PAGES.into_iter().zip(counts).filter(|(_, count)| *count > 0).collect()
    }
}
