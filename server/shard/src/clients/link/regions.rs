//! Reports the nodes of this cluster on inbound gateways, and to route peers without streams for theirs.

use super::LinkClient;
use crate::bus::Bus;
use crate::cluster::link::LINE_BYTES_MAX;
use crate::cluster::notes::{Note, RegionReport};
use crate::event::turn::Turn;
use ringbolt_protocol::nats::link::{Info, InfoExtension};

/// The `gateway_cmd` of an `INFO` whose payload is a report.
pub(super) const REGION_COMMAND: u8 = 64;
/// This leaves room to escape every byte in the line.
const REPORT_BYTES_MAX: usize = LINE_BYTES_MAX / 3;

/// Leaves out the nodes that do not fit in a line.
fn encode(mut report: RegionReport) -> String {
    loop {
        let text = serde_json::to_string(&report).expect("a report is JSON");
        if text.len() <= REPORT_BYTES_MAX {
            return text;
        }
        report.nodes.truncate(report.nodes.len() / 2);
    }
}

pub(super) fn receive_report(cluster: &str, extension: &InfoExtension, bus: &mut Bus, turn: &mut Turn<'_>) {
    if let Ok(report) = serde_json::from_str(&extension.gateway_cmd_payload) {
        bus.tell_all_shards(Note::Region(cluster.to_owned(), report), turn);
    }
}

impl LinkClient {
    /// Sends a report if it differs from the last.
    pub(super) fn report_region(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let links = &bus.sinks.links;
        let Some(link) = self.link.as_ref().filter(|link| link.is_ringbolt && link.spreads_clusters()) else {
            return;
        };
        if link.is_route() && (link.shares_streams || !links.knows_all_streams) {
            return;
        }
        let nodes = &links.regions.own_nodes;
        let knows_peers = link.is_gateway() && links.knows_peers_of(link, turn);
        turn.charge(nodes.len());
        if self
            .region_report
            .as_ref()
            .is_some_and(|last| last.nodes == *nodes && last.knows_peers == knows_peers)
        {
            return;
        }
        let report = RegionReport { nodes: nodes.clone(), knows_peers };
        self.region_report = Some(report.clone());
        let info = Info { gateway: links.settings.cluster_name.clone(), ..Info::default() };
        let extension = InfoExtension {
            gateway_cmd: REGION_COMMAND,
            gateway_cmd_payload: encode(report),
            ..InfoExtension::default()
        };
        self.send_extended_info(&info, &extension, bus, turn);
    }
}
