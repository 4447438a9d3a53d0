//! The input side of a connection to another server.

mod channel;
mod gateway_prefix;
mod leaf;
mod login;
mod messages;
mod proxy;
mod receive;
mod rewriting;
mod route;

use super::sender::{Sender, Stage};
use crate::auth::User;
use crate::auth::tls::{Tls, TlsAuth};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{AccountId, Nanos};
use crate::budget::steps::INFO_STEPS;
use crate::bus::Bus;
use crate::cluster::frame_reader::FrameReader;
use crate::cluster::link::{LINE_BYTES_MAX, Link, LinkId};
use crate::cluster::notes::{Attempt, Dismissal, Report};
use crate::cluster::{LinkSettings, Liveness};
use crate::delivery::receiver::Receiver;
use crate::event::turn::Turn;
use crate::metrics::Counter;
use crate::monitoring::incidents::{Incident, Severity, SlowConsumerCause, quoted};
use crate::router::subjects::SubjectId;
use ringbolt_protocol::nats::link::{self, Connect, Framing, Info, Limits};
use ringbolt_protocol::nats::{COMPATIBLE_VERSION, encode};
use std::rc::Rc;
use std::time::Duration;

/// Approximate memory of a link, with its handshake.
const CONNECTION_BYTES: usize = size_of::<Receiver>() + size_of::<LinkClient>() + size_of::<Link>() + 1024;

/// The first version with message tracing.
const PROTOCOL_VERSION: u32 = 3;

/// Servers add headers to a message that was within the payload limit.
const ADDED_HEADER_BYTES: usize = 4 << 10;

/// What the handshake waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Tls,
    Connect,
    /// The check of a proxy's signature.
    Proxy,
    Verdict,
    Info,
    Signature,
    /// The proof that the peer accepted the login: `PONG` on a route, and a second `INFO` from a hub.
    Confirmation,
    /// The coordinator's decision on a route.
    Place,
    Established,
    /// The phases of an accepted channel, and the last of a dialled one.
    ChannelPing,
    Receiving,
    Sending,
}

/// An error that closes the link.
#[derive(Debug)]
struct Fault {
    reason: CloseReason,
    /// For the log, and for the peer unless the reason has a standard text.
    text: String,
}

impl<T: Into<String>> From<T> for Fault {
    fn from(text: T) -> Fault {
        Fault { reason: CloseReason::ProtocolError, text: text.into() }
    }
}

type Outcome = Result<(), Fault>;

#[derive(Debug)]
pub struct LinkClient {
    pub sender: Sender,
    /// Set if this server dialled.
    pub attempt: Option<Attempt>,
    /// Set once the handshake is complete.
    pub link: Option<Rc<Link>>,
    /// The peer's `INFO` and `CONNECT`, as far as it sends them.
    pub info: Info,
    pub connect: Connect,
    /// The configured user that the peer logged in as.
    pub user: Option<User>,
    pub round_trip_nanos: u64,
    /// The key of the proxy that signed the login. In [`Phase::Proxy`], it is the one being tried.
    proxy_key: Option<String>,
    phase: Phase,
    framing: Framing,
    limits: Limits,
    nonce: u128,
    frame_reader: FrameReader,
    /// The coordinator knows this link.
    has_reported: bool,
    /// The peer of this route is part of a supercluster.
    has_gateways: bool,
    /// The link ended with an error that an early reconnect would repeat.
    is_fatal: bool,
    /// The account and subject of the last message. On a route, the account is valid if it has this name.
    account: Option<AccountId>,
    last_subject: SubjectId,
}

impl LinkClient {
    pub fn new(sender: Sender, attempt: Option<Attempt>, nonce: u128) -> LinkClient {
        let pooled = Framing::Route { is_pinned: false, unsubscribes_by_origin: true };
        LinkClient {
            framing: if sender.is_route { pooled } else { Framing::Leaf },
            phase: if attempt.is_some() { Phase::Tls } else { Phase::Connect },
            sender,
            attempt,
            link: None,
            info: Info::default(),
            connect: Connect::default(),
            user: None,
            round_trip_nanos: 0,
            proxy_key: None,
            limits: Limits { line_bytes_max: LINE_BYTES_MAX, payload_bytes_max: 0 },
            nonce,
            frame_reader: FrameReader::default(),
            has_reported: false,
            has_gateways: false,
            is_fatal: false,
            account: None,
            last_subject: SubjectId::NONE,
        }
    }

