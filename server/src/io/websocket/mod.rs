//! WebSocket between a socket and a shard: the request first, then frames.

mod claims;
mod demo;

use super::layer::{Layer, Next, Unpacked, Wrap};
use crate::config::Cookies;
use crate::config::WebSocket as Settings;
use claims::Claims;
use ringbolt_protocol::websocket::upgrade::{
    HeadEnd, REQUEST_BYTES_MAX, Refusal, Request, Rules, Subprotocol,
};
use ringbolt_protocol::websocket::{Channel, Deflate, End, close};
use ringbolt_shard::{CloseReason, Dialect, Nanos};
use std::cell::RefCell;
use std::sync::Arc;

/// Compressed for one connection in a turn: up to 10 ns a byte.
const COMPRESSED_BYTES_MAX: usize = 32 << 10;

thread_local! {
    static DEFLATE: RefCell<Deflate> = RefCell::default();
}

/// Makes the layers of a listener's connections.
pub fn wrap(settings: &Settings, line_bytes_max: usize) -> Wrap {
    let terms = Arc::new(Terms {
        rules: settings.rules.clone(),
        cookies: settings.cookies.clone(),
        handshake_nanos_max: settings.handshake_nanos_max,
        line_bytes_max,
        demo: settings.demo,
    });
    Arc::new(move |accepted| Box::new(WebSocket::new(Arc::clone(&terms), accepted)))
}

/// What holds for all connections of a listener.
#[derive(Debug)]
struct Terms {
    rules: Rules,
    cookies: Cookies,
    handshake_nanos_max: u64,
    /// Of a NATS client, as when the server started.
    line_bytes_max: usize,
    demo: bool,
}

#[derive(Debug)]
struct WebSocket {
    terms: Arc<Terms>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The request, as far as it has come.
    Requesting {
        until: Nanos,
        head: Vec<u8>,
        end: HeadEnd,
    },
    Open(Open),
    /// The client closed, or made an error, and is yet to be told so.
    Ended {
        channel: Channel,
        end: End,
    },
    /// Nothing is to be said any more.
    Over,
}

#[derive(Debug)]
struct Open {
    channel: Channel,
    claims: Option<Box<Claims>>,
    /// Frames behind one that is being inflated.
    rest: Vec<u8>,
}

impl Open {
    /// Hands on what a client says; `until`: when a first line that begins now must be whole.
    fn hear(
        &mut self,
        until: Nanos,
        received: &mut [u8],
        deflate: &mut Deflate,
        plain: &mut Vec<u8>,
    ) -> Result<(), End> {
        let mut rest = std::mem::take(&mut self.rest);
        assert!(rest.is_empty() || received.is_empty(), "who asked for a turn is given nothing before");
        let mut input = if rest.is_empty() { received } else { &mut rest };
        while let Some(data) = self.channel.next(&mut input, deflate)? {
            match &mut self.claims {
                None => plain.extend_from_slice(data.bytes),
                Some(claims) => {
                    if claims.introduce(until, data.bytes, plain) {
                        self.claims = None;
                    }
                }
            }
        }
        self.rest = input.to_vec();
        Ok(())
    }
}

impl WebSocket {
    fn new(terms: Arc<Terms>, accepted: Nanos) -> WebSocket {
        let until = Nanos(accepted.0 + terms.handshake_nanos_max);
        WebSocket { terms, stage: Stage::Requesting { until, head: Vec::new(), end: HeadEnd::default() } }
    }

    /// Answers the request at the start of `head`, of that length.
    fn upgrade(&mut self, head: &[u8], length: usize, into: &mut Unpacked) -> Result<Next, Refusal> {
        let request = Request::parse(&head[..length])?;
        if let Some(answer) = self.terms.demo.then(|| demo::answer(&request)).flatten() {
            into.answer.extend_from_slice(answer.as_bytes());
            self.stage = Stage::Over;
            return Ok(Next::End);
        }
        let upgrade = request.judge(&self.terms.rules)?;
        if length < head.len() {
            return Err(Refusal::Early);
        }
        upgrade.answer(&self.terms.rules, &mut into.answer);
        let (dialect, claims) = match upgrade.subprotocol {
            Subprotocol::Nats => {
                (Dialect::Nats, Claims::new(&self.terms.cookies, &request, self.terms.line_bytes_max))
            }
            Subprotocol::Native => (Dialect::Native, None),
        };
        (into.dialect, into.hops) = (Some(dialect), request.forwarded_for());
        let channel = Channel::new(&upgrade);
        self.stage = Stage::Open(Open { channel, claims, rest: Vec::new() });
        Ok(Next::Peer)
    }

    fn request(&mut self, received: &[u8], into: &mut Unpacked) -> Next {
        let Stage::Requesting { head, end, .. } = &mut self.stage else { return Next::Peer };
        // One byte beyond the longest head tells that there is more.
        let room = (REQUEST_BYTES_MAX + 1).saturating_sub(head.len());
        head.extend_from_slice(&received[..received.len().min(room)]);
        let answered = match end.find(head) {
            Ok(None) => return Next::Peer,
            Ok(Some(length)) => {
                let head = std::mem::take(head);
                self.upgrade(&head, length, into)
            }
            Err(refusal) => Err(refusal),
        };
        answered.unwrap_or_else(|refusal| {
            into.fault = Some(format!("websocket handshake error: {refusal}"));
            refusal.answer(&mut into.answer);
            self.stage = Stage::Over;
            Next::Failure(CloseReason::ProtocolError)
        })
    }

