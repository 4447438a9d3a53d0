//! Why a message became a dead letter.

use crate::metrics::Counter;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeadLetterReason {
    /// The delivery limit was reached.
    Exhausted,
    /// The deadline passed.
    Expired,
    /// A member sent `+TERM`.
    Rejected,
    /// Several different members failed the message.
    Poison,
    /// There was no subscriber, and the publisher asked for a dead letter. Or a replay found no way.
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

    /// The failure class. `overload` means that the last member timed out or asked for a delay.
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