    pub fn own_bytes(&self) -> usize {
        CONNECTION_BYTES + self.sender.own_bytes()
    }

    fn id(&self, bus: &Bus) -> LinkId {
        LinkId { shard: bus.sinks.own, connection: self.sender.id }
    }

    fn kind(&self) -> &'static str {
        if self.sender.is_route { "Route" } else { "Leafnode" }
    }

    /// The connection's name in the log.
    pub fn who(&self) -> String {
        let Sender { peer, number, is_route, .. } = self.sender;
        let name = Some(&self.info.server_name).filter(|name| !name.is_empty());
        let parts = [
            peer.map(|peer| peer.to_string()),
            Some(format!("{}:{number}", if is_route { "rid" } else { "lid" })),
            name.map(|name| quoted(name.as_bytes())),
        ];
        parts.into_iter().flatten().collect::<Vec<String>>().join(" - ")
    }

    fn ticket(&self) -> Option<u64> {
        Some(self.attempt.as_ref()?.dial.ticket)
    }

    /// Starts the handshake.
    pub fn begin(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.attempt.is_some() {
            self.sender.admit(bus);
            return self.secured(bus, turn);
        }
        let info = if self.sender.is_route { self.route_info(bus) } else { self.hub_info(bus) };
        self.send_info(&Info { nonce: self.nonce(), ..info }, bus, turn);
    }

    /// Continues a handshake that waited for TLS.
    pub fn secured(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.phase == Phase::Tls && !self.sender.awaits_tls() {
            self.enter(Phase::Info, turn.now);
            if self.sender.is_route {
                self.send_route_login(bus, turn);
            }
        }
    }

    fn enter(&mut self, phase: Phase, now: Nanos) {
        (self.phase, self.sender.admitting_since) = (phase, now);
    }

    fn nonce(&self) -> String {
        format!("{:032x}", self.nonce)
    }

    /// The fields that routes and hubs have in common.
    fn own_info(&self, bus: &Bus) -> Info {
        Info {
            server_id: bus.identity.server_id.clone(),
            server_name: bus.identity.server_name.clone(),
            version: COMPATIBLE_VERSION.to_owned(),
            ringbolt: bus.identity.version.clone(),
            proto: PROTOCOL_VERSION,
            headers: true,
            tls_required: matches!(self.sender.tls, Tls::Required(_)),
            tls_verify: self.sender.tls == Tls::Required(TlsAuth::Both),
            max_payload: self.sender.principal.payload_bytes_max(bus.limits().payload_bytes_max) as i64,
            cluster: bus.sinks.links.view.name.text.clone(),
            domain: bus.stream_hooks.as_ref().map(|streams| streams.domain.clone()).unwrap_or_default(),
            ..Info::default()
        }
    }

    fn send_info(&self, info: &Info, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.charge(INFO_STEPS);
        bus.sinks.delivery.write_ahead(self.sender.id, |out| link::encode::info(out, info), turn);
    }

    fn send_connect(&self, connect: Connect, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (verbose, pedantic, tls_required) = (Some(false), Some(false), self.sender.secured.is_some());
        let cluster = bus.sinks.links.view.name.text.clone();
        let connect = Connect { verbose, pedantic, tls_required, headers: true, cluster, ..connect };
        bus.sinks.delivery.write_ahead(self.sender.id, |out| link::encode::connect(out, &connect), turn);
    }

    /// Tells the peer of a new cluster name, new URLs or lame duck mode.
    pub fn send_update(&self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.link.is_some() && self.sender.is_route {
            self.send_info(&self.route_info(bus), bus, turn);
        } else if self.link.is_some() && self.attempt.is_none() {
            self.send_info(&self.hub_info(bus), bus, turn);
        }
    }

    fn establish(&mut self, link: Link, bus: &mut Bus, turn: &mut Turn<'_>) {
        (self.phase, self.framing) = (Phase::Established, link.framing);
        self.link = Some(bus.link_up(link, turn));
        self.change_limits(bus);
        let line = || format!("{} connection created", self.kind());
        bus.incidents.report(self.sender.id, Severity::Notice, true, line, turn);
        self.ping(bus, turn);
    }

    /// A trusted peer forwards what its own limit let in. A limit never falls, since the peer relies on it.
    pub fn change_limits(&mut self, bus: &Bus) {
        let (Some(link), limits) = (&self.link, bus.limits()) else { return };
        let own = self.sender.principal.payload_bytes_max(limits.payload_bytes_max);
        let most = if link.is_trusted { own.max(limits.outbox_bytes_max) } else { own };
        self.limits.payload_bytes_max = self.limits.payload_bytes_max.max(most + ADDED_HEADER_BYTES);
    }

    /// Closes a link whose account is gone or whose settings have changed. The peer reconnects.
    pub fn change_settings(&mut self, before: &LinkSettings, bus: &mut Bus, turn: &mut Turn<'_>) {
        let now = &*bus.sinks.links.settings;
        let is_same = match (&before.routes, &now.routes) {
            _ if !self.sender.is_route => {
                before.isolates_leaves == now.isolates_leaves && before.default_domains == now.default_domains
            }
            (Some(before), Some(now)) => {
                (before.pool_size, &before.pinned_accounts) == (now.pool_size, &now.pinned_accounts)
                    && (&before.import, &before.export) == (&now.import, &now.export)
            }
            _ => false,
        };
        if !is_same || before.cluster_name != now.cluster_name || !self.is_login_valid(before, bus) {
            self.dismiss(Dismissal::Removed, bus, turn);
        } else if before.routes.as_ref().map(|routes| (&routes.connect_urls, routes.no_advertise))
            != now.routes.as_ref().map(|routes| (&routes.connect_urls, routes.no_advertise))
        {
            self.send_update(bus, turn);
        }
    }

    pub fn ping(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.sender.pinged_at = turn.now;
        bus.sinks.delivery.write_ahead(self.sender.id, |out| out.extend_from_slice(encode::PING), turn);
    }

    fn liveness(&self, settings: &LinkSettings) -> Liveness {
        let liveness = match self.remote() {
            Some(remote) => Some(remote.liveness),
            None if self.sender.is_route => settings.routes.as_ref().map(|routes| routes.liveness),
            None => settings.leaf_listener.as_ref().map(|listener| listener.liveness),
        };
        liveness.unwrap_or_default()
    }

    /// Enforces the timeouts. Pings are sent whatever the traffic, and any input answers them.
    pub fn tick(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        bus.expire_gateway_replies(self.sender.id, turn.now);
        let (liveness, id) = (self.liveness(&bus.sinks.links.settings), self.sender.id);
        let Some(receiver) = bus.sinks.delivery.receivers.get(id).filter(|receiver| receiver.open) else {
            return;
        };
        let is_read = receiver.pauses == 0 && !self.sender.is_deferred();
        let stall_nanos = liveness.send_stall_nanos.unwrap_or(bus.limits().send_stall_nanos_max);
        if receiver.outbox.stuck_nanos(turn.now) > stall_nanos {
            let (time_max, pending_bytes) = (Duration::from_nanos(stall_nanos), receiver.outbox.held_bytes());
            bus.sinks.delivery.disconnect(id, SlowConsumerCause::Stalled { time_max, pending_bytes }, turn);
        } else if matches!(self.phase, Phase::Sending | Phase::Receiving) {
            self.tick_channel(bus, turn);
        } else if self.phase != Phase::Established {
            // The I/O layer enforces the timeout of TLS.
            let is_timed =
                !self.sender.awaits_tls() && (is_read || matches!(self.phase, Phase::Proxy | Phase::Verdict));
            if is_timed && turn.now.since(self.sender.admitting_since) > liveness.handshake_nanos {
                let text = format!("the handshake timed out waiting for {}", self.awaited());
                self.fail(Fault { reason: CloseReason::AdmissionTimeout, text }, bus, turn);
            }
        } else if turn.now.since(self.sender.pinged_at) >= liveness.ping_interval_nanos {
            if is_read && self.sender.pings_outstanding >= liveness.pings_max.max(1) {
                return self.close(CloseReason::Stale, CloseReason::Stale.nats(), bus, turn);
            }
            self.sender.pings_outstanding += u8::from(is_read);
            self.ping(bus, turn);
        }
    }

    fn awaited(&self) -> &'static str {
        match self.phase {
            Phase::Tls => "TLS",
            Phase::ChannelPing | Phase::Sending | Phase::Receiving => "a heartbeat",
            Phase::Connect => "CONNECT",
            Phase::Info => "INFO (does only one side use TLS?)",
            Phase::Confirmation => "the answer to CONNECT",
            Phase::Proxy | Phase::Verdict | Phase::Signature | Phase::Place | Phase::Established => {
                "this server"
            }
        }
    }

    /// Logs an error that leaves the link open, within the connection's log limit.
    fn complain(&mut self, line: impl FnOnce() -> String, bus: &mut Bus, turn: &mut Turn<'_>) {
        let may = self.sender.lines.take_one(turn.now);
        bus.incidents.report(self.sender.id, Severity::Error, may, line, turn);
    }

    fn fail(&mut self, Fault { reason, text }: Fault, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.counters.add(Counter::LinksRefused, 1);
        bus.incidents.report(
            self.sender.id,
            Severity::Error,
            true,
            || format!("{} error: {text}", self.kind()),
            turn,
        );
        let error = reason.nats().or((reason == CloseReason::ProtocolError).then_some(&*text));
        self.close(reason, error, bus, turn);
    }

    pub fn dismiss(&mut self, why: Dismissal, bus: &mut Bus, turn: &mut Turn<'_>) {
        let text = match why {
            Dismissal::Duplicate if self.sender.is_route => "Duplicate Route",
            Dismissal::Duplicate => "Duplicate Remote LeafNode Connection",
            Dismissal::Removed => "The settings of this connection have changed",
        };
        if self.link.is_some() && bus.sinks.delivery.is_open(self.sender.id) {
            bus.incidents.report(self.sender.id, Severity::Notice, true, || text.to_owned(), turn);
        }
        self.close(CloseReason::Client, (!self.sender.is_route).then_some(text), bus, turn);
    }

    pub fn close(&mut self, reason: CloseReason, error: Option<&str>, bus: &mut Bus, turn: &mut Turn<'_>) {
        bus.release_replies_of(self.sender.id, turn);
        let partial = self.sender.take_partial(bus);
        bus.sinks.delivery.pool.give_partial(partial);
        self.sender.discard_deferred(&mut bus.sinks.memory);
        if let Some(error) = error.filter(|_| self.phase != Phase::Sending) {
            bus.sinks.delivery.write_reply(self.sender.id, |out| encode::error(out, error), turn);
        }
        bus.end(self.sender.id, reason, turn);
    }

    /// Tells the other shards that the connection has ended.
    pub fn closed(&mut self, why: &str, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.is_channel() {
            return self.dialled_channel().into_iter().for_each(|id| bus.sinks.channel_ended(id, why, turn));
        }
        let ticket = self.ticket().filter(|_| !self.has_reported);
        if self.link.is_some() || ticket.is_some() {
            let when = if self.link.is_some() {
                String::new()
            } else {
                format!(" while waiting for {}", self.awaited())
            };
            // The connection may be gone before the I/O layer could ask for its name.
            let words = format!("{} - {} connection closed{when}: {why}", self.who(), self.kind());
            turn.effects.incidents.push(Incident { connection: None, severity: Severity::Notice, words });
        }
        if let Some(link) = &self.link {
            bus.link_down(link, turn);
        }
        if self.sender.stage == Stage::Ready {
            bus.tell_coordinator(
                Report::Closed { link: self.id(bus), ticket, is_fatal: self.is_fatal },
                turn,
            );
        }
    }
}
