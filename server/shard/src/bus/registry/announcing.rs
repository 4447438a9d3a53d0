//! Sets and removes presence markers, and announces the interest that a shard holds for the registry.

use super::held_interest::{MARKER_BYTES, marker_of};
use crate::base::ids::{AccountId, ConnectionId};
use crate::budget::memory_accounting::may_have;
use crate::budget::steps::{INTEREST_STEPS, steps_of_text};
use crate::bus::Bus;
use crate::event::turn::Turn;
use crate::registry::api::{INBOX_BYTES_MAX, INBOXES};
use ringbolt_protocol::subject::Pattern;
use std::collections::BTreeSet;

impl Bus {
    /// Sets a marker if a connection is about to subscribe within one inbox, unless a limit is reached.
    #[cold]
    #[inline(never)]
    pub fn mark_inbox(&mut self, id: ConnectionId, account: AccountId, pattern: &str, turn: &mut Turn<'_>) {
        let Some((inbox, _)) = pattern.strip_prefix(INBOXES).and_then(|rest| rest.split_once('.')) else {
            return;
        };
        if self.registry.settings.is_none() || inbox == "*" || inbox.len() > INBOX_BYTES_MAX {
            return;
        }
        let held = &mut self.registry.held;
        let own = held.markers.get(&id).map_or(0, BTreeSet::len) * MARKER_BYTES;
        if may_have(own, MARKER_BYTES, held.bytes(), self.sinks.limits.requests_bytes_max())
            && held.markers.entry(id).or_default().insert((account, inbox.into()))
        {
            held.marker_count += 1;
            self.hold_interest(account, &marker_of(inbox), turn);
        }
    }

    pub(super) fn remove_marker_of(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let held = &mut self.registry.held;
        let Some(own) = held.markers.get_mut(&id) else { return };
        let (account, inbox) = own.pop_first().expect("empty sets are removed");
        if own.is_empty() {
            held.markers.remove(&id);
        }
        held.marker_count -= 1;
        let marker = marker_of(&inbox);
        self.release_interest(account, &marker, turn);
        self.notice_closed_inbox(account, &marker);
    }

    /// Whether any shard or server is known to hold the marker of an inbox.
    pub(super) fn has_marker(&mut self, account: AccountId, inbox: &str) -> bool {
        let marker = marker_of(inbox);
        self.registry.held.holds(account, &marker)
            || self.accounts.known_namespace(account).is_some_and(|own| own.router.has_exact(&marker))
    }

    /// The subject must be a valid pattern without wildcards.
    pub(super) fn hold_interest(&mut self, account: AccountId, subject: &str, turn: &mut Turn<'_>) {
        let holders =
            self.registry.held.subjects.entry(account).or_default().entry(subject.into()).or_default();
        *holders += 1;
        if *holders == 1 {
            self.announce_held(account, subject, 1, turn);
        }
    }

    pub(super) fn release_interest(&mut self, account: AccountId, subject: &str, turn: &mut Turn<'_>) {
        let all = &mut self.registry.held.subjects;
        let subjects = all.get_mut(&account).expect("the subject is held");
        let holders = subjects.get_mut(subject).expect("the subject is held");
        *holders -= 1;
        if *holders == 0 {
            subjects.remove(subject);
            if subjects.is_empty() {
                all.remove(&account);
            }
            self.announce_held(account, subject, 0, turn);
        }
    }

    /// A subscription to the same subject has announced the interest already, and still needs it.
    fn announce_held(&mut self, account: AccountId, subject: &str, count: u32, turn: &mut Turn<'_>) {
        turn.charge(INTEREST_STEPS + steps_of_text(subject.len()));
        let pattern = Pattern::trusted(subject, false);
        if !self.accounts.has(account) {
            self.end_interest_of_removed(account, pattern, None);
        } else if !self.accounts.namespace(account).router.has_local(subject) {
            self.interest_changed(account, pattern, None, (count, true), turn);
        }
    }
}
