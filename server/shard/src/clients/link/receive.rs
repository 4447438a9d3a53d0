//! Splits a peer's input into operations, and passes each to the phase that expects it.

use super::{Fault, LinkClient, Outcome, Phase, check_release};
use crate::base::close_reason::CloseReason;
use crate::budget::steps::{CONNECT_STEPS, steps_of, steps_of_text};
use crate::bus::Bus;
use crate::clients::rate_limit::{Load, Metered};
use crate::cluster::Role;
use crate::cluster::gateway::ReplyPrefix;
use crate::event::turn::Turn;
use crate::monitoring::incidents::{bare, quoted};
use bytes::Bytes;
use ringbolt_protocol::nats::link::{
    CompressionMode, Connect, Info, InfoExtension, Interest, Op, Parsed, is_word, parse,
};
use ringbolt_protocol::nats::{ParseError, encode};
use std::borrow::Cow;

/// Bytes of invalid input that are logged.
const SNIPPET_BYTES: usize = 32;

/// Limit on the names of servers, clusters and accounts in a handshake.
const NAME_BYTES_MAX: usize = 1024;

/// Errors of a hub after which a leaf node waits long, as with nats-server.
const FATAL_ERRORS: [&str; 3] = ["Loop detected", "same cluster name", "Permissions Violation"];

impl LinkClient {
    /// Processes input within the budget. Returns the number of trailing bytes left for a later turn.
    #[inline(never)]
    pub fn receive(&mut self, mut input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        self.barrier.received += input.len() as u64;
        while !input.is_empty() && bus.sinks.delivery.is_open(self.sender.id) {
            if !turn.has_budget() {
                self.barrier.received -= input.len() as u64;
                return input.len();
            }
            let result = match self.sender.partial().is_empty() {
                true => self.next_operation(input, bus, turn),
                false => self.reassemble(input, bus, turn),
            };
            match result {
                Ok(consumed) => input = &input[consumed..],
                Err(fault) => self.fail(fault, bus, turn),
            }
        }
        0
    }

