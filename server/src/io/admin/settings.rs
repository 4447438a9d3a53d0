//! The reloadable settings that monitoring pages show.

use ringbolt_shard::auth::{Access, Delegation, Transport};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::monitoring::closed_connections::ClosedTotals;
use std::collections::BTreeMap;
use std::time::SystemTime;

/// The current values. [`ServerInfo`](super::ServerInfo) holds the fixed ones.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub loaded: SystemTime,
    /// See [`ConfigFile`](crate::config::ConfigFile).
    pub digest: String,
    pub auth_required: bool,
    pub connections_max: usize,
    pub subscriptions_max: usize,
    pub payload_bytes_max: usize,
    pub control_line_bytes_max: usize,
    pub outbox_bytes_max: usize,
    pub ping_interval_nanos: u64,
    pub ping_outstanding_max: u8,
    pub write_deadline_nanos: u64,
    pub auth_timeout_nanos: u64,
    /// Names by number. Removed accounts stay, because their data may still be listed.
    accounts: BTreeMap<u16, String>,
    /// The display names of active accounts, which differ from their keys in operator mode.
    active: BTreeMap<String, String>,
    pub system_account: Option<u16>,
    /// The highest totals reported per account since the last reload.
    reported: BTreeMap<String, ClosedTotals>,
}

impl Settings {
    pub fn new(access: &Access, limits: &Limits, digest: String) -> Settings {
        Settings {
            loaded: SystemTime::now(),
            digest,
            auth_required: access.required(Transport::Tcp),
            connections_max: limits.nats_connections_max,
            subscriptions_max: limits.subscriptions_max,
            payload_bytes_max: limits.payload_bytes_max,
            control_line_bytes_max: limits.control_line_bytes_max,
            outbox_bytes_max: limits.outbox_bytes_max,
            ping_interval_nanos: limits.ping_interval_nanos,
            ping_outstanding_max: limits.ping_outstanding_max,
            write_deadline_nanos: limits.send_stall_nanos_max,
            auth_timeout_nanos: limits.hello_timeout_nanos,
            accounts: names(access).collect(),
            active: names(access).map(|(_, name)| (name.clone(), name)).collect(),
            system_account: access.system_account,
            reported: BTreeMap::new(),
        }
    }

    pub fn take_over(&mut self, access: &Access, limits: &Limits, digest: String) {
        let mut accounts = std::mem::take(&mut self.accounts);
        accounts.extend(names(access));
        let before = std::mem::replace(self, Settings { accounts, ..Settings::new(access, limits, digest) });
        if access.delegation == Delegation::Operator {
            self.active = before.active;
        }
    }

    /// Records that an operator's account was loaded, or removed if `name` is `None`.
    pub fn change_account(&mut self, number: u16, key: &str, name: Option<&String>) {
        self.accounts.insert(number, key.to_owned());
        match name {
            Some(name) => self.active.insert(key.to_owned(), name.clone()),
            None => self.active.remove(key),
        };
    }

    pub fn name_tag<'a>(&'a self, account: &'a str) -> &'a str {
        self.active.get(account).filter(|name| !name.is_empty()).map_or(account, String::as_str)
    }

    /// Keeps totals from decreasing. A connection that closes between two shard queries appears in neither.
    pub fn monotonic_totals(&mut self, name: &str, totals: ClosedTotals) -> ClosedTotals {
        let reported = self.reported.entry(name.to_owned()).or_default();
        *reported = reported.most(&totals);
        *reported
    }

    /// The active accounts.
    pub fn account_names(&self) -> Vec<String> {
        self.active.keys().cloned().collect()
    }

    pub fn account_numbers(&self) -> Vec<u16> {
        self.accounts.keys().copied().collect()
    }

    /// The name of an account, by the number that shards know it by.
    pub fn account(&self, number: u16) -> Option<&str> {
        self.accounts.get(&number).map(String::as_str)
    }
}

fn names(access: &Access) -> impl Iterator<Item = (u16, String)> {
    access.accounts().iter().map(|account| (account.number, account.name.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Sources};

    #[test]
    fn removed_account_keeps_its_name() {
        let config = Config::from_sources(&Sources::defaults()).expect("valid settings");
        let limits = config.limits().expect("consistent settings");
        let with = |name: &str, before: &Access| {
            let mut access = Access::default();
            access.add_account(name).expect("few");
            access.succeed(before).expect("few");
            access
        };
        let first = with("A", &Access::default());
        let mut settings = Settings::new(&first, &limits, String::new());
        let second = with("B", &first);
        settings.take_over(&second, &limits, String::new());
        let known: Vec<_> = (0..4).map(|number| settings.account(number)).collect();
        assert_eq!(known, [Some("$G"), Some("A"), Some("B"), None]);
    }
}
