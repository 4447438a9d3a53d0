//! What a client knows of its stored will.

use crate::base::ids::Nanos;
use crate::bus::mqtt::leases::Lease;

/// A client has this until it has nothing more to do with the slot.
#[derive(Debug, Default)]
pub(super) struct WillSlot {
    pub content: Content,
    pub sequence: u64,
    /// The request that is under way.
    pub request: Option<Request>,
    pub has_been_own: bool,
    /// The store has not taken the will.
    pub is_refused: bool,
    /// The stored will has earlier permissions.
    pub is_outdated: bool,
    /// The lapses of the server's lease when the content was last asked for.
    pub lapses: u32,
    /// The will that this login has found. It is put back unless the login succeeds.
    pub earlier: Vec<u8>,
    /// For the will of another run, its lease and the sequence at which that has stopped.
    pub lapsed: Option<(Lease, u64)>,
    pub publication: Option<Box<Publication>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Content {
    #[default]
    Unknown,
    Empty,
    Earlier,
    Own,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Request {
    Read,
    Fill,
    Empty,
    PutBack,
}

impl WillSlot {
    pub fn of_orphan(sequence: u64, lapsed: (Lease, u64)) -> WillSlot {
        WillSlot { content: Content::Own, sequence, lapsed: Some(lapsed), ..WillSlot::default() }
    }

    pub fn bytes(&self) -> usize {
        size_of::<WillSlot>() + self.earlier.len()
    }
}

#[derive(Debug)]
pub(super) struct Publication {
    pub stage: Stage,
    pub started_at: Nanos,
    /// The sequence that the retained message must have for the will to replace it.
    pub retained_sequence: Option<u64>,
    pub comparisons: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// Reads the retained message. A device may be back under another client id, or in another region.
    Comparing,
    /// It has, so the write only empties the slot.
    Dropping,
    Storing,
    /// The store is full. The write deletes the retained message that the will would have replaced.
    Clearing,
    /// There is none, so the write only empties the slot.
    Emptying,
    /// Reads the slot after a slow write, so that the live copy does not follow a later login.
    Confirming,
}
