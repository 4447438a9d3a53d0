//! The handshake of a gateway, and gossip about clusters.
//!
//! Each server dials one gateway to every other cluster. The side that dials sends messages, and the side
//! that accepts sends interest. The latter starts with `INFO`. The former answers with `CONNECT` and `PING`,
//! and sends its own `INFO` once `PONG` has proved its login.

use super::regions::{REGION_COMMAND, receive_report};
use super::{LinkClient, Outcome, PROTOCOL_VERSION, Phase, is_current};
use crate::bus::Bus;
use crate::bus::links::state::Job;
use crate::cluster::gateway::{GatewayState, NameHash};
use crate::cluster::link::{Link, Place, STREAMS_GROUP};
use crate::cluster::notes::{Note, Report};
use crate::cluster::{Endpoint, LinkSettings, Role};
use crate::event::Transport;
use crate::event::turn::Turn;
use crate::monitoring::incidents::quoted;
use ringbolt_protocol::nats::link::{Connect, Framing, GatewayCommand, Info, InfoExtension, is_word};
use std::cell::Cell;

/// Limit on the addresses that a peer names for one cluster.
const URLS_MAX: usize = 256;
/// A new cluster may still be loading the accounts of its streams for this long.
const LISTING_NANOS: u64 = 1_000_000_000;

pub(super) fn endpoints(urls: &[String]) -> Vec<Endpoint> {
    urls.iter().filter_map(|url| Endpoint::parse(url)).take(URLS_MAX).collect()
}

/// Fails unless gateways with this cluster are allowed.
fn check_cluster(name: &str, settings: &LinkSettings) -> Result<(), String> {
    let gateways = settings.gateways.as_ref().ok_or("this server has no gateways")?;
    let shown = quoted(name.as_bytes());
    if name == settings.cluster_name {
        Err(format!("the peer's cluster has the name of this one, {shown}: use a route, or rename one"))
    } else if !is_word(name.as_bytes()) {
        Err(format!("the cluster name {shown} is not valid"))
    } else if !gateways.allows(name) {
        Err(format!("Connection to gateway {shown} rejected: that cluster is not in the list of gateways"))
    } else {
        Ok(())
    }
}

impl LinkClient {
    fn gateway_info(&self, bus: &Bus) -> (Info, InfoExtension) {
        let links = &bus.sinks.links;
        let Some(gateways) = &links.settings.gateways else { return Default::default() };
        let own = gateways.advertise.to_string();
        let others = links.view.urls.gateways.iter().filter(|url| **url != own).cloned();
        let info = Info {
            host: gateways.advertise.host.clone(),
            port: gateways.advertise.port,
            auth_required: gateways.access.required(Transport::Tcp),
            gateway: links.settings.cluster_name.clone(),
            ..self.own_info(bus)
        };
        let extension = InfoExtension {
            gateway_urls: [own.clone()].into_iter().chain(others).collect(),
            gateway_url: own,
            gateway_nrp: true,
            gateway_iom: true,
            has_streams: bus.stream_hooks.is_some(),
            ..InfoExtension::default()
        };
        (info, extension)
    }

    pub(super) fn send_gateway_info(&self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (info, extension) = self.gateway_info(bus);
        self.send_extended_info(&info, &extension, bus, turn);
    }

