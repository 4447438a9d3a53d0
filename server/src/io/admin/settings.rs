//! What the admin address says of settings that are read again while the server runs.

use ringbolt_shard::auth::{Access, Delegation, Transport};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::monitoring::closed_connections::ClosedTotals;
use std::collections::BTreeMap;
use std::time::SystemTime;

/// Those in force. [`ServerFacts`](super::ServerFacts) stay as they are.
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
    /// Names by number, also of accounts that went: what they left may still be shown.
    accounts: BTreeMap<u16, String>,
    /// What people call them, which under an operator is not their key.
    in_force: BTreeMap<String, String>,
    pub system_account: Option<u16>,
    /// What was said of accounts since these settings hold.
    said: BTreeMap<String, ClosedTotals>,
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
            in_force: names(access).map(|(_, name)| (name.clone(), name)).collect(),
            system_account: access.system_account,
            said: BTreeMap::new(),
        }
    }

    pub fn take_over(&mut self, access: &Access, limits: &Limits, digest: String) {
        let mut accounts = std::mem::take(&mut self.accounts);
        accounts.extend(names(access));
        let before = std::mem::replace(self, Settings { accounts, ..Settings::new(access, limits, digest) });
        if access.delegation == Delegation::Operator {
            self.in_force = before.in_force;
        }
    }

    /// An account of an operator is in force by that name, or no more.
    pub fn change_account(&mut self, number: u16, key: &str, name: Option<&String>) {
        self.accounts.insert(number, key.to_owned());
        match name {
            Some(name) => self.in_force.insert(key.to_owned(), name.clone()),
            None => self.in_force.remove(key),
        };
    }

    pub fn name_tag<'a>(&'a self, account: &'a str) -> &'a str {
        self.in_force.get(account).filter(|name| !name.is_empty()).map_or(account, String::as_str)
    }

    /// What an account has had, never less than was said before: who closes while the shards are asked is in
    /// no answer.
    pub fn account_had(&mut self, name: &str, had: ClosedTotals) -> ClosedTotals {
        let said = self.said.entry(name.to_owned()).or_default();
        *said = said.most(&had);
        *said
    }

    /// Those in force.
    pub fn account_names(&self) -> Vec<String> {
        self.in_force.keys().cloned().collect()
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
    fn an_account_that_went_keeps_its_name() {
        let config = Config::from_sources(&Sources::defaults()).expect("valid settings");
        let limits = config.limits().expect("settings that agree");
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
