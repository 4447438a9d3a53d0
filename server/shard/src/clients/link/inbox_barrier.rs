//! Keeps a reply from another region from overtaking the announcement of its inbox.
//!
//! A request leaves through one shard, and its reply may return through another that the announcement has not
//! reached. A matching subscription proves nothing, because it may be an observer's. That shard therefore
//! pauses the link until all shards have confirmed a note, at most once for each piece of input. Each
//! confirmation follows the earlier announcements of its shard.

use crate::bus::Bus;
use crate::cluster::gateway::ReplyPrefix;
use crate::cluster::link::Link;
use crate::event::turn::Turn;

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
        link: &Link,
        subject: &[u8],
        following: usize,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        if link.is_leaf() || bus.limits().shards == 1 || bus.ignores_backpressure {
            return false;
        }
        if self.received - following as u64 > self.covered {
            // A reply has this server's prefix because its inbox was new.
            let own = bus.sinks.links.reply_prefix;
            if ReplyPrefix::split(subject).is_none_or(|(prefix, _)| Some(prefix) != own) {
                return false;
            }
            self.covered = self.received;
            self.sequence = bus.sinks.send_barrier(turn);
        }
        bus.sinks.pause_until_confirmed(link.id.connection, self.sequence, turn)
    }
}
