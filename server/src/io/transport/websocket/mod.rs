//! The WebSocket layer: the HTTP upgrade, then frames.

mod cookies;
mod demo;
pub mod dialled;

use super::hosts::{Hosts, without_port};
use super::layer::{Layer, LayerFactory, Next, Unpacked};
use crate::config::{Config, Cookies, Listener, WebSocket as Settings};
use cookies::CookieCredentials;
use ringbolt_protocol::websocket::upgrade::{
    HeadEnd, REQUEST_BYTES_MAX, Refusal, Request, Rules, Subprotocol,
};
use ringbolt_protocol::websocket::{Channel, Deflate, End, close};
use ringbolt_shard::auth::Protocol;
use ringbolt_shard::{CloseReason, Nanos};
use std::cell::RefCell;
use std::sync::Arc;

/// The bytes compressed per connection and turn, at up to 10 ns each.
const COMPRESSED_BYTES_MAX: usize = 32 << 10;
const MISDIRECTED: &str =
    "the host is not a name of this server: list the page's origin in websocket_origins";

thread_local! {
    static DEFLATE: RefCell<Deflate> = RefCell::default();
}

/// The paths that are served besides those of NATS and native clients.
#[derive(Clone, Copy, Debug)]
struct Paths {
    leaf: bool,
    mqtt: bool,
}

/// The layer factory of a WebSocket listener.
pub fn wrap(config: &Config, settings: &Settings) -> LayerFactory {
    let advertised = settings.advertise.as_deref().map(|address| without_port(address).to_owned());
    let names = Vec::from_iter(
        config.listener_names.get(&Listener::WebSocket).cloned().into_iter().chain(advertised),
    );
    let options = Arc::new(Options {
        hosts: settings.checks_host.then(|| Hosts::new(&names)),
        is_exposed: config.exposed(Listener::WebSocket).is_some(),
        rules: settings.rules.clone(),
        cookies: settings.cookies.clone(),
        handshake_nanos_max: settings.handshake_nanos_max,
        line_bytes_max: config.control_line_bytes_max,
        demo: settings.demo,
        paths: Paths { leaf: config.links.leaf.is_some(), mqtt: config.mqtt.address.is_some() },
    });
    Arc::new(move |accepted| Box::new(WebSocket::new(Arc::clone(&options), accepted)))
}

/// The settings shared by a listener's connections.
#[derive(Debug)]
struct Options {
    /// The names under which a page may connect, if they are limited.
    hosts: Option<Hosts>,
    is_exposed: bool,
    rules: Rules,
    cookies: Cookies,
    handshake_nanos_max: u64,
    /// The NATS control line limit at startup.
    line_bytes_max: usize,
    demo: bool,
    paths: Paths,
}

impl Options {
    /// Whether a page has reached this listener under a name that is not the server's.
    fn is_misdirected(&self, request: &Request<'_>) -> bool {
        let is_page = request.value("Origin").or_else(|| request.value("Sec-WebSocket-Origin")).is_some();
        let host = request.value("Host").unwrap_or_default().as_bytes();
        is_page && self.hosts.as_ref().is_some_and(|hosts| !hosts.admit(host, self.is_exposed))
    }
}

#[derive(Debug)]
struct WebSocket {
    options: Arc<Options>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Reading the upgrade request.
    Requesting {
        until: Nanos,
        head: Vec<u8>,
        end: HeadEnd,
    },
    Open(Open),
    /// The client closed or violated the protocol, and our close frame is still to be sent.
    Ended {
        channel: Channel,
        end: End,
    },
    /// Nothing more is sent.
    Over,
}

#[derive(Debug)]
struct Open {
    channel: Channel,
    credentials: Option<Box<CookieCredentials>>,
    /// Frames that follow the one being inflated.
    rest: Vec<u8>,
}

impl Open {
    /// Decodes frames into `plain`. `until` is the deadline for a first line that starts now.
    fn feed(
        &mut self,
        until: Nanos,
        received: &mut [u8],
        deflate: &mut Deflate,
        plain: &mut Vec<u8>,
    ) -> Result<(), End> {
        let mut rest = std::mem::take(&mut self.rest);
        assert!(rest.is_empty() || received.is_empty(), "a busy layer gets no input");
        let mut input = if rest.is_empty() { received } else { &mut rest };
        while let Some(data) = self.channel.next(&mut input, deflate)? {
            match &mut self.credentials {
                None => plain.extend_from_slice(data.bytes),
                Some(credentials) => {
                    if credentials.feed(until, data.bytes, plain) {
                        self.credentials = None;
                    }
                }
            }
        }
        self.rest = input.to_vec();
        Ok(())
    }
}

