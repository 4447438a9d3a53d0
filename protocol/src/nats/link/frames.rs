//! Operations and their fields.

/// The variant of the protocol on one connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Framing {
    Leaf,
    Route {
        /// The connection serves one account, which frames do not name.
        is_pinned: bool,
        /// `LS-` names the origin cluster. Both sides have announced `lnocu`.
        unsubscribes_by_origin: bool,
    },
}

impl Framing {
    pub(super) fn names_account(self) -> bool {
        matches!(self, Framing::Route { is_pinned: false, .. })
    }
}

/// An operation of either side.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op<'a> {
    /// The payload starts with the header block.
    Message(Head<'a>, &'a [u8]),
    Interest(Interest<'a>),
    /// JSON for [`super::Info`].
    Info(&'a [u8]),
    /// JSON for [`super::Connect`].
    Connect(&'a [u8]),
    Error(&'a [u8]),
    Ping,
    Pong,
    /// `+OK`, `A+` or `A-`.
    Ignored,
}

/// The line of `RMSG`, `LMSG` or `HMSG`. Absent fields are empty.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Head<'a> {
    /// On a route, the leaf cluster that the message came from.
    pub origin: &'a [u8],
    pub account: &'a [u8],
    pub subject: &'a [u8],
    pub reply: &'a [u8],
    /// The queue groups that the receiver serves. [`words`] separates them.
    pub queues: &'a [u8],
    pub header_bytes: usize,
}

/// `RS+`, `RS-`, `LS+` or `LS-`. Absent fields are empty.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Interest<'a> {
    /// On a route, the leaf cluster that has the subscribers.
    pub origin: &'a [u8],
    pub account: &'a [u8],
    pub pattern: &'a [u8],
    pub queue: &'a [u8],
    /// The number of members of a queue group, 1 for plain interest, and 0 when the interest ends.
    pub weight: u32,
}

#[inline]
pub(super) fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

/// Splits arguments at spaces, tabs and line ends.
pub fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|&byte| is_blank(byte)).filter(|word| !word.is_empty())
}

/// Whether a text can be written as one argument.
pub fn is_word(text: &[u8]) -> bool {
    !text.is_empty() && !text.iter().any(|&byte| is_blank(byte))
}

/// The connection of a pool on which a server announces an account's interest: FNV-1a of its name.
pub fn pool_index(account: &str, pool_size: u16) -> u16 {
    let hash = account
        .bytes()
        .fold(0x811c_9dc5, |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    (hash % u32::from(pool_size.max(1))) as u16
}

/// Splits the reply subject of a JetStream delivery into the ack subject and the stored subject.
///
/// A delivery crosses a link under its consumer's deliver subject, with the stored subject after an `@` in
/// the reply. Stream and consumer names may contain `@`, so the search starts after the eighth dot.
#[inline]
pub fn split_delivery_reply(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    if !reply.starts_with(b"$JS.ACK.") {
        return None;
    }
    let from = memchr::memchr_iter(b'.', reply).nth(7)?;
    let at = from + memchr::memchr(b'@', &reply[from..])?;
    Some((&reply[..at], &reply[at + 1..]))
}
