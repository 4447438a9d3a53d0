//! Totals the memory of the ack groups that have messages.

use super::group::Group;
use crate::base::ids::AccountId;

/// Group overhead up to this size does not count toward the message limit.
const OVERHEAD_BYTES_FREE: usize = 64 << 10;

/// Covers only the groups that have messages.
#[derive(Default, Debug)]
pub struct Usage {
    /// Memory excluding messages and members.
    overhead_bytes: usize,
    /// That memory plus the messages, by account number.
    by_account: Vec<usize>,
}

impl Usage {
    /// The group overhead that counts toward the message limit.
    pub fn bounded_overhead_bytes(&self) -> usize {
        self.overhead_bytes.saturating_sub(OVERHEAD_BYTES_FREE)
    }

    pub fn of_account(&self, account: AccountId) -> usize {
        self.by_account.get(usize::from(account.0)).copied().unwrap_or(0)
    }

    /// Sets a group's message bytes.
    #[inline]
    pub fn resize(&mut self, group: &mut Group, bytes: usize) {
        let [before, after] = [group.bytes, bytes].map(|it| if it > 0 { group.overhead_bytes() } else { 0 });
        self.overhead_bytes = self.overhead_bytes - before + after;
        let account = usize::from(group.account.0);
        if account >= self.by_account.len() {
            self.by_account.resize(account + 1, 0);
        }
        self.by_account[account] = self.by_account[account] - (group.bytes + before) + bytes + after;
        group.bytes = bytes;
    }

    /// Verifies the totals by recounting.
    pub fn check<'a>(&self, groups: impl Iterator<Item = &'a Group>) {
        let (mut overhead_bytes, mut by_account) = (0, vec![0; self.by_account.len()]);
        for group in groups.filter(|group| group.bytes > 0) {
            overhead_bytes += group.overhead_bytes();
            by_account[usize::from(group.account.0)] += group.bytes + group.overhead_bytes();
        }
        assert_eq!(self.overhead_bytes, overhead_bytes, "memory of groups that have messages");
        assert_eq!(self.by_account, by_account, "memory of accounts");
    }
}
