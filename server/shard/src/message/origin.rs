//! Names the client that alone may receive a server's answer.
//!
//! A server that answers a request publishes to a subject that the requester chose, so the requester's
//! permissions apply. Only its own shard knows them. If it may not publish to its reply subject, as is usual
//! for an inbox, the request is *private*. So is every task request once clients log in, because its answer
//! has a result or an input. A private request carries its [`Origin`]:
//!
//! | where | as |
//! |---|---|
//! | on the shard that routes the request | a [`Requester`] |
//! | on a link | the last queue name, which other servers ignore |
//! | in an ack group | the header [`PUBLISHER`] |
//! | in streams, the registry and the control plane | part of the reply subject |

use crate::base::ids::{ConnectionId, PublisherId};
use ringbolt_protocol::headers::{self, PUBLISHER};
use std::fmt;

const PRIVATE: &str = "/private";
/// Leaves room for a dozen links that the answer must return on.
const ORIGIN_BYTES_MAX: usize = 1024;
/// On a link, the queue name of a private request, before its origin.
pub const PRIVATE_REQUEST: &str = "$RB.for.";
/// On a link, this queue name and an origin mark the answer to a private request.
pub const PRIVATE_ANSWER: &str = "$RB.result ";

/// A connection of a server. Its text is `[BEHIND,]SERVER/SHARD/SLOT/GENERATION[/private]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin<'a> {
    /// The text of the origin beyond that connection, if it is a link. Otherwise empty.
    pub behind: &'a str,
    /// For a gateway, a reply prefix that names the other cluster. Every server has its own gateway there.
    pub server_id: &'a str,
    pub client: PublisherId,
    /// Only this client's subscriptions may receive the answer.
    pub is_private: bool,
}

impl<'a> Origin<'a> {
    pub fn of(block: &'a [u8]) -> Option<Origin<'a>> {
        Origin::parse(headers::find(block, PUBLISHER)?)
    }

    pub fn parse(text: &'a [u8]) -> Option<Origin<'a>> {
        let text = str::from_utf8(text).ok()?;
        let (behind, last) = text.rsplit_once(',').unwrap_or(("", text));
        let mut parts = last.strip_suffix(PRIVATE).unwrap_or(last).rsplitn(4, '/');
        let generation = parts.next()?.parse().ok()?;
        let connection = ConnectionId { slot: parts.next()?.parse().ok()?, generation };
        let client = PublisherId { shard: parts.next()?.parse().ok()?, connection };
        Some(Origin { behind, server_id: parts.next()?, client, is_private: last.ends_with(PRIVATE) })
    }

    /// Checks the text of a private origin that another server has sent. An invalid one gets no answer.
    pub fn checked(text: &[u8]) -> &str {
        let is_valid = text.len() <= ORIGIN_BYTES_MAX
            && text.iter().all(u8::is_ascii_graphic)
            && Origin::parse(text).is_some_and(|origin| origin.is_private);
        str::from_utf8(text).ok().filter(|_| is_valid).unwrap_or(Requester::NOBODY.behind)
    }
}

impl fmt::Display for Origin<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PublisherId { shard, connection: ConnectionId { slot, generation } } = self.client;
        if !self.behind.is_empty() {
            write!(formatter, "{},", self.behind)?;
        }
        let suffix = if self.is_private { PRIVATE } else { "" };
        write!(formatter, "{}/{shard}/{slot}/{generation}{suffix}", self.server_id)
    }
}

/// Who may receive a server's answer to a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Requester<'a> {
    /// The answer must return on the publisher's connection.
    pub is_publisher: bool,
    /// The text of an [`Origin`] that the message arrived with, or empty.
    pub behind: &'a str,
}

impl<'a> Requester<'a> {
    pub const ANYONE: Requester<'static> = Requester { is_publisher: false, behind: "" };
    pub const PUBLISHER: Requester<'static> = Requester { is_publisher: true, behind: "" };
    /// An origin that no answer is sent to.
    pub const NOBODY: Requester<'static> = Requester::named("-/0/0/0/private");

    pub const fn named(origin: &'a str) -> Requester<'a> {
        Requester { is_publisher: false, behind: origin }
    }

    #[inline]
    pub fn is_private(self) -> bool {
        self.is_publisher || !self.behind.is_empty()
    }
}

/// Splits the queue names of a frame into those of groups and the text of its origin, which may be empty.
#[inline]
pub fn split_queues(queues: &[u8]) -> (&[u8], &str) {
    if !queues.ends_with(PRIVATE.as_bytes()) {
        return (queues, "");
    }
    let start = queues.iter().rposition(|&byte| byte == b' ').map_or(0, |space| space + 1);
    match queues[start..].strip_prefix(PRIVATE_REQUEST.as_bytes()) {
        Some(origin) => (queues[..start].trim_ascii_end(), Origin::checked(origin)),
        None => (queues, ""),
    }
}

/// A reply subject that includes its origin. No client's reply subject has a space.
pub fn private_reply(origin: impl fmt::Display, reply: &[u8]) -> Vec<u8> {
    [format!(" {origin} ").as_bytes(), reply].concat()
}

/// Reverses [`private_reply`]. The origin of any other reply subject is empty.
#[inline]
pub fn split_reply(reply: &str) -> (&str, &str) {
    reply.strip_prefix(' ').and_then(|rest| rest.split_once(' ')).unwrap_or(("", reply))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_reads_back_and_other_text_is_ignored() {
        let client = PublisherId { shard: 3, connection: ConnectionId { slot: 70, generation: 9 } };
        for (behind, is_private) in [("", false), ("", true), ("L/0/1/2/private,M/3/4/5/private", true)] {
            let origin = Origin { behind, server_id: "N/A", client, is_private };
            assert_eq!(Origin::parse(origin.to_string().as_bytes()), Some(origin));
        }
        for text in ["", "N/1/2", "N/1/2/x", "N/70000/2/3", "/private", "N/1/2/3,"] {
            assert_eq!(Origin::parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn only_the_last_queue_name_is_an_origin_and_an_invalid_one_names_nobody() {
        for (queues, groups, origin) in [
            ("a b $RB.for.N/1/2/3/private", "a b", "N/1/2/3/private"),
            ("$RB.for.N/1/2/3/private", "", "N/1/2/3/private"),
            ("$RB.result N/1/2/3/private", "$RB.result N/1/2/3/private", ""),
            ("a $RB.for.N\x0b/1/2/3/private", "a", Requester::NOBODY.behind),
        ] {
            assert_eq!(split_queues(queues.as_bytes()), (groups.as_bytes(), origin));
        }
    }
}
