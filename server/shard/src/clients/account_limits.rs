//! The `limits` of accounts in a configuration file. Connections are counted over all shards, so a login to
//! an account that limits them waits until the auth service has given it a *seat*.

use super::Client;
use super::sender::{Sender, Stage};
use crate::auth::account_policy::ClientLimits;
use crate::base::close_reason::CloseReason;
use crate::base::ids::AccountId;
use crate::bus::Bus;
use crate::control::{ControlEvent, Seat};
use crate::event::turn::Turn;

fn limits_of(account: AccountId, bus: &Bus) -> ClientLimits {
    bus.accounts.access().account(account.0).map(|account| account.policy.limits).unwrap_or_default()
}

impl Sender {
    /// Claims the seat that this connection needs in an account, in place of any other. Returns whether the
    /// auth service has yet to decide. Only a login gets an answer if the seat is granted.
    pub fn claim_seat(
        &mut self,
        account: AccountId,
        (is_leaf, is_login): (bool, bool),
        bus: &Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let limits = limits_of(account, bus);
        let limit = if is_leaf { limits.leaf_nodes } else { limits.connections };
        let seat = limit.map(|limit| Seat { account, is_leaf, limit, opened_at: self.opened_at });
        if seat == self.principal.seat() {
            return false;
        }
        self.principal.account_limits.get_or_insert_default().1 = seat;
        turn.effects.notices.push(ControlEvent::Seat { id: self.id, seat, is_login });
        seat.is_some()
    }

    /// Gives up the seat of a closed connection, and any grant that waited for it.
    pub fn release_seat(&mut self, turn: &mut Turn<'_>) {
        if self.principal.account_limits.as_mut().and_then(|limits| limits.1.take()).is_some() {
            let release = ControlEvent::Seat { id: self.id, seat: None, is_login: false };
            turn.effects.notices.extend([release, ControlEvent::Left(self.id)]);
        }
    }

    /// Adopts the account's limits on payloads and subscriptions. Returns whether they changed.
    pub fn take_account_limits(&mut self, bus: &Bus) -> bool {
        let limits = limits_of(self.account, bus);
        let is_changed = limits != self.principal.client_limits();
        if is_changed {
            self.principal.account_limits.get_or_insert_default().0 = limits;
        }
        is_changed
    }
}

impl Client {
    /// Applies reloaded account limits.
    pub fn change_account_limits(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (is_leaf, sender) = (self.is_link(), self.sender_mut());
        let Some(receiver) = bus.sinks.delivery.receivers.get(sender.id).filter(|own| own.open) else {
            return;
        };
        let is_settled = sender.stage == Stage::Ready && sender.principal.pending_auth.is_none();
        // Routes and dialled links have not logged in to an account.
        if !is_settled || !sender.principal.is_announced || !sender.take_account_limits(bus) {
            return;
        }
        sender.claim_seat(sender.account, (is_leaf, false), bus, turn);
        if receiver.subscriptions.count() > sender.principal.subscriptions_max(usize::MAX) {
            self.dismiss(CloseReason::SubscriptionsMax, bus, turn);
        } else if let Client::Native(client) = self {
            client.take_limits(bus.limits());
            client.welcome(0, bus, turn);
        }
    }
}
