//! Reuses one subject's match set for similar subjects, such as the replies to one inbox or the keys of one
//! bucket. Each of those is used about once, so the subject cache would not help.

use ringbolt_protocol::swar;

/// The subjects that match the same wildcard patterns as a given one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Alike {
    /// They begin with this many of its bytes, which end in a dot. `None` if nothing is known.
    pub(super) prefix_bytes: Option<usize>,
    /// Any number of tokens may follow the prefix. Otherwise one does.
    pub(super) has_any_depth: bool,
    /// A pattern without wildcards may equal one of them, which the caller must check.
    pub(super) may_have_exact: bool,
}

impl Alike {
    /// Whether `other` is such a subject for `matched`, provided that it has no empty token.
    #[inline]
    pub fn includes(self, matched: &str, other: &str) -> bool {
        let Some((prefix, rest)) =
            self.prefix_bytes.and_then(|bytes| other.as_bytes().split_at_checked(bytes))
        else {
            return false;
        };
        swar::same(prefix, &matched.as_bytes()[..prefix.len()])
            && !rest.is_empty()
            && (self.has_any_depth || !swar::contains(rest, b'.'))
    }
}
