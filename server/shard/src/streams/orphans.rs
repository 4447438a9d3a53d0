//! Reports streams whose account was removed or has lost JetStream.

use crate::base::ids::Nanos;
use ringbolt_streams::{Host, Streams};
use std::collections::BTreeMap;

const CHECK_NANOS: u64 = 1_000_000_000;
const ACCOUNTS_PER_CHECK: usize = 64;
/// The time that a resolver has to load an account.
const RESOLVER_NANOS: u64 = 5_000_000_000;

#[derive(Debug, Default)]
pub struct Orphans {
    pub due: Nanos,
    /// The last account checked.
    cursor: String,
    /// When to report each missing account. `None` once it is reported.
    missing: BTreeMap<String, Option<Nanos>>,
}

impl Orphans {
    pub fn check(&mut self, streams: &Streams, host: &mut dyn Host, has_resolver: bool, now: Nanos) {
        for _ in 0..ACCOUNTS_PER_CHECK {
            let Some((account, count)) = streams.account_after(&self.cursor) else {
                self.due = Nanos(now.0 + CHECK_NANOS);
                return self.cursor.clear();
            };
            account.clone_into(&mut self.cursor);
            if count == 0 || host.allowance(account).is_some() {
                self.missing.remove(account);
                continue;
            }
            let report_at = self.missing.entry(account.to_owned()).or_insert_with(|| {
                has_resolver.then(|| host.load_account(account));
                Some(if has_resolver { Nanos(now.0 + RESOLVER_NANOS) } else { now })
            });
            if report_at.take_if(|at| *at <= now).is_some() {
                let words = format_args!(
                    "account {account:?} is missing or has no JetStream, and has {count} orphaned stream(s): \
                     restore the account, or request $JS.API.ACCOUNT.PURGE.{account} in the system account"
                );
                host.log(true, words);
            }
        }
    }
}
