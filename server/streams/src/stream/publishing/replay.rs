//! Stores the message of a replayed dead letter once, however often the replay is repeated.
//!
//! A message id would add a header block to a job that had none, and would expire with the duplicate window.
//! Instead the reply subject identifies the dead letter, and the stream records it in a bookmark. The command
//! that mirrors use stores the message and moves the bookmark in one step, on replicas of every version.

use crate::base::codes;
use crate::base::error::{Error, TOO_MANY_REQUESTS};
use crate::context::host::Incoming;
use crate::context::input::Input;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::machine::bookmarks::{Bookmark, REPLAYS};
use crate::machine::command::{Command, Message, Position};
use crate::machine::snapshot::NUMBER_MAX;
use crate::stream::state::Stream;
use crate::stream::waiters::Waiter;
use std::task::Poll;

const SUFFIX: &str = ".$RP";
/// Dead letters share a bookmark if their sequences differ by a multiple of this.
const BOOKMARKS: u64 = 1024;
/// The error code of a stream that has reached a limit.
const FULL: u16 = codes::STORE_FAILED;

impl Incoming<'_> {
    /// The reply subject, below `inbox`, for replaying the dead letter with this sequence and timestamp.
    #[doc(hidden)]
    pub fn replay_reply(inbox: &str, sequence: u64, unix_nanos: u64) -> String {
        format!("{inbox}.{sequence}.{unix_nanos}{SUFFIX}")
    }
}

impl Input<'_> {
    #[inline]
    pub fn has_replay_bookmark(&self) -> bool {
        self.reply.ends_with(SUFFIX)
    }
}

/// A dead letter's bookmark, and its value once the dead letter is replayed.
fn bookmark(reply: &str) -> Option<(Bookmark<Position>, Position)> {
    let mut tokens = reply.strip_suffix(SUFFIX)?.rsplit('.');
    let time = tokens.next()?.parse().ok()?;
    let sequence = tokens.next()?.parse().ok().filter(|&sequence| sequence < NUMBER_MAX)?;
    Some((REPLAYS.of(&(sequence % BOOKMARKS)), Position { created: 0, sequence, time }))
}

impl Stream {
    /// Stores a consumer's dead-lettered message again under its stored subject, without the subject
    /// transform.
    #[cold]
    pub fn publish_with_stored_subject(&mut self, input: &Input<'_>, turn: &mut Turn<'_>) {
        let Input { subject, headers, payload, .. } = *input;
        if self.machine.config.mirror.is_some() {
            let error = Error::new(codes::BAD_REQUEST, "a mirror stores only the messages of its origin");
            return self.confirm(&input.reply(), 0, &Err(error), turn);
        }
        let message = Message { subject, headers, payload };
        if !self.replay(message, input, turn) {
            self.propose_message(message, input.client, input.reply, turn);
        }
    }

    /// Handles the replay of a dead letter. Returns false, and does nothing, unless a server has marked the
    /// message as a replay.
    #[cold]
    pub fn replay(&mut self, message: Message<'_>, input: &Input<'_>, turn: &mut Turn<'_>) -> bool {
        let Some((bookmark, at)) = bookmark(input.reply).filter(|_| turn.is_internal(input.client)) else {
            return false;
        };
        let after = bookmark.get(&self.machine.counters.positions).unwrap_or_default();
        if after == at {
            self.confirm_replay(&input.reply(), turn);
        } else if let Poll::Ready(Err(error)) = self.machine.precheck(turn.clock.unix, message)
            // The command checks the limits when it is applied, after earlier commands that may free space.
            && error.err_code != FULL
        {
            self.confirm(&input.reply(), 0, &Err(error), turn);
        } else {
            let command = Command::Copy { origin: bookmark.name(), after, at, message };
            self.log.propose(turn.clock.unix, &command, Waiter::Publisher(input.reply()));
        }
        true
    }

    /// Replies to a replay that stored nothing, because an earlier attempt or another dead letter had moved
    /// the bookmark.
    #[cold]
    pub fn confirm_replay(&self, reply: &Reply, turn: &mut Turn<'_>) {
        let Some((bookmark, at)) = bookmark(&reply.subject) else { return };
        let is_duplicate = bookmark.get(&self.machine.counters.positions) == Some(at);
        self.confirm(reply, 0, &if is_duplicate { Ok(Some(0)) } else { Err(TOO_MANY_REQUESTS) }, turn);
    }
}
