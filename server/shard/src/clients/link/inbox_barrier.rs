//! Keeps a reply from another region from overtaking the announcement of its inbox.
//!
//! A request leaves through one shard, and its reply may return through another that the announcement has not
//! reached. That shard then pauses the link until all shards have confirmed a note. Each confirmation follows
//! the earlier announcements of its shard.

use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::cluster::gateway::ReplyPrefix;
use crate::cluster::link::{Link, Place};
use crate::event::turn::Turn;
use ringbolt_protocol::nats::link::Head;

#[derive(Debug, Default)]
pub(super) struct InboxBarrier {
    /// The bytes of the link's input up to the end of the piece that is being handled.
    pub received: u64,
    /// The value of `received` when the last note was sent, and the sequence of that note.
    covered: u64,
    sequence: u64,
}

impl InboxBarrier {
    /// Pauses the link if a message must wait. `following` counts the received bytes behind the message.
    #[cold]
    #[inline(never)]
    pub fn holds(
        &mut self,
        (link, head): (&Link, &Head<'_>),
        following: usize,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        if link.is_leaf() || bus.limits().shards == 1 || bus.ignores_backpressure {
            return false;
        }
        if self.received - following as u64 > self.covered {
            if may_lack_inbox(link, head, bus, turn) != Some(true) {
                return false;
            }
            self.covered = self.received;
            self.sequence = bus.send_barrier(turn);
        }
        bus.pause_until_confirmed(link.id.connection, self.sequence, turn)
    }
}

/// A reply has a prefix because its inbox was new. `None` for any message but such a reply to this server.
fn may_lack_inbox(link: &Link, head: &Head<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> Option<bool> {
    let links = &bus.sinks.links;
    let (_, inbox) =
        ReplyPrefix::split(head.subject).filter(|&(prefix, _)| Some(prefix) == links.reply_prefix)?;
    let name =
        if let Place::Pinned(name) = &link.place { name } else { str::from_utf8(head.account).ok()? };
    let account = *links.numbers.get(name)?;
    turn.charge(2 * steps_of_text(inbox.len()));
    if !links.recent.may_match(account, inbox, turn.now) {
        return Some(true);
    }
    let namespace = bus.accounts.known_namespace(account)?;
    let subject = namespace.subjects.resolve_relaxed(inbox)?;
    let (.., found) = namespace.match_set(subject);
    turn.charge(found.walk_steps());
    Some(found.plain.is_empty() && found.remote.is_empty() && found.peers.is_empty())
}
