//! Turns the bytes of one socket into calls of a load.

use super::answers::REFUSED;
use super::load::{Change, Load};
use super::session::{Session, State};
use crate::dialect::{Incoming, Message, mqtt, nats};
use crate::transport::printable;

/// The least a parse of an unfinished beginning is given more to go on.
const PARTIAL_STEP_BYTES: usize = 512;

/// What is known of the input of one socket.
///
/// It parses where the bytes lie, and copies only an operation that is cut in two. It answers pings and flow
/// control itself, so a load hears only messages, refusals and confirmations.
#[derive(Default)]
pub(super) struct Parser {
    /// The beginning of something whose end has not arrived.
    partial: Vec<u8>,
    /// The number that a NATS server has given the connection, if that is wanted.
    pub client_id: Option<Option<u64>>,
    /// Why the server will close the connection.
    pub last_words: Option<String>,
}

impl Parser {
    pub fn new(wants_client_id: bool) -> Parser {
        Parser { client_id: wants_client_id.then_some(None), ..Parser::default() }
    }

    /// Takes bytes of the selected connection, cut anywhere.
    #[inline]
    pub fn take(
        &mut self,
        bytes: &[u8],
        session: &mut Session,
        load: &mut (impl Load + ?Sized),
    ) -> Result<(), String> {
        let mut rest =
            if self.partial.is_empty() { bytes } else { self.finish_partial(bytes, session, load)? };
        while !rest.is_empty() {
            let Some(length) = self.take_one(rest, session, load)? else {
                self.partial.extend_from_slice(rest);
                break;
            };
            rest = &rest[length..];
        }
        Ok(())
    }

    /// Completes what an earlier buffer began, and returns the bytes behind it.
    fn finish_partial<'b>(
        &mut self,
        bytes: &'b [u8],
        session: &mut Session,
        load: &mut (impl Load + ?Sized),
    ) -> Result<&'b [u8], String> {
        let mut partial = std::mem::take(&mut self.partial);
        let (before, mut step, mut rest) = (partial.len(), PARTIAL_STEP_BYTES, bytes);
        while !rest.is_empty() {
            let more;
            (more, rest) = rest.split_at(step.min(rest.len()));
            partial.extend_from_slice(more);
            step *= 2;
            if let Some(length) = self.take_one(&partial, session, load)? {
                partial.clear();
                rest = &bytes[length - before..];
                break;
            }
        }
        self.partial = partial;
        Ok(rest)
    }

    /// Handles the first operation if it is whole, and returns its length.
    #[inline(always)]
    fn take_one(
        &mut self,
        input: &[u8],
        session: &mut Session,
        load: &mut (impl Load + ?Sized),
    ) -> Result<Option<usize>, String> {
        // The result is large, and is read where the parser has written it.
        let parsed = session.dialect.parse(input);
        let (incoming, length) = match &parsed {
            Ok(Some((incoming, length))) => (incoming, *length),
            Ok(None) => return Ok(None),
            Err(error) => return Err(format!("invalid data from the server: {error}")),
        };
        match incoming {
            Incoming::Message(message) => pass_on(message, session, load)?,
            Incoming::Unacknowledged(id, message) => {
                mqtt::acknowledge(*id, session.out());
                pass_on(message, session, load)?;
            }
            &Incoming::Batch(subscription, messages) => {
                for payload in messages.payloads() {
                    pass_on(&Message { subscription, payload, ..Message::default() }, session, load)?;
                }
            }
            Incoming::InForce => confirm(session, load),
            Incoming::Ping => session.dialect.pong(session.out()),
            Incoming::Refused(words) => load.refused(words, session)?,
            Incoming::Closing(words) => self.last_words = Some(format!("{REFUSED}{}", printable(words))),
            Incoming::Other => {
                if let Some(id @ None) = &mut self.client_id {
                    *id = nats::info(input).and_then(|info| info["client_id"].as_u64());
                }
            }
        }
        Ok(Some(length))
    }
}

/// The server has answered a barrier, of which the first ends the login.
fn confirm(session: &mut Session, load: &mut (impl Load + ?Sized)) {
    let connection = session.selected();
    let line = &mut session.lines[connection];
    if line.state == State::LoggingIn {
        line.state = State::Ready;
    } else if let Some((messages @ 1.., due)) = line.barriers.pop_front() {
        load.notice(Change::Confirmed { messages, due }, session);
    }
}

#[inline(always)]
fn pass_on(
    message: &Message<'_>,
    session: &mut Session,
    load: &mut (impl Load + ?Sized),
) -> Result<(), String> {
    // Flow control, or a heartbeat.
    if message.headers.starts_with(b"NATS/1.0 100") {
        message.reply.iter().for_each(|reply| session.send(reply, None, b"", b""));
        return Ok(());
    }
    let connection = session.selected();
    match load.hear(message, session) {
        // A wrong answer ends no silence: an outage begins at the last right one.
        Ok(()) => session.heard_at = session.now,
        Err(fault) if session.is_drill => {
            session.is_troubled = true;
            let is_new_leader = message.headers.starts_with(b"NATS/1.0 409");
            let first = if is_new_leader { &mut session.leader_change } else { &mut session.wrong_answer };
            first.get_or_insert(fault);
            load.notice(Change::WrongAnswer, session);
        }
        Err(fault) => return Err(fault),
    }
    session.select(connection);
    Ok(())
}
