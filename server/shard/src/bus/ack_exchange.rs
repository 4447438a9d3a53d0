//! The part of the bus with which ack groups exchange capacity and messages between shards and servers.
//!
//! A message that moves has been published already, and must not pass imports or tracked requests again.
//! [`AckExchange`] borrows only three fields, so it cannot call `Bus::publish`.

use super::sinks::Sinks;
use super::{Bus, ServerIdentity};
use crate::accounts::Accounts;

pub struct AckExchange<'b> {
    pub(super) sinks: &'b mut Sinks,
    pub(super) accounts: &'b mut Accounts,
    pub(super) identity: &'b ServerIdentity,
}

impl Bus {
    pub fn ack_exchange(&mut self) -> AckExchange<'_> {
        AckExchange { sinks: &mut self.sinks, accounts: &mut self.accounts, identity: &self.identity }
    }
}
