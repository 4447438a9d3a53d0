//! Why a message is not delivered any more.

use crate::metrics::Counter;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeadLetterReason {
    /// Delivered as often as it may be.
    Exhausted,
    /// Its deadline passed.
    Expired,
    /// A member said that it never will be done.
    Rejected,
    /// Several members failed it.
    Poison,
    /// Nobody wanted it, and its publisher asked to have it kept from being lost.
    Unroutable,
}

impl DeadLetterReason {
    pub fn name(self) -> &'static str {
        match self {
            DeadLetterReason::Exhausted => "exhausted",
            DeadLetterReason::Expired => "expired",
            DeadLetterReason::Rejected => "rejected",
            DeadLetterReason::Poison => "poison",
            DeadLetterReason::Unroutable => "unroutable",
        }
    }

    /// What kind of failure it is; `overload`: the last member had no time.
    pub fn class(self, overload: bool) -> &'static str {
        match self {
            DeadLetterReason::Exhausted if !overload => "transient",
            DeadLetterReason::Exhausted | DeadLetterReason::Expired => "overload",
            DeadLetterReason::Rejected => "permanent",
            DeadLetterReason::Poison => "poison",
            DeadLetterReason::Unroutable => "transient",
        }
    }

    pub fn counter(self) -> Counter {
        match self {
            DeadLetterReason::Exhausted => Counter::DeadLettersExhausted,
            DeadLetterReason::Expired => Counter::DeadLettersExpired,
            DeadLetterReason::Rejected => Counter::DeadLettersRejected,
            DeadLetterReason::Poison => Counter::DeadLettersPoison,
            DeadLetterReason::Unroutable => Counter::DeadLettersUnroutable,
        }
    }
}
