//! Applies reloaded settings. Revoked permissions take effect at once; other per-client changes follow over
//! later turns.

use super::client_sweep::ClientSweep;
use super::{ShardState, control_commands};
use crate::auth::Access;
use crate::budget::memory_accounting::MemoryKind;
use crate::clients::Client;
use crate::event::turn::{Turn, UNBOUNDED};
use crate::limits::Limits;
use std::rc::Rc;

impl ShardState {
    #[cold]
    #[inline(never)]
    pub(super) fn change_settings(&mut self, access: &Access, limits: &Limits, turn: &mut Turn<'_>) {
        self.change_limits(limits);
        self.change_access(access, turn);
        self.register_accounts(turn);
        self.begin_sweep(false, turn);
    }

    /// Applies the reloadable limits.
    fn change_limits(&mut self, limits: &Limits) {
        let mut changed = (*self.bus.sinks.limits).clone();
        changed.take_over(limits);
        debug_assert!(
            changed.payload_bytes_max <= changed.outbox_bytes_max,
            "the largest payload must fit an outbox"
        );
        self.closed.forget(changed.closed_connections_max);
        self.bus.sinks.change_limits(Rc::new(changed));
    }

    /// Applies new users and permissions to the connected clients.
    fn change_access(&mut self, access: &Access, turn: &mut Turn<'_>) {
        let before = self.bus.accounts.change(access);
        self.bus.sinks.has_logins = access.has_logins();
        if !before.has_same_users(self.bus.accounts.access()) {
            self.withdrawals.on_reload(&before, &mut self.bus, turn);
            self.mqtt_relay.on_reload(&before, &mut self.bus, turn);
            for client in self.clients.iter_mut_from(0).filter(|client| !client.is_link()) {
                client.sender_mut().change_access(&mut self.bus, turn);
                if let Client::Native(client) = client
                    && !self.bus.accounts.has(client.sender.account)
                {
                    client.unpin_subjects(&mut self.bus);
                }
            }
        }
        self.bus.review_accounts(before.accounts().iter().map(|account| account.number));
        self.for_each_link(|link, bus| link.change_access(bus, turn));
        let bytes = self.bus.accounts.empty_removed(&before);
        self.bus.sinks.memory.subtract(MemoryKind::Interest, bytes);
    }

    /// Starts or restarts the sweep over all clients. `leaving` announces lame duck mode.
    #[cold]
    #[inline(never)]
    pub(super) fn begin_sweep(&mut self, leaving: bool, turn: &mut Turn<'_>) {
        let before = self.sweep.take().unwrap_or_default();
        self.sweep =
            Some(ClientSweep { leaving: leaving || before.leaving, next_slot: 0, next_group: 0, ..before });
        self.run_sweep(self.bus.piece_steps(), turn);
    }

    /// Continues the sweep for part of the turn.
    pub(super) fn continue_sweep(&mut self, turn: &mut Turn<'_>) {
        self.run_sweep(self.budget.min_share(), turn);
    }

    /// Expires grants and rechecks subscriptions for part of the turn.
    pub(super) fn recheck_grants(&mut self, turn: &mut Turn<'_>) {
        turn.allow(self.budget.min_share());
        control_commands::expire(&mut self.clients, &mut self.bus, turn);
        while turn.has_budget()
            && let Some(id) = self.pending_rechecks.pop_front()
        {
            turn.charge(1);
            if self.clients.get_mut(id).is_some_and(|client| !client.recheck_permissions(&mut self.bus, turn))
            {
                self.pending_rechecks.push_back(id);
                break;
            }
        }
        self.budget.spend(turn.taken());
        turn.allow(UNBOUNDED);
    }

    fn run_sweep(&mut self, steps: i64, turn: &mut Turn<'_>) {
        let Some(mut sweep) = self.sweep.take() else { return };
        turn.allow(steps);
        if !self.sweep_clients(&mut sweep, turn) {
            self.sweep = Some(sweep);
        }
        self.budget.spend_at(turn.now, turn.taken());
    }

    /// Sweeps within the budget. Returns whether the sweep is complete.
    fn sweep_clients(&mut self, sweep: &mut ClientSweep, turn: &mut Turn<'_>) -> bool {
        for client in self.clients.iter_mut_from(sweep.next_slot) {
            sweep.next_slot = client.id().slot;
            if !turn.has_budget() || !sweep.visit_client(client, &mut self.bus, turn) {
                return false;
            }
        }
        sweep.next_slot = u32::MAX;
        while turn.has_budget() {
            if sweep.visit_groups(&mut self.bus, turn) {
                return true;
            }
        }
        false
    }
}
