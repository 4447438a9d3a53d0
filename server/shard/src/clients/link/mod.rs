//! The input side of a connection to another server.

mod channel;
mod compression;
mod gateway;
mod gateway_prefix;
mod inbox_barrier;
mod leaf;
mod login;
mod messages;
mod prefixed_messages;
mod proxy;
mod receive;
mod regions;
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
use crate::cluster::notes::{Attempt, Dismissal, RegionReport, Report};
use crate::cluster::{Endpoint, LinkSettings, Liveness, Role};
use crate::delivery::receiver::Receiver;
use crate::event::turn::Turn;
use crate::metrics::Counter;
use crate::monitoring::incidents::{Incident, Severity, SlowConsumerCause, quoted};
use crate::router::subjects::SubjectId;
use inbox_barrier::InboxBarrier;
use ringbolt_protocol::nats::link::{
    self, CompressionLevel, CompressionMode, Connect, Framing, Info, InfoExtension, Limits,
};
use ringbolt_protocol::nats::{COMPATIBLE_VERSION, encode};
use std::rc::Rc;
use std::time::Duration;

/// Approximate memory of a link, with its handshake.
const CONNECTION_BYTES: usize = size_of::<Receiver>() + size_of::<LinkClient>() + size_of::<Link>() + 1024;

/// The first version with message tracing.
const PROTOCOL_VERSION: u32 = 3;

/// Servers add headers to a message that was within the payload limit.
pub(super) const ADDED_HEADER_BYTES: usize = 4 << 10;

/// What the handshake waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Tls,
    Connect,
    /// The check of a proxy's signature.
    Proxy,
    Verdict,
    Info,
    /// The `PONG` that tells a leaf node whether its hub is far enough for compression.
    RoundTrip,
    /// The peer's first compressed `INFO`.
    Compression,
    Signature,
    /// The proof that the peer accepted the login: a second `INFO` from a hub, and otherwise `PONG`.
    Confirmation,
    /// The coordinator's decision on a route.
    Place,
    Established,
    /// An established gateway that receives no messages.
    Outbound,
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

/// Whether the peer is a ringbolt server that is newer than the previous release.
fn is_current(version: &str) -> bool {
    !version.is_empty() && !version.starts_with("0.6.")
}