    /// Accepts a gateway that has authenticated.
    pub(super) fn on_gateway_login(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> Outcome {
        check_cluster(&self.connect.gateway, &bus.sinks.links.settings)?;
        self.enter(Phase::Info, turn.now);
        Ok(())
    }

    pub(super) fn on_gateway_info(
        &mut self,
        info: Info,
        extension: &InfoExtension,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        if self.phase != Phase::Info {
            self.on_later_gateway_info(&info, extension, bus, turn);
            return Ok(());
        }
        let expected = self.dialled_cluster().unwrap_or(&self.connect.gateway);
        let links = &bus.sinks.links;
        let is_taken =
            |link: &Link| link.is_route() && link.is_up.get() && link.server_name == info.server_name;
        turn.charge(links.directory.len());
        if info.gateway.is_empty() {
            return Err("the peer's port is not a gateway port".into());
        } else if info.gateway == links.settings.cluster_name {
            return check_cluster(&info.gateway, &links.settings).map_err(Into::into);
        } else if info.gateway != expected {
            let [found, expected] = [&info.gateway, expected].map(|name| quoted(name.as_bytes()));
            return Err(
                format!("the dialled server belongs to cluster {found}, and not to {expected}").into()
            );
        } else if !(extension.gateway_iom && extension.gateway_nrp) {
            return Err("the peer has no interest-only mode: it needs nats-server 2.9 or later".into());
        } else if info.server_name == links.server_name || links.directory.values().any(|link| is_taken(link))
        {
            let name = quoted(info.server_name.as_bytes());
            return Err(format!("Remote server has a duplicate name: {name}").into());
        }
        self.info = info;
        (self.gateway_urls, self.peer_has_streams) =
            (endpoints(&extension.gateway_urls), extension.has_streams);
        match &self.attempt {
            Some(attempt) => {
                let connect = Connect {
                    echo: Some(true),
                    user: attempt.login.user.clone(),
                    pass: attempt.login.password.clone(),
                    name: bus.identity.server_id.clone(),
                    gateway: links.settings.cluster_name.clone(),
                    ..Connect::default()
                };
                self.send_connect(connect, bus, turn);
                self.ping(bus, turn);
                self.enter(Phase::Confirmation, turn.now);
            }
            None => self.establish_gateway(bus, turn),
        }
        Ok(())
    }

    fn on_later_gateway_info(
        &mut self,
        info: &Info,
        extension: &InfoExtension,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let (Some(link), Some(ticket)) = (&self.link, self.ticket()) else { return };
        if extension.streams_listed {
            bus.tell_all_shards(Note::StreamsListed(link.id), turn);
        } else if extension.gateway_cmd == REGION_COMMAND {
            receive_report(&link.gateway.cluster, extension, bus, turn);
        } else if extension.gateway_cmd == GatewayCommand::Gossip as u8 {
            hear_of_cluster(&info.gateway, &extension.gateway_urls, bus, turn);
        } else if extension.gateway_cmd == 0 && !extension.gateway_urls.is_empty() {
            bus.tell_coordinator(Report::HubUrls { ticket, urls: endpoints(&extension.gateway_urls) }, turn);
        }
    }

    /// Handles what the peer of a route says about other clusters.
    pub(super) fn on_route_gossip(
        info: &Info,
        extension: &InfoExtension,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        if extension.forget_streams {
            bus.tell_all_shards(Note::ForgetCluster(info.gateway.clone()), turn);
        } else if extension.gateway_cmd == REGION_COMMAND {
            if bus.stream_hooks.is_none() && info.gateway == bus.sinks.links.settings.cluster_name {
                receive_report(&info.gateway, extension, bus, turn);
            }
        } else {
            hear_of_cluster(&info.gateway, &extension.gateway_urls, bus, turn);
        }
    }

    pub(super) fn establish_gateway(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (info, ticket) = (&self.info, self.ticket());
        let (role, place) = match ticket {
            Some(_) => (Role::Outbound, Place::Outbound),
            None => (Role::Inbound, Place::Inbound),
        };
        let framing = Framing::Route { is_pinned: false, unsubscribes_by_origin: false };
        let link = Link {
            server_id: info.server_id.clone(),
            server_name: info.server_name.clone(),
            is_ringbolt: !info.ringbolt.is_empty(),
            takes_ack_weights: is_current(&info.ringbolt),
            streams_group: Some(STREAMS_GROUP.to_owned()),
            takes_headers: info.headers,
            takes_traces: info.proto >= PROTOCOL_VERSION,
            gateway: GatewayState {
                is_in_supercluster: true,
                cluster: info.gateway.clone(),
                hash: NameHash::of(&info.gateway),
                has_streams: self.peer_has_streams,
                round_trip_nanos: Cell::new(self.round_trip_nanos),
                ..GatewayState::default()
            },
            ..Link::trusted(self.id(bus), self.sender.number, role, place, framing)
        };
        let identity = format!("gateway {}", info.server_id);
        if let Some(ticket) = ticket {
            self.send_gateway_info(bus, turn);
            bus.tell_coordinator(Report::HubUrls { ticket, urls: self.gateway_urls.clone() }, turn);
        }
        bus.tell_coordinator(Report::Registered { link: link.id, ticket, identity }, turn);
        self.has_reported = true;
        self.owes_stream_list = role == Role::Inbound && link.is_ringbolt;
        self.establish(link, bus, turn);
        self.gossip_clusters(bus, turn);
    }

    /// Names the connected clusters to a route's peer or to the server that has dialled this one, and has the
    /// latter's cluster dialled. Repeating that restores discovered gateways after a partition.
    pub fn gossip_clusters(&self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(link) = self.link.as_ref().filter(|link| link.spreads_clusters()) else { return };
        if link.role == Role::Inbound {
            let (name, urls) = (link.gateway.cluster.clone(), self.gateway_urls.clone());
            bus.tell_coordinator(Report::Cluster { name, urls }, turn);
        }
        for (name, urls) in bus.sinks.links.view.clusters.clone() {
            if name != link.gateway.cluster {
                let gateway_urls = urls.iter().map(Endpoint::to_string).collect();
                self.send_gossip(name, InfoExtension { gateway_urls, ..InfoExtension::default() }, bus, turn);
            }
        }
    }

    /// Asks another node to forget the streams of a cluster, or the tasks of a leaf node.
    pub fn ask_to_forget(&self, cluster: &str, bus: &mut Bus, turn: &mut Turn<'_>) {
        let is_first_route = |link: &Link| matches!(link.place, Place::Only | Place::Pooled(0));
        if self.link.as_ref().is_some_and(|link| link.is_ringbolt && is_first_route(link)) {
            let extension = InfoExtension { forget_streams: true, ..InfoExtension::default() };
            self.send_gossip(cluster.to_owned(), extension, bus, turn);
        }
    }

    /// nats-server would take an `INFO` with the peer's own id for an update.
    fn send_gossip(&self, gateway: String, extension: InfoExtension, bus: &mut Bus, turn: &mut Turn<'_>) {
        let info = Info { server_id: format!("GW{}", bus.identity.server_id), gateway, ..Info::default() };
        let extension = InfoExtension { gateway_cmd: GatewayCommand::Gossip as u8, ..extension };
        self.send_extended_info(&info, &extension, bus, turn);
    }

    /// Tells the server that has dialled this one when it has heard of all streams of this cluster. It then
    /// forgets those that were deleted while it was not connected.
    pub(super) fn complete_stream_list(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let links = &bus.sinks.links;
        if !self.owes_stream_list
            || !links.knows_all_streams
            || turn.now.since(self.established_at) < LISTING_NANOS
        {
            return;
        }
        let mut jobs = links.jobs.iter().chain(&links.waiting).inspect(|_| turn.charge(1));
        if !jobs.any(|job| matches!(job, Job::Announce(..) | Job::Account { .. } | Job::Review { .. })) {
            self.owes_stream_list = false;
            let extension = InfoExtension { streams_listed: true, ..InfoExtension::default() };
            self.send_extended_info(&Info::default(), &extension, bus, turn);
        }
    }

    /// A peer without streams withdraws them also when it loses its routes, but then withdraws the API too.
    pub(super) fn settle_stream_list(&self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(link) = self.link.as_ref().filter(|link| !link.gateway.has_streams) else { return };
        if link.gateway.streams_changed_at.get().is_some_and(|at| turn.now.since(at) >= LISTING_NANOS) {
            link.gateway.streams_changed_at.set(None);
            bus.tell_all_shards(Note::StreamsSettled(link.id), turn);
        }
    }

    /// Tells all shards of a round-trip time that differs by a quarter, so that jitter moves no queue group.
    pub(super) fn share_round_trip(&self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(link) = self.link.as_ref().filter(|link| link.role == Role::Outbound) else { return };
        let known = link.gateway.round_trip_nanos.get();
        if self.round_trip_nanos.abs_diff(known) > known / 4 {
            bus.tell_all_shards(Note::RoundTrip(link.id, self.round_trip_nanos), turn);
        }
    }

    /// Whether the settings still allow this gateway. The coordinator closes those that it has dialled.
    pub(super) fn is_gateway_allowed(&self, settings: &LinkSettings) -> bool {
        let name = &self.connect.gateway;
        settings.gateways.is_some() && (name.is_empty() || check_cluster(name, settings).is_ok())
    }

    fn dialled_cluster(&self) -> Option<&str> {
        self.attempt.as_ref()?.cluster.as_deref()
    }
}

fn hear_of_cluster(name: &str, urls: &[String], bus: &mut Bus, turn: &mut Turn<'_>) {
    if check_cluster(name, &bus.sinks.links.settings).is_ok() {
        bus.tell_coordinator(Report::Cluster { name: name.to_owned(), urls: endpoints(urls) }, turn);
    }
}
