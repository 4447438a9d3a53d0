//! Runs the controller while this node leads the metadata, and passes it the calls that need it.

use super::controller::{Controller, ControllerState};
use super::state::METADATA_ID;
use crate::api::requests::Call;
use crate::api::subjects::Verb;
use crate::base::json;
use crate::base::members::METADATA;
use crate::cluster::wire::Request;
use crate::context::host::StreamId;
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use serde_json::json;

impl Engine {
    /// Takes a client's call on shard 0. What this node cannot decide goes to the metadata leader.
    pub fn take_cluster_call(&mut self, call: Call, turn: &mut Turn<'_>) {
        if call.verb == Verb::Operate && self.operate_locally(&call, turn) {
            return;
        }
        let network = &turn.common.network;
        let view = &network.view;
        let is_local = match call.verb {
            Verb::Operate | Verb::RemovePeer | Verb::Create | Verb::Update | Verb::Delete => false,
            Verb::Account | Verb::Names | Verb::List => {
                view.is_current || view.is_loaded && self.metadata_leader(view, network.node).is_none()
            }
            _ => self.directory.get(&call.account, &call.stream).is_some(),
        };
        if is_local {
            self.catalogue.take(call, turn);
        } else {
            self.send_to_leader(METADATA, Request::Call(Box::new(call), 0), turn);
        }
    }

    /// Takes a request that has reached the metadata leader.
    pub(super) fn control(&mut self, request: Request<'_>, turn: &mut Turn<'_>) {
        let has_controller = self.update_controller(turn);
        match request {
            Request::Call(call, _) if !has_controller => Request::Call(call, 0).submit(METADATA, turn),
            Request::Call(call, _) if call.verb == Verb::Operate && call.stream == "STEPDOWN" => {
                let request = json::parse_optional(&call.payload, turn.common.settings.strict);
                let result = self.update_and_wake(METADATA_ID, |stream| stream.step_down(request?, turn));
                let result = result.expect("this node leads the metadata");
                call.answer(result.map(|()| json!({ "success": true })), turn);
            }
            request if has_controller => {
                self.with_controller(|controller| controller.on_request(request, turn));
            }
            _ => {}
        }
    }

    /// Takes a create, update or delete that the catalogue has allowed.
    pub fn begin_change(&mut self, id: StreamId, call: Call, is_new: bool, turn: &mut Turn<'_>) {
        if !self.update_controller(turn) {
            self.catalogue.settled(&call);
            return Request::Call(Box::new(call), 0).submit(METADATA, turn);
        }
        if let Some(request) =
            self.with_controller(|controller| controller.begin_change(id, call, is_new, turn))
        {
            self.send_to_leader(self.cluster.homes.group_of(id), request, turn);
        }
    }

    /// Returns `Some` if the controller has more to do at once.
    pub(super) fn work_controller(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        self.forget_tombstones();
        let has_more =
            self.update_controller(turn) && self.with_controller(|controller| controller.work(turn));
        self.wind_up_controllers(turn);
        has_more.then_some(0)
    }

    /// Tells each controller what has become of its records, and completes the changes of ended tenures.
    fn wind_up_controllers(&mut self, turn: &mut Turn<'_>) {
        let cluster = &mut self.cluster;
        if let Some((stream, _)) = self.streams.get_mut(&METADATA_ID) {
            for record in std::mem::take(&mut stream.clustered().decided_records) {
                for state in cluster.controller.iter_mut().chain(&mut cluster.ended_controllers) {
                    state.on_decided(record);
                }
            }
        }
        cluster.ended_controllers.retain_mut(|state| {
            state.wind_up(&cluster.metadata, &cluster.nodes.peers, &mut self.catalogue, turn)
        });
    }

    pub fn check_controller(&self) {
        if let Some(state) = &self.cluster.controller
            && self.tenure(METADATA) == Some(state.tenure())
        {
            state
                .check(&self.cluster.metadata, self.metadata_stream().expect("this node leads the metadata"));
        }
    }

    /// Starts or ends the controller with this node's tenure. Returns whether there is a controller.
    fn update_controller(&mut self, turn: &mut Turn<'_>) -> bool {
        let tenure = self.tenure(METADATA);
        if let Some(ended) = self.cluster.controller.take_if(|state| Some(state.tenure()) != tenure) {
            self.cluster.ended_controllers.push(ended);
            self.wind_up_controllers(turn);
            self.cluster.nodes.is_view_stale = true;
        }
        if let Some(tenure) = tenure
            && self.cluster.controller.is_none()
            && let Some(last_sequence) = self.metadata_stream().map(|stream| stream.machine.counters.last)
            && self.cluster.metadata.applied >= last_sequence
        {
            self.cluster.controller = Some(ControllerState::new(tenure, last_sequence));
            self.cluster.nodes.is_view_stale = true;
            self.scheduler.wake(METADATA_ID);
        }
        self.cluster.controller.is_some()
    }

    fn with_controller<R>(&mut self, act: impl FnOnce(&mut Controller<'_>) -> R) -> R {
        let (stream, _) = self.streams.get_mut(&METADATA_ID).expect("this node leads the metadata");
        let proposed = stream.log.proposed;
        let result = act(&mut Controller {
            state: self.cluster.controller.as_mut().expect("this node leads the metadata"),
            stream,
            metadata: &self.cluster.metadata,
            peers: &self.cluster.nodes.peers,
            homes: &self.cluster.homes,
            directory: &self.directory,
            catalogue: &mut self.catalogue,
            usage: &self.usage,
        });
        if stream.log.proposed != proposed {
            self.update_and_wake(METADATA_ID, |_| ());
        }
        result
    }
}