/// Refuses a peer that is older than the previous release. `version` is empty for nats-server.
fn check_release(version: &str) -> Outcome {
    let minor = version.strip_prefix("0.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    match minor {
        Some(minor @ ..6) => Err(format!(
            "ringbolt {} links only to 0.6.0 and later, and not to 0.{minor}: upgrade the older servers to \
             0.6.0 first, or stop all servers and upgrade them together",
            env!("CARGO_PKG_VERSION")
        )
        .into()),
        _ => Ok(()),
    }
}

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
    /// A gateway has a route's framing and login, so [`Sender::is_route`] is set too.
    pub is_gateway: bool,
    /// The level at which this side sends, if the link is compressed, and the mode that the peer asks for.
    pub compression: Option<CompressionLevel>,
    peer_compression: CompressionMode,
    /// The key of the proxy that signed the login. In [`Phase::Proxy`], it is the one being tried.
    proxy_key: Option<String>,
    phase: Phase,
    framing: Framing,
    limits: Limits,
    nonce: u128,
    frame_reader: FrameReader,
    barrier: InboxBarrier,
    /// The coordinator knows this link.
    has_reported: bool,
    /// The gateway listener of a route's peer, or those of a gateway's cluster.
    gateway_urls: Vec<Endpoint>,
    established_at: Nanos,
    /// The peer of this inbound gateway waits to hear that all streams were announced.
    owes_stream_list: bool,
    /// The last report that the peer was sent.
    region_report: Option<RegionReport>,
    peer_has_streams: bool,
    peer_has_mqtt: bool,
    /// A leaf node has measured the round trip before its login.
    was_pinged: bool,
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
            barrier: InboxBarrier::default(),
            has_reported: false,
            is_gateway: false,
            compression: None,
            peer_compression: CompressionMode::Off,
            gateway_urls: Vec::new(),
            established_at: Nanos(0),
            owes_stream_list: false,
            region_report: None,
            peer_has_streams: false,
            peer_has_mqtt: false,
            was_pinged: false,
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
        self.by_kind(["Route", "Gateway", "Leafnode"])
    }

    fn by_kind<T>(&self, [route, gateway, leaf]: [T; 3]) -> T {
        match (self.is_gateway, self.sender.is_route) {
            (true, _) => gateway,
            (false, true) => route,
            (false, false) => leaf,
        }
    }

    /// The connection's name in the log.
    pub fn who(&self) -> String {
        let Sender { peer, number, .. } = self.sender;
        let name = Some(&self.info.server_name).filter(|name| !name.is_empty());
        let parts = [
            peer.map(|peer| peer.to_string()),
            Some(format!("{}:{number}", self.by_kind(["rid", "gid", "lid"]))),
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
        if self.is_gateway {
            return self.send_gateway_info(bus, turn);
        }
        self.send_info(&self.first_info(bus), bus, turn);
    }

    fn first_info(&self, bus: &Bus) -> Info {
        let info = if self.sender.is_route { self.route_info(bus) } else { self.hub_info(bus) };
        Info { nonce: self.nonce(), ..info }
    }

    /// Continues a handshake that waited for TLS.
    pub fn secured(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.phase == Phase::Tls && !self.sender.awaits_tls() {
            self.enter(Phase::Info, turn.now);
            if self.sender.is_route && !self.is_gateway {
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

    /// The fields that all links have in common.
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

    fn own_extension(&self, bus: &Bus) -> InfoExtension {
        let gateways = bus.sinks.links.settings.gateways.as_ref().filter(|_| self.sender.is_route);
        InfoExtension {
            gateway_url: gateways.map(|gateways| gateways.advertise.to_string()).unwrap_or_default(),
            compression: self.offered_compression(bus).name().to_owned(),
            has_mqtt: bus.limits().mqtt.is_enabled && self.sender.is_route,
            ..InfoExtension::default()
        }
    }

    /// Describes this server on a route or a leaf link.
    fn send_info(&self, info: &Info, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.send_extended_info(info, &self.own_extension(bus), bus, turn);
    }

    fn send_extended_info(&self, info: &Info, extension: &InfoExtension, bus: &mut Bus, turn: &mut Turn<'_>) {
        turn.charge(INFO_STEPS);
        let write = |out: &mut Vec<u8>| link::encode::extended_info(out, info, extension);
        bus.sinks.delivery.write_ahead(self.sender.id, write, turn);
    }

    fn send_connect(&self, connect: Connect, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (verbose, pedantic, tls_required) = (Some(false), Some(false), self.sender.secured.is_some());
        let cluster = bus.sinks.links.view.name.text.clone();
        let connect = Connect { verbose, pedantic, tls_required, headers: true, cluster, ..connect };
        bus.sinks.delivery.write_ahead(self.sender.id, |out| link::encode::connect(out, &connect), turn);
    }

    /// Tells the peer of a new cluster name, new URLs or lame duck mode.
    pub fn send_update(&self, bus: &mut Bus, turn: &mut Turn<'_>) {
        match self.link.as_ref().map(|link| link.role) {
            Some(Role::Route) => self.send_info(&self.route_info(bus), bus, turn),
            Some(Role::Inbound) => self.send_gateway_info(bus, turn),
            Some(Role::Hub | Role::Spoke) if self.attempt.is_none() => {
                self.send_info(&self.hub_info(bus), bus, turn);
            }
            _ => {}
        }
    }

    fn establish(&mut self, link: Link, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.phase = if link.role == Role::Outbound { Phase::Outbound } else { Phase::Established };
        (self.framing, self.established_at) = (link.framing, turn.now);
        self.link = Some(bus.link_up(link, turn));
        self.change_limits(bus);
        let line = || match self
            .link
            .as_ref()
            .map(|link| (link.role, quoted(link.gateway.cluster.as_bytes())))
        {
            Some((Role::Outbound, cluster)) => format!("Outbound gateway connection to {cluster} created"),
            Some((Role::Inbound, cluster)) => format!("Inbound gateway connection from {cluster} created"),
            _ => format!("{} connection created", self.kind()),
        };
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
            _ if self.is_gateway => self.is_gateway_allowed(now),
            _ if !self.sender.is_route => {
                before.isolates_leaves == now.isolates_leaves && before.default_domains == now.default_domains
            }
            (Some(before), Some(now)) => {
                (before.pool_size, &before.pinned_accounts) == (now.pool_size, &now.pinned_accounts)
                    && (&before.import, &before.export) == (&now.import, &now.export)
            }
            _ => false,
        };
        let is_same =
            is_same && before.cluster_name == now.cluster_name && self.keeps_compression(before, bus);
        if !is_same || !self.is_login_valid(before, bus) {
            return self.dismiss(Dismissal::Removed, bus, turn);
        }
        let advertised = |settings: &LinkSettings| {
            let clients =
                settings.routes.as_ref().map(|routes| (routes.connect_urls.clone(), routes.no_advertise));
            (clients, settings.gateways.as_ref().map(|gateways| gateways.advertise.clone()))
        };
        if advertised(before) != advertised(now) {
            self.send_update(bus, turn);
        }
        self.adapt_compression(bus, turn);
    }

    pub fn ping(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.sender.pinged_at = turn.now;
        bus.sinks.delivery.write_ahead(self.sender.id, |out| out.extend_from_slice(encode::PING), turn);
    }

    fn liveness(&self, settings: &LinkSettings) -> Liveness {
        let liveness = match self.remote() {
            Some(remote) => Some(remote.liveness),
            None if self.is_gateway => settings.gateways.as_ref().map(|gateways| gateways.liveness),
            None if self.sender.is_route => settings.routes.as_ref().map(|routes| routes.liveness),
            None => settings.leaf_listener.as_ref().map(|listener| listener.liveness),
        };
        liveness.unwrap_or_default()
    }

    /// Enforces the timeouts. Pings are sent whatever the traffic, and any input answers them.
    pub fn tick(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        bus.sinks.links.expire_gateway_replies(self.sender.id, turn.now);
        self.complete_stream_list(bus, turn);
        self.settle_stream_list(bus, turn);
        self.report_region(bus, turn);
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
        } else if self.link.is_none() {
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
            self.gossip_clusters(bus, turn);
        }
    }

    fn awaited(&self) -> &'static str {
        match self.phase {
            Phase::Tls => "TLS",
            Phase::ChannelPing | Phase::Sending | Phase::Receiving => "a heartbeat",
            Phase::Connect => "CONNECT",
            Phase::Info => "INFO (does only one side use TLS?)",
            Phase::RoundTrip => "PONG",
            Phase::Compression => "a compressed INFO",
            Phase::Confirmation => "the answer to CONNECT",
            Phase::Proxy
            | Phase::Verdict
            | Phase::Signature
            | Phase::Place
            | Phase::Established
            | Phase::Outbound => "this server",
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
            Dismissal::Duplicate => {
                self.by_kind(["Duplicate Route", "Duplicate Gateway", "Duplicate Remote LeafNode Connection"])
            }
            Dismissal::Removed => "The settings of this connection have changed",
        };
        if self.link.is_some() && bus.sinks.delivery.is_open(self.sender.id) {
            bus.incidents.report(self.sender.id, Severity::Notice, true, || text.to_owned(), turn);
        }
        self.close(CloseReason::Client, (!self.sender.is_route).then_some(text), bus, turn);
    }

    pub fn close(&mut self, reason: CloseReason, error: Option<&str>, bus: &mut Bus, turn: &mut Turn<'_>) {
        bus.sinks.release_replies_of(self.sender.id, turn);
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
