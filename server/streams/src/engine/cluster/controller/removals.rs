//! Removes a node from the cluster, or a stream's replica from a node.

use super::state::Controller;
use crate::api::requests::Call;
use crate::api::subjects::Verb;
use crate::base::error::{BAD_REQUEST, Error, NO_STREAM, Result, refuse};
use crate::base::members::METADATA;
use crate::base::node::NodeId;
use crate::base::{codes, json};
use crate::config::metadata_records::{NodeRecord, NodeState, Phase};
use crate::context::turn::Turn;
use serde::Deserialize;
use serde_json::json;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Removal {
    peer: String,
    peer_id: String,
}

impl Removal {
    fn names(&self, node: NodeId, name: &str) -> bool {
        if self.peer_id.is_empty() {
            self.peer == name || self.peer == node.to_string()
        } else {
            self.peer_id == node.to_string()
        }
    }
}

impl Controller<'_> {
    pub(super) fn remove(&mut self, call: Call, turn: &mut Turn<'_>) {
        let written = json::parse(&call.payload, turn.common.settings.strict).and_then(|removal: Removal| {
            BAD_REQUEST.when(removal.peer.is_empty() && removal.peer_id.is_empty())?;
            if call.verb == Verb::Operate {
                self.remove_node(&removal, turn)
            } else {
                self.remove_replica(&call, &removal, turn)
            }
        });
        match written {
            Ok(sequence) => self.await_record(call, METADATA, sequence, turn),
            Err(error) => call.answer(Err(error), turn),
        }
    }

    /// Returns the sequence of the node's record.
    fn remove_node(&mut self, removal: &Removal, turn: &mut Turn<'_>) -> Result<u64> {
        let named = self.metadata.members().find(|(node, record)| removal.names(*node, &record.profile.name));
        let (node, record) = named.ok_or(Error::new(10044, "server is not a member of the cluster"))?;
        let is_last = self.metadata.members().count() == 1;
        refuse! { is_last => codes::BAD_REQUEST, "the last server cannot be removed"; }
        let fields = json!({ "server": record.profile.name, "server_id": node.to_string() });
        turn.advise_system_account("SERVER.REMOVED", "server_removed", fields);
        Ok(self.write_node(node, NodeRecord { state: NodeState::Removed, ..record.clone() }, turn))
    }

    /// Returns the sequence of the stream's record.
    fn remove_replica(&mut self, call: &Call, removal: &Removal, turn: &mut Turn<'_>) -> Result<u64> {
        let group = self.directory.get(&call.account, &call.stream).ok_or(NO_STREAM)?.key.number;
        let record =
            self.stream_record(group).filter(|record| record.phase == Phase::Active).ok_or(NO_STREAM)?;
        let view = &turn.common.network.view;
        let node = record.assignment.targets.all().find(|&node| removal.names(node, &view.name(node)));
        let voters = self.place_stream(group, record, node, turn);
        refuse! {
            node.is_none() => 10040, "peer not a member";
            voters.len() < record.replicas => codes::REMAP_FAILED, "peer remap failed";
        }
        let record = self.moved(record, voters);
        Ok(self.write_stream(group, record, turn))
    }
}
