//! The part that a stream's leader plays for tasks.

use super::feed::Feed;
use super::ledger::state::Ledger;

#[derive(Debug)]
pub enum Role {
    Ledger(Box<Ledger>),
    Feed(Box<Feed>),
}

impl Role {
    pub fn bytes(&self) -> usize {
        match self {
            Role::Ledger(ledger) => ledger.bytes(),
            Role::Feed(feed) => feed.bytes(),
        }
    }

    pub fn check(&self) {
        match self {
            Role::Ledger(ledger) => ledger.check(),
            Role::Feed(feed) => feed.check(),
        }
    }
}