    /// Returns the bytes consumed.
    #[inline(always)]
    fn next_operation(&mut self, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> Result<usize, Fault> {
        match parse(input, self.framing, &self.limits).map_err(|error| self.unparsed(error, input))? {
            Parsed::Op { op, consumed } if self.is_metered() => match self.meter(op, bus, turn) {
                Metered::Pass => self.operation(op, consumed, None, bus, turn).map(|()| consumed),
                Metered::Wait => Ok(0),
                Metered::Drop(_) | Metered::Close => Ok(consumed),
            },
            Parsed::Op { op: Op::Message(head, payload), consumed } if self.phase == Phase::Established => {
                if self.awaits_inbox(head.subject, input.len() - consumed, bus, turn) {
                    return Ok(0);
                }
                turn.charge(steps_of(consumed));
                Ok(consumed + self.message(&head, (payload, None), input.split_at(consumed), bus, turn))
            }
            Parsed::Op { op, consumed } => self.operation(op, consumed, None, bus, turn).map(|()| consumed),
            // Reassembly starts with one byte, so that it alone has to reserve memory.
            _ => buffered(self.sender.keep(&input[..1], bus)).map(|()| 1),
        }
    }

    /// Adds to the incomplete operation, and handles it if it is then complete. Returns the bytes consumed.
    #[inline(never)]
    fn reassemble(&mut self, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> Result<usize, Fault> {
        let mut partial = self.sender.take_partial(bus);
        let wanted = match parse(&partial, self.framing, &self.limits) {
            Ok(Parsed::IncompletePayload { bytes_needed }) => {
                let missing = bytes_needed - partial.len();
                if partial.capacity() < bytes_needed && !self.sender.has_room_for(bytes_needed, bus, turn) {
                    0
                } else {
                    partial.reserve_exact(missing);
                    missing
                }
            }
            _ => {
                turn.charge(steps_of(partial.len()));
                input.iter().position(|&byte| byte == b'\n').map_or(input.len(), |end| end + 1)
            }
        };
        let consumed = wanted.min(input.len());
        partial.extend_from_slice(&input[..consumed]);
        let parsed =
            parse(&partial, self.framing, &self.limits).map_err(|error| self.unparsed(error, &partial))?;
        let Parsed::Op { op, .. } = parsed else {
            return buffered(self.sender.put_back(partial, bus)).map(|()| consumed);
        };
        let metered = match op {
            _ if self.is_metered() => self.meter(op, bus, turn),
            Op::Message(head, _) if self.awaits_inbox(head.subject, input.len() - consumed, bus, turn) => {
                Metered::Wait
            }
            _ => Metered::Pass,
        };
        if metered == Metered::Wait {
            partial.truncate(partial.len() - consumed);
            return buffered(self.sender.put_back(partial, bus)).map(|()| 0);
        }
        self.sender.finish_reassembly();
        if metered != Metered::Pass {
            return Ok(consumed);
        }
        if partial.len() < bus.limits().shared_payload_bytes_min {
            self.operation(op, partial.len(), None, bus, turn)?;
            bus.sinks.delivery.pool.give_partial(partial);
        } else {
            let backing = bus.sinks.delivery.pool.share(partial);
            let Ok(Parsed::Op { op, .. }) = parse(&backing, self.framing, &self.limits) else {
                unreachable!("the operation was just parsed")
            };
            self.operation(op, backing.len(), Some(&backing), bus, turn)?;
        }
        Ok(consumed)
    }

    #[inline(always)]
    fn awaits_inbox(&mut self, subject: &[u8], following: usize, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        ReplyPrefix::starts(subject)
            && self.link.as_ref().is_some_and(|link| self.barrier.holds(link, subject, following, bus, turn))
    }

    /// An accepted leaf node counts as one client for rate limits.
    #[inline]
    fn is_metered(&self) -> bool {
        self.sender.principal.meter.is_some() && self.link.as_ref().is_some_and(|link| !link.is_trusted)
    }

    /// Only messages count, because dropped interest would not be repeated.
    #[cold]
    fn meter(&mut self, op: Op<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> Metered {
        let Op::Message(_, payload) = op else { return Metered::Pass };
        let metered = self.sender.meter(Load::of(1, payload.len()), bus, turn);
        if metered == Metered::Close {
            self.close(CloseReason::Rate, None, bus, turn);
        }
        metered
    }

    #[cold]
    fn unparsed(&self, error: ParseError, input: &[u8]) -> Fault {
        // Stop before JSON, which may contain passwords.
        let line = input.split(|byte| b"{\r\n".contains(byte)).next().unwrap_or_default();
        let reason = match error {
            ParseError::PayloadTooLarge if self.phase != Phase::Established => return self.unexpected(),
            ParseError::PayloadTooLarge => CloseReason::PayloadTooLarge,
            ParseError::LineTooLong => CloseReason::LineTooLong,
            _ if matches!(input, [0x15 | 0x16, ..]) => {
                return "the peer uses TLS and this side does not".into();
            }
            _ => CloseReason::ProtocolError,
        };
        Fault { reason, text: format!("{error} in {}", quoted(&line[..line.len().min(SNIPPET_BYTES)])) }
    }

    fn unexpected(&self) -> Fault {
        match self.phase {
            Phase::Connect => Fault {
                reason: CloseReason::Authorization,
                text: "the first operation was not CONNECT".into(),
            },
            Phase::Established => "CONNECT was repeated".into(),
            Phase::Outbound => {
                "the peer sent a message or CONNECT on the gateway that it had accepted".into()
            }
            _ => format!("unexpected operation while waiting for {}", self.awaited()).into(),
        }
    }

    #[inline(never)]
    fn operation(
        &mut self,
        op: Op<'_>,
        bytes: usize,
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        bus.remove_expired(turn);
        turn.charge(if let Op::Message(..) = op {
            steps_of(bytes)
        } else {
            steps_of(0) + steps_of_text(bytes)
        });
        match (op, self.phase) {
            (Op::Connect(json), Phase::Connect) => {
                turn.charge(CONNECT_STEPS);
                let connect: Connect =
                    serde_json::from_slice(json).map_err(|_| "CONNECT is not valid JSON")?;
                let Connect { name, server_id, remote_account, gateway, .. } = &connect;
                check_names(&connect.cluster, [name, server_id, remote_account, gateway])?;
                self.log_in(connect, bus, turn)?;
            }
            (Op::Error(text), _) => {
                let text =
                    bare(text.strip_prefix(b"'").and_then(|text| text.strip_suffix(b"'")).unwrap_or(text));
                self.is_fatal = FATAL_ERRORS.iter().any(|fatal| text.contains(fatal));
                return Err(Fault {
                    reason: CloseReason::ClientError,
                    text: format!("the peer reports: {text}"),
                });
            }
            (Op::Info(json), Phase::Connect) if self.may_agree_before_login(bus) => {
                self.peer_compression = CompressionMode::of_peer(&read_info(json, turn)?.1.compression);
                if !self.begin_compression(&self.first_info(bus), bus, turn) {
                    return Err(self.unexpected());
                }
            }
            (Op::Ping, Phase::Connect) if self.may_agree_before_login(bus) && !self.was_pinged => {
                self.was_pinged = true;
                bus.sinks.delivery.write_ahead(
                    self.sender.id,
                    |out| out.extend_from_slice(encode::PONG),
                    turn,
                );
            }
            (_, Phase::Connect | Phase::Tls | Phase::Proxy | Phase::Verdict | Phase::Place) => {
                return Err(self.unexpected());
            }
            (Op::Info(json), _) => {
                let (info, extension) = read_info(json, turn)?;
                // A later `INFO` may describe another server.
                if self.phase == Phase::Info {
                    check_release(&info.ringbolt).inspect_err(|_| self.is_fatal = true)?;
                }
                // Rust 1.94 does not coerce these to one type inside an argument.
                let handlers = [Self::on_route_info, Self::on_gateway_info, Self::on_hub_info];
                let handle = self.by_kind(handlers);
                return handle(self, info, &extension, bus, turn);
            }
            (Op::Ping, phase) if phase != Phase::Sending => {
                self.phase = if phase == Phase::ChannelPing { Phase::Receiving } else { phase };
                bus.sinks.reply_in_order(self.sender.id, Cow::Borrowed(encode::PONG), true, turn);
            }
            (Op::Pong, _) => self.on_pong(bus, turn)?,
            (Op::Ignored, _) => {}
            (Op::Message(head, payload), Phase::Established) => {
                self.message(&head, (payload, backing), (b"", b""), bus, turn);
            }
            (Op::Message(head, _), Phase::Outbound) => {
                bus.receive_offer_answer(self.id(bus), head.queues, turn).ok_or_else(|| self.unexpected())?;
            }
            (Op::Interest(interest), Phase::Established | Phase::Outbound) => {
                self.interest(&interest, bus, turn)?;
            }
            _ => return Err(self.unexpected()),
        }
        Ok(())
    }

    fn on_pong(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> Outcome {
        self.round_trip_nanos = turn.now.since(self.sender.pinged_at).max(1);
        match (self.phase, self.dialled_channel()) {
            (Phase::RoundTrip, _) => return self.agree_with_hub(bus, turn),
            (Phase::Confirmation, Some(id)) => self.begin_sending(id, bus, turn),
            (Phase::Confirmation, _) if self.is_gateway => self.establish_gateway(bus, turn),
            (Phase::Confirmation, _) if self.sender.is_route => {
                // The coordinator closes a route that has led back to this server.
                let is_own = self.info.server_id == bus.identity.server_id;
                if is_own || !self.begin_compression(&self.route_info(bus), bus, turn) {
                    self.claim_place(None, bus, turn);
                }
            }
            _ => {
                self.share_round_trip(bus, turn);
                self.adapt_compression(bus, turn);
            }
        }
        Ok(())
    }

    fn interest(&mut self, interest: &Interest<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> Outcome {
        self.detect_loop(interest, bus, turn)?;
        let link = self.link.as_ref().expect("the link is established");
        if link.role == Role::Inbound {
            return Err("the peer sent interest on the gateway that it had dialled".into());
        }
        if let Err(why) =
            bus.receive_interest(link, interest, self.sender.principal.subscriptions_max(usize::MAX), turn)
        {
            self.complain(
                || format!("Subscription to {} ignored: {why}", quoted(interest.pattern)),
                bus,
                turn,
            );
        }
        Ok(())
    }
}

fn buffered(is_kept: bool) -> Outcome {
    let fault =
        || Fault { reason: CloseReason::UnadmittedBytes, text: "too much input before the login".into() };
    is_kept.then_some(()).ok_or_else(fault)
}

fn read_info(json: &[u8], turn: &mut Turn<'_>) -> Result<(Info, InfoExtension), Fault> {
    turn.charge(CONNECT_STEPS + steps_of_text(json.len()));
    let both = serde_json::from_slice(json).and_then(|info| Ok((info, serde_json::from_slice(json)?)));
    let (info, extension): (Info, InfoExtension) = both.map_err(|_| "INFO is not valid JSON")?;
    check_names(&info.cluster, [&info.server_name, &info.server_id, &info.remote_account, &info.gateway])?;
    Ok((info, extension))
}

/// A cluster name becomes an argument of frames.
fn check_names(cluster: &str, others: [&str; 4]) -> Outcome {
    if !cluster.is_empty() && !is_word(cluster.as_bytes()) {
        return Err("cluster name cannot contain spaces".into());
    }
    let fit = others.iter().chain([&cluster]).all(|name| name.len() <= NAME_BYTES_MAX);
    fit.then_some(()).ok_or_else(|| format!("a name exceeds {NAME_BYTES_MAX} bytes").into())
}
