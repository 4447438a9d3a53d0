//! Binds the listeners for clients and links, once per shard, and selects their layers.

use super::connection::{ConnectionKind, ListenerSpec};
use super::connection_limiter::ConnectionLimiter;
use super::layer_stack::stack;
use super::own_name::OwnName;
use super::sockets;
use super::tls::TlsAcceptors;
use super::websocket;
use crate::config::{Config, Links, Listener};
use crate::io::error::{RunError, failed};
use ringbolt_shard::Transport;
use ringbolt_shard::auth::Protocol;
use ringbolt_shard::cluster::{Endpoint, LinkOpening};
use socket2::SockRef;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// More than the number of concurrent peer lookups.
const DESCRIPTORS_PREPARED: u32 = 4096;

/// One shard's listeners.
#[derive(Default)]
pub struct ShardListeners {
    pub of_clients: Vec<ListenerSpec>,
    pub of_links: Vec<LinkListener>,
    /// For both lists, in that order.
    pub sockets: Vec<OwnedFd>,
}

/// A listener for routes, gateways or leaf nodes.
#[derive(Clone)]
pub struct LinkListener {
    pub spec: ListenerSpec,
    pub opening: LinkOpening,
    /// It has its own limits, so that a peer that retries a wrong password locks out no client on its host.
    pub limiter: Arc<ConnectionLimiter>,
}

/// The addresses that were actually bound.
#[derive(Clone, Default, Debug)]
pub struct Bound {
    pub native: Option<SocketAddr>,
    pub nats: Option<SocketAddr>,
    pub websocket: Option<SocketAddr>,
    pub mqtt: Option<SocketAddr>,
    pub admin: Option<SocketAddr>,
    pub cluster: Option<SocketAddr>,
    pub leaf: Option<SocketAddr>,
    pub gateway: Option<SocketAddr>,
}

impl Bound {
    /// Completes the link settings with the addresses that this server announces.
    pub fn links(&self, config: &Config, acceptors: &TlsAcceptors) -> Links {
        let mut links = Links {
            cluster: self.cluster,
            leaf: self.leaf,
            gateway: self.gateway,
            ..config.resolved_links()
        };
        let advertised =
            |text: Option<&String>| Some(crate::config::LinkUrl::parse(text?, 0).ok()?.url.endpoint);
        let own_name = OwnName::new(config, acceptors);
        let endpoints = |listener, advertised: Option<Endpoint>, bound: SocketAddr| {
            // The native listener has no such setting, and the same clients may be unable to resolve the
            // name.
            let is_overridden =
                advertised.is_some() || listener == Listener::Native && config.nats_advertise.is_some();
            let tls = acceptors.tls_config(listener).filter(|_| !is_overridden);
            // A certificate may have only the name, so a client that reconnects must not get the address.
            let name = config.listener_names.get(&listener).filter(|_| !bound.ip().is_unspecified());
            let named = name.map(|host| Endpoint { host: host.clone(), port: bound.port() });
            let all = announced(advertised.or(named), bound);
            let all = match tls.filter(|tls| !tls.settings.is_optional() || !tls.host_names().is_empty()) {
                Some(tls) => own_name.verifiable(all, &tls.host_names(), |host| tls.covers(host)),
                None => all,
            };
            acceptors.set_announced(listener, all.iter().map(|endpoint| endpoint.host.clone()).collect());
            all
        };
        let urls = |listener, text, bound: Option<SocketAddr>| {
            let all = bound.into_iter().flat_map(|bound| endpoints(listener, advertised(text), bound));
            all.map(|url| url.to_string()).collect()
        };
        if let Some((routes, bound)) = links.settings.routes.as_mut().zip(self.cluster) {
            routes.listen = endpoint(bound);
            routes.advertise = routes.advertise.take().and_then(|own| announced(Some(own), bound).pop());
            routes.connect_urls = urls(Listener::Nats, config.nats_advertise.as_ref(), self.nats);
            routes.native_urls = urls(Listener::Native, None, self.native);
            let by_websocket = config.websocket.as_ref().and_then(|own| own.advertise.as_ref());
            routes.websocket_urls = urls(Listener::WebSocket, by_websocket, self.websocket);
        }
        let leaf = links.settings.leaf_listener.as_mut().map(|own| &mut own.advertise).zip(self.leaf);
        let gateway = links.settings.gateways.as_mut().map(|own| &mut own.advertise).zip(self.gateway);
        for (listener, own) in [(Listener::Leaf, leaf), (Listener::Gateway, gateway)] {
            let Some((advertise, bound)) = own else { continue };
            let own = Some(advertise.clone()).filter(|own| !own.host.is_empty());
            // The protocols require an address.
            let first = endpoints(listener, own, bound).into_iter().next();
            *advertise = first.unwrap_or_else(|| announced(None, bound).swap_remove(0));
        }
        links
    }
}

fn endpoint(address: SocketAddr) -> Endpoint {
    Endpoint { host: address.ip().to_string(), port: address.port() }
}

