//! Reads the settings of rate limits.

use super::parse::{Reader, parse_size};
use ringbolt_shard::limits::rates::{RatePolicy, Rates, Scoped};

/// A shorter burst would make the leases of a shared rate last only microseconds.
const BURST_NANOS_MIN: u64 = 10_000_000;

impl Reader<'_> {
    pub(super) fn rates(&mut self) -> Rates {
        let burst_nanos = self.duration("rate_burst");
        if burst_nanos < BURST_NANOS_MIN {
            self.fail(
                "rate_burst",
                format!("'{}' is too short: write 10ms or more", self.text("rate_burst")),
            );
        }
        let policies =
            [("pause", RatePolicy::Pause), ("drop", RatePolicy::Drop), ("close", RatePolicy::Close)];
        Rates {
            messages: self.scoped("messages_per_second_max", |text| text.replace('_', "").parse().ok()),
            bytes: self.scoped("bytes_per_second_max", parse_size),
            changes: self.count("subscription_changes_per_second_max", 0, 1 << 30) as u64,
            burst_nanos,
            policy: self.choice("rate_exceeded", &policies),
        }
    }

    fn scoped(&mut self, key: &str, amount: fn(&str) -> Option<usize>) -> Scoped {
        let mut scoped = Scoped::default();
        for part in self.list(key) {
            let read = part
                .rsplit_once('=')
                .and_then(|(scope, text)| Some((place(&mut scoped, scope.trim())?, amount(text.trim())?)));
            match read {
                Some((place, amount)) => *place = amount as u64,
                None => {
                    let scopes = "connection, user, account, server, user:NAME or account:NAME";
                    self.fail(key, format!("'{part}' is not a rate: write SCOPE=N, where SCOPE is {scopes}"));
                }
            }
        }
        scoped
    }
}

fn place<'s>(scoped: &'s mut Scoped, scope: &str) -> Option<&'s mut u64> {
    Some(match (scope, scope.split_once(':')) {
        ("connection", _) => &mut scoped.connection,
        ("user", _) => &mut scoped.user,
        ("account", _) => &mut scoped.account,
        ("server", _) => &mut scoped.server,
        (_, Some(("user", name))) => scoped.users.entry(name.to_owned()).or_default(),
        (_, Some(("account", name))) => scoped.accounts.entry(name.to_owned()).or_default(),
        _ => return None,
    })
}
