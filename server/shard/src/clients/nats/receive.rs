//! Splits NATS input into operations. Complete ones are read in place, and split ones are reassembled.

use super::NatsClient;
use super::publish::usual_publish;
use crate::base::close_reason::CloseReason;
use crate::budget::steps::{CONNECT_STEPS, steps_of, steps_of_text};
use crate::bus::Bus;
use crate::clients::admission::Publisher;
use crate::clients::rate_limit::{Load, Metered};
use crate::clients::sender::{Screened, Stage};
use crate::event::turn::Turn;
use crate::monitoring::incidents::Severity;
use bytes::Bytes;
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::nats::{Command, ParseError, ParseLimits, Parsed, encode, parse};

/// Bytes of invalid input that are logged.
const SNIPPET_BYTES: usize = 32;

impl NatsClient {
    /// Processes input within the budget. Returns the number of trailing bytes left for a later turn.
    pub fn receive(&mut self, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        let whole = if self.sender.partial().is_empty() {
            Ok(Some(input))
        } else {
            self.finish_operation(input, bus, turn)
        };
        let rest = match whole {
            Ok(Some(rest)) if !turn.has_budget() => Ok(rest),
            Ok(Some(whole)) => self.whole_operations(whole, bus, turn),
            Ok(None) => return 0,
            Err(error) => Err(error),
        };
        match rest {
            Ok([]) => {}
            Ok(rest) if !turn.has_budget() => return rest.len(),
            Ok(rest) => return self.begin(rest, bus, turn),
            Err(error) => {
                let reason = match error {
                    ParseError::PayloadTooLarge => CloseReason::PayloadTooLarge,
                    ParseError::LineTooLong => CloseReason::LineTooLong,
                    ParseError::ClientError => CloseReason::ClientError,
                    _ => CloseReason::ProtocolError,
                };
                self.close(reason, error.answer(), bus, turn);
            }
        }
        0
    }

    /// Logs the parse error that closes a connection.
    #[cold]
    fn report_unparsed(&self, error: ParseError, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) {
        let log_line = || match error {
            ParseError::PayloadTooLarge => {
                format!("maximum payload exceeded: more than {}", self.limits.payload_bytes_max)
            }
            ParseError::LineTooLong => error.to_string(),
            _ => {
                // Stop before JSON, which may contain passwords.
                let ends = |byte: &u8| matches!(byte, b'{' | b'\r' | b'\n');
                let line = input.split(ends).next().unwrap_or_default();
                let beginning = encode::quoted(&line[..line.len().min(SNIPPET_BYTES)]);
                format!("Client parser ERROR: {error}, proto='{beginning}'")
            }
        };
        bus.incidents.report(self.sender.id, Severity::Error, true, log_line, turn);
    }

    fn close_unless(&mut self, kept: bool, bus: &mut Bus, turn: &mut Turn<'_>) {
        if !kept {
            let reason = CloseReason::UnadmittedBytes;
            self.close(reason, reason.nats(), bus, turn);
        }
    }

    /// Buffers an incomplete operation. Returns the number of bytes left for a later turn.
    #[cold]
    #[inline(never)]
    fn begin(&mut self, rest: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        let needed = self.bytes_needed(rest);
        if !self.sender.has_room_for(needed, bus, turn) {
            return rest.len();
        }
        let kept = self.sender.begin(rest, needed, bus);
        self.close_unless(kept, bus, turn);
        0
    }

    /// The full length of the operation that starts in `rest`, or 0 if not yet known.
    fn bytes_needed(&self, rest: &[u8]) -> usize {
        match parse(rest, &self.limits) {
            Ok(Parsed::IncompletePayload { bytes_needed }) => bytes_needed,
            _ => 0,
        }
    }

