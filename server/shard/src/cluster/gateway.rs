//! What a link knows about gateways, and the prefix with which a reply finds its way between clusters.
//!
//! A request and the interest in its reply take different connections, so the request can arrive first. Its
//! reply subject then gets the prefix `_GR_.CLUSTER.SERVER.`, with hashes that name the requester's server.

use crate::base::ids::{AccountId, Nanos};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

const GATEWAY_REPLIES: &[u8] = b"_GR_.";
/// A hub announces this pattern, so that its leaf nodes return prefixed replies.
pub const GATEWAY_REPLY_PATTERN: &str = "_GR_.>";
const HASH_BYTES: usize = 6;
pub const PREFIX_BYTES: usize = GATEWAY_REPLIES.len() + 2 * (HASH_BYTES + 1);
/// As in nats-server, announced interest is taken to have arrived after this time.
pub const REPLY_NANOS: u64 = 2_000_000_000;
const RECENT_SLOTS: usize = 4096;

/// The hash of a cluster's name or a server's id.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct NameHash([u8; HASH_BYTES]);

impl NameHash {
    pub fn of(name: &str) -> NameHash {
        const DIGITS: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
        let digest = Sha256::digest(name);
        NameHash(std::array::from_fn(|index| DIGITS[usize::from(digest[index]) % DIGITS.len()]))
    }
}

/// The server that a prefixed reply must reach.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ReplyPrefix {
    pub cluster: NameHash,
    pub server: NameHash,
}

impl ReplyPrefix {
    #[inline]
    pub fn starts(subject: &[u8]) -> bool {
        subject.starts_with(GATEWAY_REPLIES)
    }

    /// Splits a subject into its prefix and the subject that the requester chose.
    #[inline]
    pub fn split(subject: &[u8]) -> Option<(ReplyPrefix, &[u8])> {
        let rest = subject.get(PREFIX_BYTES..).filter(|rest| !rest.is_empty())?;
        Some((ReplyPrefix::parse(&subject[..PREFIX_BYTES])?, rest))
    }

    #[inline]
    pub fn parse(prefix: &[u8]) -> Option<ReplyPrefix> {
        let (cluster, server) = prefix.strip_prefix(GATEWAY_REPLIES)?.split_at_checked(HASH_BYTES + 1)?;
        let hash = |token: &[u8]| {
            let digits =
                token.strip_suffix(b".").filter(|digits| digits.iter().all(u8::is_ascii_alphanumeric));
            Some(NameHash(digits?.try_into().ok()?))
        };
        Some(ReplyPrefix { cluster: hash(cluster)?, server: hash(server)? })
    }

    pub fn before(self, subject: &[u8]) -> Vec<u8> {
        [GATEWAY_REPLIES, &self.cluster.0, b".", &self.server.0, b".", subject].concat()
    }

    pub fn text(self) -> String {
        String::from_utf8_lossy(&self.before(b"")).into_owned()
    }
}

/// The part of a link that concerns gateways.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct GatewayState {
    /// The link is a gateway, or a route between two servers with gateways. Prefixes cross it unchanged.
    pub is_in_supercluster: bool,
    /// The cluster at the other end of a gateway.
    pub cluster: String,
    /// The hash of that cluster, or of a route's peer.
    pub hash: NameHash,
    /// Queue groups go to the outbound gateway with the shortest round trip.
    pub round_trip_nanos: Cell<u64>,
    /// The peer of an outbound gateway has streams itself. Any other passes on what its routes announce.
    pub has_streams: bool,
    /// When the interest of its cluster's streams last changed, until the link's shard has acted on that.
    #[serde(skip)]
    pub streams_changed_at: Cell<Option<Nanos>>,
    /// It has announced all streams of its cluster.
    pub has_listed_streams: Cell<bool>,
    /// The accounts that an inbound gateway has switched to interest-only mode. Only its shard keeps them.
    #[serde(skip)]
    pub accounts: RefCell<BTreeSet<AccountId>>,
}

/// When interest was last added, by a hash of its account and its tokens before the first wildcard. A
/// collision only gives a reply subject a prefix that it does not need.
#[derive(Debug, Default)]
pub struct RecentInterest {
    /// When each slot's interest stops being recent. Empty on a server without gateways.
    slots: Vec<Nanos>,
    latest: Nanos,
}

/// The slots of a subject's first zero tokens, its first one, and so on.
fn slots_of<'s>(account: AccountId, tokens: impl Iterator<Item = &'s [u8]>) -> impl Iterator<Item = usize> {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let first = account.0.to_le_bytes().into_iter().fold(0x811c_9dc5, step);
    let longer = tokens.scan(first, move |hash, token| {
        *hash = token.iter().copied().fold(step(*hash, b'.'), step);
        Some(*hash)
    });
    std::iter::once(first).chain(longer).map(|hash| (hash >> 16 ^ hash) as usize % RECENT_SLOTS)
}

impl RecentInterest {
    pub fn add(&mut self, account: AccountId, pattern: &str, now: Nanos) {
        self.slots.resize(RECENT_SLOTS, Nanos(0));
        self.latest = Nanos(now.0 + REPLY_NANOS);
        let stem = pattern.split('.').take_while(|token| !matches!(*token, "*" | ">")).map(str::as_bytes);
        let slot = slots_of(account, stem).last().expect("the empty stem has a slot");
        self.slots[slot] = self.latest;
    }

    /// Whether other clusters may not know of the interest in a subject yet.
    pub fn may_match(&self, account: AccountId, subject: &[u8], now: Nanos) -> bool {
        now < self.latest
            && slots_of(account, subject.split(|&byte| byte == b'.')).any(|slot| now < self.slots[slot])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_has_the_hashes_of_nats_server() {
        let prefix = ReplyPrefix { cluster: NameHash::of("east"), server: NameHash::of("east") };
        let subject = prefix.before(b"inbox.1");
        assert_eq!(subject, b"_GR_.jXch21.jXch21.inbox.1");
        assert_eq!(ReplyPrefix::split(&subject), Some((prefix, &b"inbox.1"[..])));
        for end in 0..=PREFIX_BYTES {
            assert_eq!(ReplyPrefix::split(&subject[..end]), None);
        }
        assert_eq!(ReplyPrefix::split(b"_GR_.jXch2.1jXch21.a"), None);
    }

    #[test]
    fn interest_is_recent_for_two_seconds() {
        for pattern in ["in.a.b", "in.a.*", "in.>", "*.a.b", ">"] {
            let (mut recent, account) = (RecentInterest::default(), AccountId::GLOBAL);
            assert!(!recent.may_match(account, b"in.a.b", Nanos(1)));
            recent.add(account, pattern, Nanos(1));
            assert!(recent.may_match(account, b"in.a.b", Nanos(REPLY_NANOS)), "{pattern}");
            assert!(!recent.may_match(account, b"in.a.b", Nanos(1 + REPLY_NANOS)), "{pattern}");
            assert_eq!(recent.may_match(account, b"out", Nanos(2)), !pattern.starts_with("in"));
        }
    }
}
