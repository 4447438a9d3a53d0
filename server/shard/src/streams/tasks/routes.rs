//! Decides in which accounts this server takes task requests.

use crate::auth::LinkKind;
use crate::base::ids::{AccountId, StreamTarget};
use crate::base::task_requests::REQUEST_PATTERN;
use crate::budget::steps::steps_of_rules;
use crate::bus::Bus;
use crate::event::turn::Turn;
use std::collections::BTreeSet;

/// Only accounts with streams listen, so that the requests of the others go on to a hub.
#[derive(Debug, Default)]
pub struct TaskRoutes {
    listening: BTreeSet<AccountId>,
    /// The revision of the accounts that `listening` follows.
    revision: Option<u64>,
}

impl TaskRoutes {
    pub fn follow_accounts(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let revision = bus.accounts.revision();
        if self.revision.replace(revision) == Some(revision) {
            return;
        }
        for number in 0..bus.accounts.access().account_numbers() {
            let account = AccountId(number as u16);
            let listens = bus.accounts.access().account(account.0).is_some_and(|own| own.streams.is_some());
            let has_changed =
                if listens { self.listening.insert(account) } else { self.listening.remove(&account) };
            if has_changed {
                bus.route_to_stream(account, REQUEST_PATTERN, (StreamTarget::Api, listens), turn);
            }
        }
    }
}

/// Whether an account imports this request as a service. Then only the exporting account answers.
pub fn is_imported(account: AccountId, subject: &str, bus: &Bus, turn: &mut Turn<'_>) -> bool {
    let imports = bus.accounts.imports.of(account);
    turn.charge(steps_of_rules(imports.len(), subject.len()));
    imports.iter().any(|import| {
        import.kind == LinkKind::Service && import.to != account.0 && import.map(subject).is_some()
    })
}
