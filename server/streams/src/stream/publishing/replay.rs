//! Stores the message of a replayed dead letter once, however often the replay is repeated.
//!
//! A message id would add a header block to a job that had none, and would expire with the duplicate window.
//! Instead the reply subject identifies the dead letter, and the stream records it in a bookmark. The command
//! that mirrors use stores the message and moves the bookmark in one step, on replicas of every version.

use crate::base::error::{Error, TOO_MANY};
use crate::context::host::{Incoming, Reply};
use crate::context::turn::Turn;
use crate::machine::command::{Command, Message, Position};
use crate::machine::snapshot::NUMBER_MAX;
use crate::stream::log::Waiter;
use crate::stream::state::Stream;
use std::task::Poll;

const SUFFIX: &str = ".$RP";
/// Dead letters share a bookmark if their sequences differ by a multiple of this.
const BOOKMARKS: u64 = 1024;
/// The error code of a stream that has reached a limit.
const FULL: u16 = 10077;

impl Incoming<'_> {
    /// The reply subject, below `inbox`, for replaying the dead letter with this sequence and timestamp.
    #[doc(hidden)]
    pub fn replay_reply(inbox: &str, sequence: u64, unix_nanos: u64) -> String {
        format!("{inbox}.{sequence}.{unix_nanos}{SUFFIX}")
    }

    #[inline]
    pub(crate) fn is_replay(&self) -> bool {
        self.reply.ends_with(SUFFIX)
    }
}

/// The key of a dead letter's bookmark, and its value once the dead letter is replayed.
fn bookmark(reply: &str) -> Option<(String, Position)> {
    let mut tokens = reply.strip_suffix(SUFFIX)?.rsplit('.');
    let time = tokens.next()?.parse().ok()?;
    let sequence = tokens.next()?.parse().ok().filter(|&sequence| sequence < NUMBER_MAX)?;
    Some((format!(" replayed {}", sequence % BOOKMARKS), Position { created: 0, sequence, time }))
}

impl Stream {
    /// Takes a consumer's message back under the subject that it was stored with.
    #[cold]
    pub fn take_back(&mut self, incoming: &Incoming<'_>, turn: &mut Turn<'_>) {
        let Incoming { subject, headers, payload, .. } = *incoming;
        if self.machine.config.mirror.is_some() {
            let error = Error::new(10003, "a mirror stores only the messages of its origin");
            return self.confirm(&incoming.reply(), 0, &Err(error), turn);
        }
        let message = Message { subject: &subject[1..], headers, payload };
        if !self.replay(message, incoming, turn) {
            self.propose_message(message, incoming.reply(), turn);
        }
    }

    /// Returns false, and does nothing, unless a server has identified the message as a dead letter's.
    #[cold]
    pub fn replay(&mut self, message: Message<'_>, incoming: &Incoming<'_>, turn: &mut Turn<'_>) -> bool {
        let Some((key, at)) = bookmark(incoming.reply).filter(|_| turn.host.is_internal(incoming.asker))
        else {
            return false;
        };
        let after = self.machine.counters.positions.get(&key).copied().unwrap_or_default();
        if after == at {
            self.confirm_replay(&incoming.reply(), turn);
        } else if let Poll::Ready(Err(error)) = self.machine.precheck(turn.clock.unix, message)
            // The command itself checks for room, after the commands that may free some.
            && error.err_code != FULL
        {
            self.confirm(&incoming.reply(), 0, &Err(error), turn);
        } else {
            let command = Command::Copy { origin: &key, after, at, message };
            self.log.propose(turn.clock.unix, &command, Waiter::Publisher(incoming.reply()));
        }
        true
    }

    /// Answers a replay that stored nothing, because it or another dead letter had moved the bookmark.
    #[cold]
    pub fn confirm_replay(&self, reply: &Reply, turn: &mut Turn<'_>) {
        let Some((key, at)) = bookmark(&reply.subject) else { return };
        let is_duplicate = self.machine.counters.positions.get(&key) == Some(&at);
        self.confirm(reply, 0, &if is_duplicate { Ok(Some(0)) } else { Err(TOO_MANY) }, turn);
    }
}