/// Where other hosts reach a listener. The list is never empty.
fn announced(advertised: Option<Endpoint>, bound: SocketAddr) -> Vec<Endpoint> {
    if let Some(own) = advertised {
        return vec![Endpoint { port: if own.port == 0 { bound.port() } else { own.port }, ..own }];
    }
    let (local, routable): (Vec<_>, Vec<_>) =
        sockets::reachable(bound).into_iter().partition(|address| match address {
            SocketAddr::V4(address) => address.ip().is_loopback() || address.ip().is_link_local(),
            SocketAddr::V6(address) => address.ip().is_loopback() || address.ip().is_unicast_link_local(),
        });
    if routable.is_empty() { local } else { routable }.into_iter().map(endpoint).collect()
}

/// Returns the listeners of each shard and the bound addresses.
pub fn bind(config: &Config, acceptors: &TlsAcceptors) -> Result<(Vec<ShardListeners>, Bound), RunError> {
    let _ = ringbolt_ring::raise_descriptor_limit();
    // Before Linux 6.19, a peer lookup needs a descriptor. Growing the descriptor table blocks for 10 ms or
    // more, so it is grown now. It never shrinks.
    let highest = DESCRIPTORS_PREPARED.min(ringbolt_ring::descriptor_limit()) - 1;
    let _ = rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), highest as i32);
    let shards = config.cores.len();
    let mut all: Vec<ShardListeners> = (0..shards).map(|_| ShardListeners::default()).collect();
    let mut add = |spec: ListenerSpec, sockets: Vec<OwnedFd>| {
        for (own, socket) in all.iter_mut().zip(sockets) {
            own.of_clients.push(spec.clone());
            own.sockets.push(socket);
        }
    };
    let [native, nats, websocket, mqtt] = Listener::OF_CLIENTS.map(|which| {
        let Some(address) = config.address_of(which) else { return Ok(None) };
        let (sockets, bound) = sockets::bind_shared(address, shards)
            .map_err(|error| failed(&format!("listening on {address}"), &error))?;
        add(spec(which, config, acceptors), sockets.into_iter().map(OwnedFd::from).collect());
        Ok(Some(bound))
    });
    let (native, nats, websocket, mqtt) = (native?, nats?, websocket?, mqtt?);
    if let Some(path) = &config.native_unix {
        let sockets = sockets::bind_unix(path, config.socket_mode(), shards)
            .map_err(|error| failed(&format!("listening on {}", path.display()), &error))?;
        let kind = ConnectionKind { protocol: Protocol::Native, transport: Transport::Unix };
        add(ListenerSpec { kind, wrap: None, proxied: false, is_local: true }, sockets);
    }
    let kinds = [
        (Listener::Cluster, LinkOpening::AcceptedRoute),
        (Listener::Leaf, LinkOpening::AcceptedLeaf),
        (Listener::Gateway, LinkOpening::AcceptedGateway),
    ];
    let [cluster, leaf, gateway] = kinds.map(|(which, opening)| {
        let Some(address) = config.address_of(which) else { return Ok(None) };
        let (sockets, bound) = sockets::bind_shared(address, shards)
            .map_err(|error| failed(&format!("listening on {address}"), &error))?;
        let limiter = Arc::new(ConnectionLimiter::new(config.security.gate.clone()));
        let listener = LinkListener { spec: spec(which, config, acceptors), opening, limiter };
        for (own, socket) in all.iter_mut().zip(sockets) {
            own.of_links.push(listener.clone());
            own.sockets.push(socket.into());
        }
        Ok(Some(bound))
    });
    if config.placement.connections.hands_over(shards) {
        // A shard then calls accept(2) itself, and another may have emptied the backlog.
        for socket in all.iter().flat_map(|own| &own.sockets) {
            SockRef::from(socket).set_nonblocking(true).map_err(|error| failed("a listener", &error))?;
        }
    }
    Ok((
        all,
        Bound {
            native,
            nats,
            websocket,
            mqtt,
            admin: None,
            cluster: cluster?,
            leaf: leaf?,
            gateway: gateway?,
        },
    ))
}

fn spec(which: Listener, config: &Config, acceptors: &TlsAcceptors) -> ListenerSpec {
    let frames = config.websocket.as_ref().filter(|_| which == Listener::WebSocket);
    let frames = frames.map(|settings| websocket::wrap(config, settings));
    let transport = if frames.is_some() { Transport::WebSocket } else { Transport::Tcp };
    // A WebSocket client overrides this with its subprotocol.
    let protocol = match which {
        Listener::Native => Protocol::Native,
        Listener::Mqtt => Protocol::Mqtt,
        _ => Protocol::Nats,
    };
    ListenerSpec {
        kind: ConnectionKind { protocol, transport },
        wrap: acceptors.wrap(which).into_iter().chain(frames).reduce(stack),
        proxied: config.security.gate.proxy_protocol.contains(&which),
        is_local: config.exposed(which).is_none(),
    }
}