impl WebSocket {
    fn new(options: Arc<Options>, accepted: Nanos) -> WebSocket {
        let until = Nanos(accepted.0 + options.handshake_nanos_max);
        WebSocket { options, stage: Stage::Requesting { until, head: Vec::new(), end: HeadEnd::default() } }
    }

    /// Responds to the request in the first `length` bytes of `head`.
    fn upgrade(&mut self, head: &[u8], length: usize, into: &mut Unpacked) -> Result<Next, Refusal> {
        let mut request = Request::parse(&head[..length])?;
        let is_leaf = self.options.paths.leaf && request.path.ends_with("/leafnode");
        let is_mqtt = self.options.paths.mqtt && (request.path.ends_with("/mqtt") || request.offers_mqtt());
        if is_leaf || is_mqtt {
            request.path = "/";
        }
        if let Some(answer) = self.options.demo.then(|| demo::answer(&request)).flatten() {
            into.answer.extend_from_slice(answer.as_bytes());
            self.stage = Stage::Over;
            return Ok(Next::End);
        }
        let mut upgrade = request.judge(&self.options.rules)?;
        if self.options.is_misdirected(&request) {
            into.fault = Some(format!("websocket handshake error: {MISDIRECTED}"));
            let head = "HTTP/1.1 421 Misdirected Request\r\nContent-Type: text/plain\r\nConnection: close";
            let answer =
                format!("{head}\r\nContent-Length: {}\r\n\r\n{MISDIRECTED}\n", MISDIRECTED.len() + 1);
            into.answer.extend_from_slice(answer.as_bytes());
            self.stage = Stage::Over;
            return Ok(Next::Failure(CloseReason::ProtocolError));
        }
        if is_mqtt {
            upgrade.choose_mqtt(&request);
        }
        if length < head.len() {
            return Err(Refusal::Early);
        }
        upgrade.answer(&self.options.rules, &mut into.answer);
        let (protocol, credentials) = match upgrade.subprotocol {
            _ if is_mqtt => (Protocol::Mqtt, None),
            _ if is_leaf => (Protocol::Nats, None),
            Subprotocol::Nats => (
                Protocol::Nats,
                CookieCredentials::new(&self.options.cookies, &request, self.options.line_bytes_max),
            ),
            Subprotocol::Native => (Protocol::Native, None),
        };
        into.protocol = Some(protocol);
        into.hops = request.forwarded_for();
        into.is_leaf = is_leaf && !is_mqtt;
        let channel = Channel::new(&upgrade);
        self.stage = Stage::Open(Open { channel, credentials, rest: Vec::new() });
        Ok(Next::Peer)
    }

    fn request(&mut self, received: &[u8], into: &mut Unpacked) -> Next {
        let Stage::Requesting { head, end, .. } = &mut self.stage else { return Next::Peer };
        // Keep one extra byte to detect an oversized request.
        let capacity = (REQUEST_BYTES_MAX + 1).saturating_sub(head.len());
        head.extend_from_slice(&received[..received.len().min(capacity)]);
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
                into.fault = Some("websocket handshake error: the upgrade request timed out".to_owned());
                self.stage = Stage::Over;
                return Next::Failure(CloseReason::AdmissionTimeout);
            }
            Stage::Requesting { .. } => return self.request(received, into),
            Stage::Open(open) if is_late => {
                open.credentials = None;
                return Next::Failure(CloseReason::AdmissionTimeout);
            }
            Stage::Open(open) => open,
            Stage::Ended { .. } | Stage::Over => return Next::End,
        };
        let until = Nanos(now.0 + self.options.handshake_nanos_max);
        let result = DEFLATE.with_borrow_mut(|deflate| open.feed(until, received, deflate, &mut into.plain));
        open.channel.answer(&mut into.answer);
        match result {
            Ok(()) if open.channel.is_behind() => Next::Turn,
            Ok(()) => Next::Peer,
            Err(end) => self.end(end),
        }
    }

    fn is_open(&self) -> bool {
        // A client that has sent a close frame still reads earlier output.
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
            Stage::Open(Open { channel, credentials, rest }) => {
                channel.held_bytes()
                    + rest.capacity()
                    + credentials.as_ref().map_or(0, |credentials| credentials.held_bytes())
            }
            Stage::Ended { channel, .. } => channel.held_bytes(),
            Stage::Over => 0,
        }
    }

    fn deadline(&self) -> Option<Nanos> {
        match &self.stage {
            Stage::Requesting { until, .. } => Some(*until),
            Stage::Open(open) => open.credentials.as_ref().and_then(|credentials| credentials.until),
            Stage::Ended { .. } | Stage::Over => None,
        }
    }
}

/// The close code that nats-server uses for a reason.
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
