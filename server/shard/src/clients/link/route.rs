//! The handshake of a route, and gossip.
//!
//! The side that accepts sends `INFO` at once. The side that dials sends `CONNECT` and `PING`. When it has
//! both answers, it chooses a free place in the pool and names it in its own `INFO`.

use super::gateway::endpoints;
use super::{LinkClient, Outcome, PROTOCOL_VERSION, Phase, is_current};
use crate::bus::Bus;
use crate::cluster::filter::Filter;
use crate::cluster::gateway::{GatewayState, NameHash};
use crate::cluster::link::{Link, Place, STREAMS_GROUP};
use crate::cluster::notes::{ClusterName, Gossip, Peer, Report, Urls};
use crate::cluster::{Endpoint, Role, RouteSettings};
use crate::event::Transport;
use crate::event::turn::Turn;
use crate::monitoring::incidents::{Severity, quoted};
use ringbolt_protocol::nats::link::{CompressionMode, Connect, Framing, Info, InfoExtension};
use ringbolt_streams::NodeId;

/// Limits on what one peer announces.
const POOL_SIZE_MAX: i32 = 1024;
const URLS_MAX: usize = 64;

const GATEWAYS: &str = "The peer has gateways, and passes no message of a route to them. Messages and \
    replies of this node do not reach the other clusters: give it the same gateways";
const NO_GATEWAYS: &str = "The peer has no gateways, so the messages and replies of its clients do not reach \
    the other clusters: give it the same gateways as this server";

impl LinkClient {
    /// `jetstream` stays unset, or nats-server would count this server in its Raft group.
    pub(super) fn route_info(&self, bus: &Bus) -> Info {
        let links = &bus.sinks.links;
        let Some(routes) = &links.settings.routes else { return self.own_info(bus) };
        let Endpoint { host, port } = routes.advertise.as_ref().unwrap_or(&routes.listen).clone();
        let advertised = |urls: &[String]| if routes.no_advertise { Vec::new() } else { urls.to_vec() };
        let hub = links.settings.leaf_listener.iter().filter(|listener| !listener.no_advertise);
        Info {
            host,
            port,
            ip: routes.advertise.as_ref().map(route_url).unwrap_or_default(),
            auth_required: routes.access.required(Transport::Tcp),
            cluster_dynamic: links.view.name.is_generated,
            connect_urls: advertised(&routes.connect_urls),
            ws_connect_urls: advertised(&routes.websocket_urls),
            native_connect_urls: advertised(&routes.native_urls),
            leafnode_urls: hub.map(|listener| listener.advertise.to_string()).collect(),
            ldm: links.is_leaving,
            stream_node: links.channels.node.map(|node| node.0),
            import: Filter::to_wire(&routes.import),
            export: Filter::to_wire(&routes.export),
            lnoc: true,
            lnocu: true,
            route_pool_size: routes.pool_size.into(),
            ..self.own_info(bus)
        }
    }

    pub(super) fn send_route_login(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let login = &self.attempt.as_ref().expect("this server dialled").login;
        let connect = Connect {
            echo: Some(true),
            stream_channel: self.channel_login(bus),
            user: login.user.clone(),
            pass: login.password.clone(),
            name: bus.identity.server_id.clone(),
            cluster_dynamic: bus.sinks.links.view.name.is_generated,
            lnoc: true,
            lnocu: true,
            ..Connect::default()
        };
        self.send_connect(connect, bus, turn);
        self.ping(bus, turn);
    }

