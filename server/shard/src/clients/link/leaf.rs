//! The handshake of a leaf link, and loop detection.
//!
//! The side that accepts sends `INFO`, the other answers with `CONNECT`, and a second `INFO` carries the
//! account and its permissions.

use super::{ADDED_HEADER_BYTES, LinkClient, Outcome, PROTOCOL_VERSION, Phase, check_release, is_current};
use crate::base::reserved::LOOP_PREFIX;
use crate::bus::Bus;
use crate::cluster::filter::Filter;
use crate::cluster::gateway::{GATEWAY_REPLY_PATTERN, GatewayState};
use crate::cluster::ledger::{Holder, Share, Topic};
use crate::cluster::link::{LeafState, Link, Place, STREAMS_GROUP};
use crate::cluster::notes::Report;
use crate::cluster::{Endpoint, LeafRemote, LinkEffect, Role};
use crate::event::Transport;
use crate::event::turn::Turn;
use crate::monitoring::incidents::{Severity, quoted};
use ringbolt_protocol::nats::COMPATIBLE_VERSION;
use ringbolt_protocol::nats::link::{
    CompressionMode, Connect, Framing, Info, InfoExtension, Interest, encode,
};
use std::cell::Cell;

/// Limit on the subjects that a leaf node asks not to receive, since each message is checked against them.
const DENIED_MAX: usize = 1024;

const TWO_HUB_CLUSTERS: &str = "The servers of this cluster are leaf nodes of two clusters that have \
    gateways, so messages arrive twice: give them all the URLs of one cluster";

impl LinkClient {
    pub(super) fn remote(&self) -> Option<&LeafRemote> {
        self.attempt.as_ref()?.remote.as_ref()
    }

    pub(super) fn hub_info(&self, bus: &Bus) -> Info {
        let links = &bus.sinks.links;
        let Some(listener) = &links.settings.leaf_listener else { return self.own_info(bus) };
        let others = links.view.urls.leaves.iter().filter(|_| !listener.no_advertise).cloned();
        Info {
            host: listener.advertise.host.clone(),
            port: listener.advertise.port,
            auth_required: true,
            client_id: self.sender.number,
            jetstream: bus.stream_hooks.is_some(),
            leafnode_urls: [listener.advertise.to_string()].into_iter().chain(others).collect(),
            ws_connect_urls: if listener.no_advertise { Vec::new() } else { links.cluster_urls(true, false) },
            info_on_connect: true,
            ..self.own_info(bus)
        }
    }