    /// Handles the whole operations at the start of `input`; returns the unfinished rest.
    fn whole_operations<'i>(
        &mut self,
        mut input: &'i [u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<&'i [u8], ParseError> {
        let mut limits = self.limits;
        let mut previous: &[u8] = b"";
        while !input.is_empty() {
            let usual = if self.sender.stage == Stage::Ready { usual_publish(input, &limits) } else { None };
            if let Some((publish, consumed)) = &usual
                && *consumed < input.len()
                && let ran @ 1.. = self.run((publish, *consumed), previous, input, bus, turn)
            {
                if !bus.sinks.delivery.is_open(self.sender.id) {
                    return Ok(&[]);
                }
                previous = b"";
                input = &input[ran..];
                if turn.has_budget() {
                    continue;
                }
                break;
            }
            if !self.sender.is_fast_path {
                match self.screen(input, (usual.as_ref(), &limits), bus, turn) {
                    Screened::Pass => {}
                    Screened::Wait => break,
                    Screened::Skip(bytes) if turn.has_budget() => {
                        input = &input[bytes..];
                        continue;
                    }
                    Screened::Skip(bytes) => return Ok(&input[bytes..]),
                }
            }
            if let Some((publish @ Publish { subject: SubjectRef::Literal(subject), .. }, consumed)) = &usual
            {
                turn.charge(steps_of(*consumed) + steps_of_text(publish.header_bytes as usize));
                self.publish_one(publish, None, bus, turn);
                if !bus.sinks.delivery.is_open(self.sender.id) {
                    return Ok(&[]);
                }
                previous = if publish.header_bytes == 0 { subject } else { b"" };
                input = &input[*consumed..];
            } else {
                let parsed = parse(input, &limits);
                let parsed = parsed.inspect_err(|error| self.report_unparsed(*error, input, bus, turn))?;
                let Parsed::Command { command, consumed } = parsed else { break };
                debug_assert!((1..=input.len()).contains(&consumed), "invalid consumed length");
                if !self.operation(&command, consumed, None, bus, turn) {
                    return Ok(&[]);
                }
                limits = self.limits;
                previous = b"";
                input = &input[consumed..];
            }
            if bus.sinks.may_have_block {
                input = &input[self.blocks(input, bus, turn)..];
                if !bus.sinks.delivery.is_open(self.sender.id) {
                    return Ok(&[]);
                }
            }
            if !turn.has_budget() {
                break;
            }
        }
        Ok(input)
    }

    /// Completes and handles the operation begun earlier. Returns the input after it, or `None` when all
    /// input is used up or the connection takes no more.
    fn finish_operation<'i>(
        &mut self,
        mut input: &'i [u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<Option<&'i [u8]>, ParseError> {
        if self.sender.stage == Stage::Verifying {
            return Ok(Some(input));
        }
        let (mut partial, received) = (self.sender.take_partial(bus), input);
        let limits = self.previous_limits.as_deref().copied().unwrap_or(self.limits);
        loop {
            let parsed = parse(&partial, &limits);
            let parsed = parsed.inspect_err(|error| self.report_unparsed(*error, &partial, bus, turn))?;
            let needed = match parsed {
                Parsed::Command { consumed, .. } => {
                    debug_assert_eq!(consumed, partial.len(), "reassembled too many bytes");
                    break;
                }
                Parsed::IncompleteLine => {
                    input.iter().position(|&byte| byte == b'\n').map_or(input.len(), |place| place + 1)
                }
                Parsed::IncompletePayload { bytes_needed } => {
                    debug_assert!(bytes_needed > partial.len(), "incomplete input needs more bytes");
                    let large = bytes_needed >= bus.limits().gathered_bytes_min;
                    if large && partial.capacity() < bytes_needed && !input.is_empty() {
                        if !self.sender.has_room_for(bytes_needed, bus, turn) {
                            let kept = self.sender.put_back(partial, bus);
                            self.close_unless(kept, bus, turn);
                            return Ok(Some(input));
                        }
                        partial.reserve_exact(bytes_needed - partial.len());
                    }
                    bytes_needed - partial.len()
                }
            };
            let (more, rest) = input.split_at(needed.min(input.len()));
            if more.is_empty() {
                let kept = self.sender.put_back(partial, bus);
                self.close_unless(kept, bus, turn);
                return Ok(None);
            }
            // Grow by the bytes received, never by the announced length.
            partial.extend_from_slice(more);
            input = rest;
        }
        if !self.sender.is_fast_path
            && let screened @ (Screened::Wait | Screened::Skip(_)) =
                self.screen(&partial, (None, &limits), bus, turn)
        {
            return Ok(self.sender.set_aside(partial, screened, (received, input.len()), bus));
        }
        self.previous_limits = None;
        self.sender.finish_reassembly();
        let proceed = if partial.len() >= bus.limits().shared_payload_bytes_min {
            // Share the reassembly buffer instead of copying the payload again.
            let backing = bus.sinks.delivery.pool.share(partial);
            self.reassembled_operation(&backing, Some(&backing), &limits, bus, turn)?
        } else {
            let proceed = self.reassembled_operation(&partial, None, &limits, bus, turn)?;
            bus.sinks.delivery.pool.give_partial(partial);
            proceed
        };
        Ok(proceed.then_some(input))
    }