    pub(super) fn on_route_login(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> Outcome {
        self.enter(Phase::Info, turn.now);
        agree_on_name(&self.connect.cluster, self.connect.cluster_dynamic, bus, turn)?;
        self.connect.stream_channel.map_or(Ok(()), |login| self.accept_channel(login, bus, turn))
    }

    pub(super) fn on_route_info(
        &mut self,
        info: Info,
        extension: &InfoExtension,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        if self.phase == Phase::Compression {
            self.claim_place(None, bus, turn);
            return Ok(());
        }
        if self.phase != Phase::Info {
            return self.on_later_info(info, extension, bus, turn);
        }
        if info.client_id != 0 || info.server_id.is_empty() || !info.gateway.is_empty() {
            return Err("the peer's port is not a route port".into());
        }
        let is_self = info.server_id == bus.identity.server_id;
        if info.server_name == bus.identity.server_name && !(is_self && self.attempt.is_some()) {
            return Err(format!(
                "Remote server has a duplicate name: {}",
                quoted(info.server_name.as_bytes())
            )
            .into());
        }
        if !is_self && bus.sinks.links.channels.node.is_some_and(|own| info.stream_node == Some(own.0)) {
            return Err("both servers have a copy of the same store: empty one streams directory".into());
        }
        if info.route_pool_size > POOL_SIZE_MAX {
            return Err(format!("the peer's pool size exceeds {POOL_SIZE_MAX}").into());
        }
        agree_on_name(&info.cluster, info.cluster_dynamic, bus, turn)?;
        (self.info, self.peer_has_mqtt) = (info, extension.has_mqtt);
        self.gateway_urls = endpoints(std::slice::from_ref(&extension.gateway_url));
        if self.compression.is_none() {
            self.peer_compression = CompressionMode::of_peer(&extension.compression);
        }
        if self.attempt.is_some() {
            self.enter(Phase::Confirmation, turn.now);
        } else if !self.begin_compression(&self.first_info(bus), bus, turn) {
            let routes = bus.sinks.links.settings.routes.as_ref().ok_or("this server has no routes")?;
            self.claim_place(Some(requested_place(&self.info, routes)?), bus, turn);
        }
        Ok(())
    }

    fn on_later_info(
        &mut self,
        info: Info,
        extension: &InfoExtension,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        let Some(link) = self.link.as_ref() else { return Ok(()) };
        if !info.gateway.is_empty() {
            LinkClient::on_route_gossip(&info, extension, bus, turn);
            return Ok(());
        }
        agree_on_name(&info.cluster, info.cluster_dynamic, bus, turn)?;
        if info.server_id != self.info.server_id {
            let certified_name = Some(info.host.clone()).filter(|host| is_node_name(host));
            bus.tell_coordinator(Report::Discovered(Peer { certified_name, ..peer_of(&info, &[]) }), turn);
        } else if info.route_acc_add_reqid.is_empty() {
            if info.export != self.info.export {
                // The peer has ignored the interest that it was not allowed to serve.
                bus.announce_all(link);
            }
            self.gateway_urls = endpoints(std::slice::from_ref(&extension.gateway_url));
            bus.tell_coordinator(Report::Updated(peer_of(&info, &self.gateway_urls)), turn);
            self.info = info;
        } else {
            return Err("an account cannot move to a pinned route without a reconnect".into());
        }
        Ok(())
    }

    /// Asks the coordinator for a place, and stops reading until it has answered.
    pub(super) fn claim_place(&mut self, place: Option<Place>, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (link, mut peer) = (self.id(bus), peer_of(&self.info, &self.gateway_urls));
        // A listener on one address is reached there, whichever address the peer dials from.
        let bound = self.info.host.parse().ok().filter(|own: &core::net::IpAddr| !own.is_unspecified());
        let seen = self.sender.peer.map(|address| address.ip().to_canonical());
        let host =
            bound.filter(|own| seen.is_none_or(|seen| seen.is_loopback() && own.is_loopback())).or(seen);
        peer.endpoint =
            peer.endpoint.or(host.map(|host| Endpoint { host: host.to_string(), port: self.info.port }));
        let mut names =
            self.sender.secured.iter().flat_map(|tls| &tls.names).flat_map(|all| &all.alternatives);
        peer.certified_name = names.find(|name| is_node_name(name)).cloned();
        let report = match place {
            Some(place) => Report::Accepted { link, place, peer },
            None => Report::Dialled { link, ticket: self.ticket().expect("this server dialled"), peer },
        };
        (self.phase, self.has_reported) = (Phase::Place, true);
        bus.sinks.delivery.pause_and_yield(self.sender.id, turn);
        bus.tell_coordinator(report, turn);
    }

    /// Establishes the route in the place that the coordinator has granted.
    pub fn admit_route(&mut self, place: Place, bus: &mut Bus, turn: &mut Turn<'_>) {
        let settings = bus.sinks.links.settings.clone();
        let Some(routes) = &settings.routes else { return };
        if let Some(attempt) = &self.attempt {
            let mut info = Info { gossip_mode: attempt.gossip as u8, ..self.route_info(bus) };
            match &place {
                Place::Pooled(index) => info.route_pool_idx = (*index).into(),
                Place::Pinned(account) => info.route_account.clone_from(account),
                Place::Only | Place::Leaf(_) | Place::Inbound | Place::Outbound => {}
            }
            self.send_info(&info, bus, turn);
        }
        let framing = Framing::Route {
            is_pinned: matches!(place, Place::Pinned(_)),
            unsubscribes_by_origin: self.info.lnocu,
        };
        let (has_gateways, peer_has_gateways) = (settings.gateways.is_some(), !self.gateway_urls.is_empty());
        let link = Link {
            server_id: self.info.server_id.clone(),
            server_name: self.info.server_name.clone(),
            is_ringbolt: !self.info.ringbolt.is_empty(),
            takes_ack_weights: is_current(&self.info.ringbolt),
            takes_mqtt_claims: self.peer_has_mqtt && matches!(place, Place::Only | Place::Pooled(0)),
            shares_streams: self.info.stream_node.and(bus.sinks.links.channels.node).is_some(),
            node: self.info.stream_node.map(NodeId),
            streams_group: Some(STREAMS_GROUP.to_owned()),
            takes_headers: self.info.headers,
            takes_origins: self.info.lnoc,
            takes_traces: self.info.proto >= PROTOCOL_VERSION,
            outgoing: Filter(routes.export.clone()),
            incoming: Filter(routes.import.clone()),
            gateway: GatewayState {
                is_in_supercluster: has_gateways && peer_has_gateways,
                hash: NameHash::of(&self.info.server_id),
                ..GatewayState::default()
            },
            ..Link::trusted(self.id(bus), self.sender.number, Role::Route, place, framing)
        };
        let is_first = matches!(link.place, Place::Only | Place::Pooled(0));
        self.establish(link, bus, turn);
        if has_gateways != peer_has_gateways && is_first {
            let line = || (if has_gateways { NO_GATEWAYS } else { GATEWAYS }).to_owned();
            bus.incidents.report(self.sender.id, Severity::Warning, true, line, turn);
        }
        self.gossip_clusters(bus, turn);
        // The name may have changed during the handshake, and nats-server heeds `ldm` only in a later `INFO`.
        if bus.sinks.links.is_leaving || bus.sinks.links.view.name.text != self.info.cluster {
            self.send_update(bus, turn);
        }
        bus.sinks.delivery.resume(self.sender.id, turn);
    }

    /// Announces a third server, which the peer then dials at `ip`. For ringbolt, `host` is the name that
    /// the server's certificate has.
    pub fn gossip(&self, peer: Peer, account: &str, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(endpoint) = peer.endpoint else { return };
        let info = Info {
            server_id: peer.id,
            server_name: peer.name,
            ip: route_url(&endpoint),
            host: peer.certified_name.filter(|_| !self.info.ringbolt.is_empty()).unwrap_or(endpoint.host),
            port: endpoint.port,
            auth_required: peer.requires_auth,
            route_pool_size: peer.pool_size.into(),
            route_account: account.to_owned(),
            gossip_mode: peer.gossip as u8,
            ..Info::default()
        };
        self.send_extended_info(&info, &InfoExtension::default(), bus, turn);
    }
}

fn route_url(endpoint: &Endpoint) -> String {
    format!("nats-route://{endpoint}/")
}

/// Whether this is a host name that can tell nodes apart.
fn is_node_name(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    (1..=255).contains(&name.len())
        && name.bytes().all(is_valid)
        && name.parse::<core::net::IpAddr>().is_err()
        && !name.eq_ignore_ascii_case("localhost")
}

fn peer_of(info: &Info, gateway_urls: &[Endpoint]) -> Peer {
    let valid = |urls: &[String]| {
        urls.iter().filter(|url| Endpoint::parse(url).is_some()).take(URLS_MAX).cloned().collect()
    };
    Peer {
        id: info.server_id.clone(),
        name: info.server_name.clone(),
        endpoint: Endpoint::parse(&info.ip),
        certified_name: None,
        is_ringbolt: !info.ringbolt.is_empty(),
        node: info.stream_node.map(NodeId),
        has_jetstream: info.jetstream && info.ringbolt.is_empty(),
        is_leaving: info.ldm,
        requires_auth: info.auth_required,
        pool_size: info.route_pool_size.clamp(0, POOL_SIZE_MAX) as u16,
        gossip: [Gossip::Never, Gossip::Always]
            .into_iter()
            .find(|&mode| mode as u8 == info.gossip_mode)
            .unwrap_or_default(),
        urls: Urls {
            clients: valid(&info.connect_urls),
            websocket: valid(&info.ws_connect_urls),
            leaves: valid(&info.leafnode_urls),
            native: valid(&info.native_connect_urls),
            gateways: gateway_urls.iter().map(Endpoint::to_string).collect(),
        },
    }
}

/// Fails if both names are configured and differ. Otherwise one side adopts the other's name.
fn agree_on_name(text: &str, is_generated: bool, bus: &mut Bus, turn: &mut Turn<'_>) -> Outcome {
    let (own, other) = (&bus.sinks.links.view.name, ClusterName { text: text.to_owned(), is_generated });
    if own.conflicts_with(&other) {
        let [other, own] = [text, &own.text].map(|name| quoted(name.as_bytes()));
        return Err(format!("Rejecting connection, cluster name {other} does not match {own}").into());
    }
    if own.yields_to(&other) {
        bus.tell_coordinator(Report::Name(other), turn);
    }
    Ok(())
}

fn requested_place(info: &Info, routes: &RouteSettings) -> Result<Place, String> {
    let (is_pooled, account) = (routes.pool_size > 0 && info.route_pool_size > 0, &info.route_account);
    if !account.is_empty() {
        let place =
            (is_pooled && routes.pinned_accounts.contains(account)).then(|| Place::Pinned(account.clone()));
        return place.ok_or_else(|| {
            format!("No route for account {}: it is not pinned on both servers", quoted(account.as_bytes()))
        });
    }
    match info.route_pool_idx {
        _ if !is_pooled => Ok(Place::Only),
        index if (0..info.route_pool_size.max(routes.pool_size.into())).contains(&index) => {
            Ok(Place::Pooled(index as u16))
        }
        index => Err(format!("Invalid route pool index: {index}")),
    }
}