    fn channel(&self) -> Option<&Channel> {
        match &self.stage {
            Stage::Open(Open { channel, .. }) | Stage::Ended { channel, .. } => Some(channel),
            Stage::Requesting { .. } | Stage::Over => None,
        }
    }

    fn end(&mut self, end: End) -> Next {
        if let Stage::Open(Open { channel, .. }) = std::mem::replace(&mut self.stage, Stage::Over) {
            self.stage = Stage::Ended { channel, end };
        }
        match end {
            End::Closed(_) => Next::End,
            End::Fault(_) => Next::Failure(CloseReason::ProtocolError),
        }
    }
}

impl Layer for WebSocket {
    fn unpack(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        let is_late = self.deadline().is_some_and(|until| now >= until);
        let open = match &mut self.stage {
            Stage::Requesting { .. } if is_late => {
                into.fault = Some("websocket handshake error: the request did not come in time".to_owned());
                self.stage = Stage::Over;
                return Next::Failure(CloseReason::AdmissionTimeout);
            }
            Stage::Requesting { .. } => return self.request(received, into),
            Stage::Open(open) if is_late => {
                open.claims = None;
                return Next::Failure(CloseReason::AdmissionTimeout);
            }
            Stage::Open(open) => open,
            Stage::Ended { .. } | Stage::Over => return Next::End,
        };
        let until = Nanos(now.0 + self.terms.handshake_nanos_max);
        let heard = DEFLATE.with_borrow_mut(|deflate| open.hear(until, received, deflate, &mut into.plain));
        open.channel.answer(&mut into.answer);
        match heard {
            Ok(()) if open.channel.is_behind() => Next::Turn,
            Ok(()) => Next::Peer,
            Err(end) => self.end(end),
        }
    }

    fn is_open(&self) -> bool {
        // Who has closed still reads what it was sent before that.
        self.channel().is_some()
    }

    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>) {
        let (Stage::Open(Open { channel, .. }) | Stage::Ended { channel, .. }) = &mut self.stage else {
            return;
        };
        DEFLATE.with_borrow_mut(|deflate| channel.pack(parts, deflate, into));
    }

    fn pack_bytes_max(&self) -> usize {
        if self.channel().is_some_and(Channel::compresses) { COMPRESSED_BYTES_MAX } else { usize::MAX }
    }

    fn admit(&mut self) {
        if let Stage::Open(open) = &mut self.stage {
            open.channel.admit();
        }
    }

    fn close(&mut self, reason: CloseReason, into: &mut Vec<u8>) {
        match std::mem::replace(&mut self.stage, Stage::Over) {
            Stage::Open(Open { mut channel, .. }) => channel.close(code_of(reason), reason.name(), into),
            Stage::Ended { mut channel, end } => channel.end(end, into),
            Stage::Requesting { .. } | Stage::Over => {}
        }
    }

    fn held_bytes(&self) -> usize {
        match &self.stage {
            Stage::Requesting { head, .. } => head.capacity(),
            Stage::Open(Open { channel, claims, rest }) => {
                channel.held_bytes()
                    + rest.capacity()
                    + claims.as_ref().map_or(0, |claims| claims.held_bytes())
            }
            Stage::Ended { channel, .. } => channel.held_bytes(),
            Stage::Over => 0,
        }
    }

    fn deadline(&self) -> Option<Nanos> {
        match &self.stage {
            Stage::Requesting { until, .. } => Some(*until),
            Stage::Open(open) => open.claims.as_ref().and_then(|claims| claims.until),
            Stage::Ended { .. } | Stage::Over => None,
        }
    }
}

/// What a client is closed with, as by nats-server.
fn code_of(reason: CloseReason) -> u16 {
    match reason {
        CloseReason::Client => close::NORMAL,
        CloseReason::SocketError | CloseReason::Stale | CloseReason::Shutdown => close::GOING_AWAY,
        CloseReason::ProtocolError
        | CloseReason::ClientError
        | CloseReason::ProtocolVersion
        | CloseReason::Tls => close::PROTOCOL_ERROR,
        CloseReason::PayloadTooLarge => close::TOO_LARGE,
        CloseReason::LineTooLong
        | CloseReason::SlowConsumer
        | CloseReason::AdmissionTimeout
        | CloseReason::Authorization
        | CloseReason::UnadmittedBytes
        | CloseReason::Memory
        | CloseReason::Throttled
        | CloseReason::Expired
        | CloseReason::AccountExpired
        | CloseReason::Revoked
        | CloseReason::Disowned
        | CloseReason::Kicked
        | CloseReason::Rate
        | CloseReason::AccountConnectionsMax
        | CloseReason::SubscriptionsMax
        | CloseReason::ConnectionsMax => close::POLICY,
        CloseReason::NoHeaders => close::INTERNAL,
    }
}