    fn reassembled_operation(
        &mut self,
        bytes: &[u8],
        backing: Option<&Bytes>,
        limits: &ParseLimits,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<bool, ParseError> {
        match parse(bytes, limits)? {
            Parsed::Command { command, consumed } => {
                Ok(self.operation(&command, consumed, backing, bus, turn))
            }
            _ => unreachable!("the caller reassembled all of it"),
        }
    }

    /// Screens the next operation of an unauthenticated or rate-limited client. It may be parsed already.
    #[cold]
    #[inline(never)]
    fn screen(
        &mut self,
        input: &[u8],
        (usual, limits): (Option<&(Publish<'_>, usize)>, &ParseLimits),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Screened {
        let all = Screened::Skip(input.len());
        let stage = self.sender.stage;
        match stage {
            Stage::Verifying => {
                let kept = self.sender.keep_waiting(input, bus);
                self.close_unless(kept, bus, turn);
                return all;
            }
            // With authentication, reject anything but `CONNECT` at its first byte.
            Stage::AwaitingHello if input[0].eq_ignore_ascii_case(&b'c') => return Screened::Pass,
            Stage::AwaitingHello if !self.admit_anonymous(bus, turn) => return all,
            Stage::AwaitingHello | Stage::Ready => {}
        }
        let parsed = match usual {
            Some(&(publish, consumed)) => {
                Ok(Parsed::Command { command: Command::Publish(publish), consumed })
            }
            None => parse(input, limits),
        };
        let Ok(Parsed::Command { command, consumed }) = parsed else { return Screened::Pass };
        let load = match &command {
            Command::Publish(Publish { subject: subject @ SubjectRef::Literal(text), .. })
                if !self.is_permitted(text, bus, turn) && self.is_denied(*subject, bus, turn) =>
            {
                return Screened::Pass;
            }
            Command::Publish(publish) => Load::of(1, publish.payload.len()),
            Command::Subscribe { .. } | Command::Unsubscribe { .. } => Load::CHANGE,
            _ => return Screened::Pass,
        };
        match self.sender.meter(load, bus, turn) {
            Metered::Pass => return Screened::Pass,
            Metered::Wait => return Screened::Wait,
            Metered::Close => self.close(CloseReason::Rate, None, bus, turn),
            Metered::Drop(is_first) => {
                if let Command::Publish(publish) = command
                    && let (SubjectRef::Literal(subject), true) = (publish.subject, is_first)
                {
                    self.send_publish_violation(subject, bus, turn);
                }
            }
        }
        self.previous_limits = None;
        turn.charge(steps_of(0) + steps_of_text(consumed.min(limits.line_bytes_max)));
        if bus.sinks.delivery.is_open(self.sender.id) { Screened::Skip(consumed) } else { all }
    }

    /// Handles one operation. Returns whether the connection is still open.
    fn operation(
        &mut self,
        command: &Command<'_>,
        bytes: usize,
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        bus.remove_expired(turn);
        turn.charge(match command {
            Command::Publish(publish) => {
                let text = bytes - publish.payload.len() + publish.header_bytes as usize;
                steps_of(publish.payload.len()) + steps_of_text(text)
            }
            // A fixed cost, because captures hide the password's length.
            Command::Connect(_) => CONNECT_STEPS,
            _ => steps_of(0) + steps_of_text(bytes),
        });
        match *command {
            Command::Publish(ref publish) => self.publish_one(publish, backing, bus, turn),
            Command::Subscribe { pattern, group, sid } => {
                self.subscribe(pattern, group, (sid, false), bus, turn);
            }
            Command::Unsubscribe { sid, deliveries_max } => {
                self.unsubscribe(sid, deliveries_max, bus, turn);
            }
            Command::Connect(options) => self.connect(options, bus, turn),
            Command::Ping => self.pong(bus, turn),
            // Any received byte already proved the client alive.
            Command::Pong => self.end_round_trip(turn.now),
            Command::Ignored => {}
        }
        bus.sinks.delivery.is_open(self.sender.id)
    }
}