    /// Accepts a leaf node that has authenticated.
    pub(super) fn on_leaf_login(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> Outcome {
        let (links, connect) = (&bus.sinks.links, &self.connect);
        if connect.server_id == bus.identity.server_id
            || !connect.cluster.is_empty() && connect.cluster == links.view.name.text
        {
            return Err("remote leafnode has same cluster name".into());
        }
        if connect.lnoc {
            return Err("a route attempted to connect to leaf node port".into());
        }
        if connect.deny_pub.len() > DENIED_MAX {
            return Err(format!("deny_imports has more than {DENIED_MAX} subjects").into());
        }
        check_release(&connect.ringbolt)?;
        let mut numbers = connect.version.split(['.', '-']).map(|number| number.parse().unwrap_or(0));
        let version: [u32; 3] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
        let least = links.settings.leaf_listener.as_ref().and_then(|listener| listener.min_version);
        if let Some([major, minor, patch]) = least.filter(|least| version < *least) {
            return Err(format!(
                "connection rejected since minimum version required is \"{major}.{minor}.{patch}\""
            )
            .into());
        }
        let permissions = self.sender.principal.permissions().map(|own| (**own).clone()).unwrap_or_default();
        let answer = Info {
            connect_info: true,
            remote_account: links.name_of(self.sender.account).to_owned(),
            import: Filter::to_wire(&permissions.subscribe),
            export: Filter::to_wire(&permissions.publish),
            ..self.hub_info(bus)
        };
        self.send_info(&answer, bus, turn);
        if permissions.responses.is_some() {
            let line =
                || "allow_responses does not apply to a leaf node: allow its reply subjects".to_owned();
            bus.incidents.report(self.sender.id, Severity::Error, true, line, turn);
        }
        self.info = Info {
            server_id: if connect.server_id.is_empty() {
                format!("lid:{}", self.sender.number)
            } else {
                connect.server_id.clone()
            },
            server_name: connect.name.clone(),
            version: connect.version.clone(),
            ringbolt: connect.ringbolt.clone(),
            cluster: connect.cluster.clone(),
            remote_account: connect.remote_account.clone(),
            headers: connect.headers,
            proto: connect.protocol,
            ..Info::default()
        };
        let filters = (Filter(permissions.subscribe).denying(&connect.deny_pub), Filter(permissions.publish));
        self.establish_leaf((!connect.is_hub, connect.isolate), filters, bus, turn);
        Ok(())
    }

    pub(super) fn on_hub_info(
        &mut self,
        info: Info,
        extension: &InfoExtension,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        let Some((ticket, remote)) = self.ticket().zip(self.remote().cloned()) else { return Ok(()) };
        let is_websocket = self.sender.transport == Transport::WebSocket;
        let urls = if is_websocket { &info.ws_connect_urls } else { &info.leafnode_urls };
        if self.phase != Phase::Info && !urls.is_empty() {
            let urls = urls.iter().filter_map(|url| Endpoint::parse(url)).collect();
            bus.tell_coordinator(Report::HubUrls { ticket, urls }, turn);
        }
        match self.phase {
            Phase::Info if info.client_id == 0 || !info.info_on_connect => {
                return Err("the peer's port is not a leaf node port".into());
            }
            Phase::Info
                if (info.tls_required && !is_websocket || remote.requires_tls)
                    && self.sender.secured.is_none() =>
            {
                return Err("TLS is required, but the connection does not use it".into());
            }
            Phase::Info => {
                self.sender.account = LinkClient::find_account(&remote.account, bus)?;
                (self.info, self.peer_compression) = (info, CompressionMode::of_peer(&extension.compression));
                if !self.compresses_only_if_far(bus) {
                    return self.agree_with_hub(bus, turn);
                }
                self.enter(Phase::RoundTrip, turn.now);
                self.ping(bus, turn);
            }
            Phase::Compression => return self.sign_leaf_login(bus, turn),
            Phase::Confirmation if info.connect_info => {
                self.sender.account = LinkClient::find_account(&remote.account, bus)?;
                // nats-server applies `deny_imports` in both directions.
                let outgoing = Filter::from_wire(&info.export)
                    .denying(&remote.deny_exports)
                    .denying(&remote.deny_imports);
                let incoming = Filter::from_wire(&info.import).denying(&remote.deny_imports);
                self.info = Info { cluster: std::mem::take(&mut self.info.cluster), ..info };
                self.establish_leaf((remote.is_hub, remote.is_isolated), (outgoing, incoming), bus, turn);
            }
            _ => {}
        }
        Ok(())
    }

    /// Compression begins before the login.
    pub(super) fn agree_with_hub(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> Outcome {
        if self.begin_compression(&self.own_info(bus), bus, turn) {
            Ok(())
        } else {
            self.sign_leaf_login(bus, turn)
        }
    }

    fn sign_leaf_login(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> Outcome {
        self.enter(Phase::Signature, turn.now);
        match self.remote().filter(|remote| remote.signs) {
            Some(remote) => {
                let index = bus.sinks.links.settings.leaf_remotes.iter().position(|other| other == remote);
                let (remote, nonce) = (index.ok_or("the remote was removed")?, self.info.nonce.clone());
                turn.effects.links.push(LinkEffect::Sign { connection: self.sender.id, remote, nonce });
            }
            None => self.send_leaf_login(["", "", ""], bus, turn),
        }
        Ok(())
    }

    pub fn send_leaf_login(&mut self, [jwt, nkey, signature]: [&str; 3], bus: &mut Bus, turn: &mut Turn<'_>) {
        let (Some(attempt), Some(remote), Phase::Signature) = (&self.attempt, self.remote(), self.phase)
        else {
            return;
        };
        let (login, own) = (&attempt.login, self.own_info(bus));
        let connect = Connect {
            user: login.user.clone(),
            pass: login.password.clone(),
            auth_token: if login.password.is_empty() { login.user.clone() } else { String::new() },
            jwt: jwt.to_owned(),
            nkey: nkey.to_owned(),
            sig: signature.to_owned(),
            name: own.server_name,
            server_id: own.server_id,
            version: COMPATIBLE_VERSION.to_owned(),
            ringbolt: own.ringbolt,
            protocol: PROTOCOL_VERSION,
            is_hub: remote.is_hub,
            jetstream: bus.stream_hooks.is_some(),
            domain: own.domain,
            deny_pub: remote.deny_imports.clone(),
            isolate: remote.requests_isolation,
            remote_account: bus.sinks.links.name_of(self.sender.account).to_owned(),
            ..Connect::default()
        };
        self.send_connect(connect, bus, turn);
        self.enter(Phase::Confirmation, turn.now);
    }

    fn leaf_state(&self, bus: &Bus) -> LeafState {
        let principal = &self.sender.principal;
        let is_restricted = principal.permissions().is_some_and(|own| {
            [&own.publish, &own.subscribe].iter().any(|rules| rules.allow.is_some() || !rules.deny.is_empty())
        });
        let user = self.user.as_ref().map(|user| &*user.name).or(self.sender.user_name(bus));
        LeafState {
            remote: self.remote().map(|remote| remote.identity()).unwrap_or_default(),
            domain: self.info.domain.clone(),
            urls: self.remote().iter().flat_map(|own| &own.urls).map(|url| url.endpoint.clone()).collect(),
            dialled: self.attempt.as_ref().map(|own| own.dial.endpoint.clone()).unwrap_or_default(),
            advertised: Endpoint { host: self.info.host.clone(), port: self.info.port },
            has_streams: self.connect.jetstream || self.info.jetstream,
            user: user.unwrap_or_default().to_owned(),
            is_restricted,
            payload_bytes_max: principal.payload_bytes_max(usize::MAX),
        }
    }

    fn establish_leaf(
        &mut self,
        (is_hub, is_isolated): (bool, bool),
        (outgoing, incoming): (Filter, Filter),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let (info, account, is_ringbolt) = (&self.info, self.sender.account, !self.info.ringbolt.is_empty());
        // If both sides have the same domain, each serves its own clients.
        let domain = bus.stream_hooks.as_ref().map(|streams| &streams.domain);
        let shared =
            domain.filter(|own| !own.is_empty() && [&info.domain, &self.connect.domain].contains(own));
        let limit = usize::try_from(info.max_payload).ok().filter(|&bytes| bytes > 0);
        // Each node of a spoke cluster has its own link, and the hub must use only one of them per message.
        let is_one_of_many = !is_hub && bus.sinks.links.channels.node.is_some();
        // Nobody can announce an unpredictable subject in advance.
        let loop_subject =
            format!("{LOOP_PREFIX}{}-{}-{}", bus.identity.server_id, self.sender.number, self.nonce());
        let link = Link {
            id: self.id(bus),
            role: if is_hub { Role::Hub } else { Role::Spoke },
            place: Place::Leaf(account),
            framing: Framing::Leaf,
            server_id: info.server_id.clone(),
            server_name: info.server_name.clone(),
            origin: info.cluster.clone(),
            remote_account: info.remote_account.clone(),
            is_ringbolt,
            takes_ack_weights: is_current(&info.ringbolt),
            shares_streams: false,
            node: None,
            takes_mqtt_claims: false,
            streams_group: is_one_of_many
                .then(|| format!("{STREAMS_GROUP}.{}", bus.sinks.links.view.name.text)),
            loop_subject,
            is_trusted: self.attempt.is_some(),
            migrates_streams: self.remote().is_some_and(|remote| remote.migrate_nanos.is_some()),
            is_isolated: is_isolated || bus.sinks.links.settings.isolates_leaves,
            takes_headers: info.headers,
            takes_origins: false,
            takes_traces: info.proto >= PROTOCOL_VERSION,
            number: self.sender.number,
            needs_domain: bus.sinks.links.settings.default_domain(bus.sinks.links.name_of(account))
                != Some(""),
            payload_bytes_max: limit
                .map_or(usize::MAX, |bytes| bytes + usize::from(is_ringbolt) * ADDED_HEADER_BYTES),
            outgoing: outgoing.denying(shared.map(|domain| format!("$JS.{domain}.API.>")).as_slice()),
            incoming,
            is_up: Cell::new(true),
            is_congested: Cell::new(false),
            gateway: GatewayState::default(),
            leaf: self.leaf_state(bus),
        };
        let name = if info.server_name.is_empty() { &info.server_id } else { &info.server_name };
        let user = self.user.as_ref().map(|user| &*user.name).or(self.sender.user_name(bus));
        let identity = format!("{:?}", (user, name, &info.cluster, account, &info.remote_account));
        bus.tell_coordinator(Report::Registered { link: link.id, ticket: self.ticket(), identity }, turn);
        (self.has_reported, self.account) = (true, Some(account));
        let interest = Interest { pattern: link.loop_subject.as_bytes(), weight: 1, ..Interest::default() };
        let mut line = Vec::new();
        encode::interest(&mut line, Framing::Leaf, &interest);
        if is_hub && bus.sinks.links.reply_prefix.is_some() {
            // A nats-server in this cluster passes prefixed reply subjects to the leaf node's cluster.
            let replies = Interest { pattern: GATEWAY_REPLY_PATTERN.as_bytes(), ..interest };
            encode::interest(&mut line, Framing::Leaf, &replies);
        }
        self.establish(link, bus, turn);
        // The subject may come back on any shard, so it waits until all know the link.
        bus.sinks.reply_in_order(self.sender.id, line.into(), true, turn);
    }

    /// Whether the subject is this server's own, or an accepted peer repeats one that came from elsewhere.
    /// Passing that on would make its owner disconnect, although the peer may have merely echoed it.
    fn closes_loop(&self, subject: &str, bus: &Bus, turn: &mut Turn<'_>) -> bool {
        let (Some(link), links) = (&self.link, &bus.sinks.links) else { return false };
        if subject[LOOP_PREFIX.len()..].starts_with(&bus.identity.server_id) {
            turn.charge(links.directory.len());
            let mut own = links.directory.values().filter(|own| own.is_up.get() && own.place == link.place);
            return own.any(|own| own.loop_subject == subject);
        }
        let is_from_elsewhere = |share: &Share| {
            let Holder::Peer(from, origin) = &share.holder else { return false };
            from.is_up.get()
                && !from.is_gateway()
                && !from.has_same_end(link)
                && origin.as_deref() != Some(&link.origin)
        };
        let entry = links.ledger.get(&Topic::new(self.sender.account, subject, None));
        !link.is_trusted && entry.is_some_and(|entry| entry.shares.iter().any(is_from_elsewhere))
    }

    /// Whether a hub passes on the subject of another server in this cluster. It does so only if it has heard
    /// of it over a gateway, where interest names no origin.
    fn shows_second_hub_cluster(&self, subject: &str, bus: &Bus, turn: &mut Turn<'_>) -> bool {
        let links = &bus.sinks.links;
        turn.charge(links.directory.len());
        let mut routes = links.directory.values().filter(|link| link.is_route() && link.is_up.get());
        self.link.as_ref().is_some_and(|link| link.role == Role::Spoke)
            && routes.any(|route| subject[LOOP_PREFIX.len()..].starts_with(&route.server_id))
    }

    pub(super) fn detect_loop(
        &mut self,
        interest: &Interest<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        let begins = !self.sender.is_route
            && interest.weight > 0
            && interest.pattern.starts_with(LOOP_PREFIX.as_bytes());
        let Some(subject) = begins.then(|| str::from_utf8(interest.pattern).ok()).flatten() else {
            return Ok(());
        };
        self.is_fatal = self.closes_loop(subject, bus, turn);
        if !self.is_fatal {
            if self.shows_second_hub_cluster(subject, bus, turn) {
                self.complain(|| TWO_HUB_CLUSTERS.to_owned(), bus, turn);
            }
            return Ok(());
        }
        let account = quoted(bus.sinks.links.name_of(self.sender.account).as_bytes());
        Err(format!("Loop detected for leafnode account={account}. Delaying attempt to reconnect for 30s")
            .into())
    }
}
