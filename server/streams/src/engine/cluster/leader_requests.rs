//! The leader's side of a request: it confirms its leadership for reads, executes the request, and returns
//! flow-control credit to the nodes that forward to it.

use crate::api::subjects::{self, RequestKind};
use crate::base::error::{Error, NO_LEADER, NO_STREAM, OFFLINE, TOO_MANY_REQUESTS};
use crate::base::frame;
use crate::base::members::{GroupId, METADATA};
use crate::base::mqtt_protocol;
use crate::base::node::NodeId;
use crate::base::task_protocol::needs_confirmed_leader;
use crate::base::task_relay::Body;
use crate::base::time::SECOND;
use crate::cluster::forward_queue::WINDOW_BYTES;
use crate::cluster::wire::{Message, Request};
use crate::context::content::Status;
use crate::context::host::StreamId;
use crate::context::input::Input;
use crate::context::reply::{INTEREST_NANOS, Ingress};
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::stream::publishing::messages::refuse_publish;
use crate::stream::replica::clustered::EarlyCall;
use crate::stream::tasks::answers::Refusal;

/// How long a call waits for the revision of the assignment that it needs.
const REVISION_NANOS: u64 = 2 * SECOND;

pub fn request_kind(input: &Input<'_>) -> Option<RequestKind> {
    subjects::read(input.subject).map(|target| target.kind)
}

impl Engine {
    /// Accepts a request for a stream that this node serves. Reads first wait until a quorum has confirmed
    /// that this node still leads.
    pub(super) fn accept(&mut self, group: GroupId, request: Request<'_>, turn: &mut Turn<'_>) {
        let id = self.cluster.homes.id(group);
        let is_read = match &request {
            Request::Direct(input) => match request_kind(input) {
                Some(RequestKind::Task) => needs_confirmed_leader(input.subject, || self.is_ledger(id)),
                kind => matches!(kind, Some(RequestKind::Direct | RequestKind::Next)),
            },
            Request::Relay(relay) => {
                matches!(relay.body, Body::Ask(_) | Body::AskAges(..) | Body::Tell(_) | Body::TellWinners(_))
            }
            request => matches!(request, Request::Call(..)),
        };
        let entry = if is_read { self.streams.get_mut(&id) } else { None };
        let cluster = entry.and_then(|(stream, _)| stream.cluster.as_deref_mut());
        let Some(cluster) = cluster.filter(|cluster| cluster.group.is_some()) else {
            return self.execute(group, request, turn);
        };
        if cluster.reads_bytes > turn.requests_overflow_bytes().max(WINDOW_BYTES) {
            return self.refuse(group, request, TOO_MANY_REQUESTS, turn);
        }
        let leading = &mut cluster.group.as_mut().expect("it is replicated").leading;
        let bytes = frame::encode(&request);
        leading.wanted_round = leading.round + 1;
        cluster.reads_bytes += bytes.len();
        cluster.reads.push_back((leading.wanted_round, bytes));
        self.scheduler.wake(id);
    }

    /// Executes the reads whose round is confirmed, and routes them again if the tenure is over.
    pub(super) fn release_reads(&mut self, id: StreamId, turn: &mut Turn<'_>) {
        while let Some(cluster) =
            self.streams.get_mut(&id).and_then(|(stream, _)| stream.cluster.as_deref_mut())
            && let Some(&(round, _)) = cluster.reads.front()
        {
            let group = cluster.id;
            let is_served = cluster.tenure.is_some();
            let is_confirmed =
                cluster.group.as_ref().is_some_and(|group| group.consensus.confirmed_round >= round);
            if is_served && (!is_confirmed || group == METADATA && self.cluster.controller.is_none()) {
                return;
            }
            let (_, bytes) = cluster.reads.pop_front().expect("there is a first");
            cluster.reads_bytes -= bytes.len();
            if !is_served {
                self.send_to_leader(group, Request::decode_own(&bytes), turn);
                continue;
            }
            self.execute(group, Request::decode_own(&bytes), turn);
            if turn.budget.take(8).is_pending() {
                return self.scheduler.wake(id);
            }
        }
    }

    pub(super) fn execute(&mut self, group: GroupId, request: Request<'_>, turn: &mut Turn<'_>) {
        let id = self.cluster.homes.id(group);
        match request {
            request if group == METADATA => self.control(request, turn),
            Request::Publish(input) => self.publish_locally(id, input, turn),
            Request::Direct(input) => {
                if let Some(target) = subjects::read(input.subject) {
                    self.serve_request(id, target, input, turn);
                }
            }
            Request::Call(call, 0) => self.call(id, *call, false, turn),
            Request::Call(call, revision) => {
                self.update_and_wake(id, |stream| {
                    let deadline = turn.clock.now + REVISION_NANOS;
                    stream.clustered().early_calls.push(EarlyCall { call: *call, revision, deadline });
                });
            }
            Request::Fetch(fetch) => {
                self.update_and_wake(id, |stream| {
                    if stream.machine.is_restoring {
                        stream.copies.drop_repeated(&fetch);
                    }
                    stream.copies.admit(*fetch, turn);
                });
            }
            Request::Fetched(ticket, fetched) => self.on_fetched(id, ticket, fetched, turn),
            Request::Relay(relay) => self.on_relay(id, *relay, turn),
            Request::Prepared { .. } | Request::Adopt(..) => {}
        }
    }

    /// Accepts a request that another node has forwarded, and records that node as the route for the reply.
    pub(super) fn accept_remote(
        &mut self,
        node: NodeId,
        group: GroupId,
        mut request: Request<'_>,
        turn: &mut Turn<'_>,
    ) {
        // The server itself pulls for MQTT sessions, without a subscription.
        let pulls = matches!(&request, Request::Direct(input)
            if !input.reply.is_empty()
                && !mqtt_protocol::is_inbox(input.reply)
                && !matches!(request_kind(input), Some(RequestKind::Direct)));
        let ingress = Ingress { node, interest_due: if pulls { turn.clock.now + INTEREST_NANOS } else { 0 } };
        let client = match &mut request {
            Request::Publish(input) | Request::Direct(input) => Some(&mut input.client),
            Request::Call(call, _) => Some(&mut call.reply.client),
            _ => None,
        };
        // A request that a former leader passes on already names the node of its client, but its time is
        // from the clock of that leader.
        if let Some(client) = client {
            client.ingress.get_or_insert(ingress).interest_due = ingress.interest_due;
        }
        self.accept(group, request, turn);
    }

    /// Replies to a client that its request has had no effect.
    pub(super) fn refuse(&mut self, group: GroupId, request: Request<'_>, error: Error, turn: &mut Turn<'_>) {
        turn.common.network.gauges.refused_without_leader += u64::from(error == NO_LEADER);
        match request {
            Request::Publish(input) => {
                let name = self.cluster.records.get(&group).map_or("", |record| &record.name);
                let error = turn.report_refusal(input.account, name, error);
                if !self.directory.get(input.account, name).is_some_and(|listing| listing.no_ack) {
                    refuse_publish(input.reply().within(input.account), name, &error, turn);
                }
            }
            Request::Direct(input) if matches!(request_kind(&input), Some(RequestKind::Backup)) => {
                crate::api::backup::answer(input.reply().within(input.account), Err(error), turn);
            }
            Request::Direct(input) if matches!(request_kind(&input), Some(RequestKind::Task)) => {
                Refusal::from(error).send(input.reply().within(input.account), turn);
            }
            // Clients treat any other reply to an ack as its confirmation.
            Request::Direct(input) => turn
                .status(input.reply().within(input.account), &Status::owned(503, error.description.into())),
            Request::Call(call, 0) if call.kind == "stream_info" && self.is_offline(group, turn) => {
                call.answer(Err(OFFLINE), turn);
            }
            Request::Call(call, 0) => call.answer(Err(error), turn),
            // The stream was deleted before it could answer the change that preceded the deletion.
            Request::Call(call, _) if error == NO_STREAM => call.answer(Err(error), turn),
            Request::Fetch(fetch) => fetch.answer(Err(error), turn),
            Request::Call(..)
            | Request::Fetched(..)
            | Request::Relay(_)
            | Request::Prepared { .. }
            | Request::Adopt(..) => {}
        }
    }

    /// Whether the stream exists, and none of its nodes is reachable.
    fn is_offline(&self, group: GroupId, turn: &Turn<'_>) -> bool {
        let view = &turn.common.network.view;
        let record = self.cluster.records.get(&group);
        record.is_some_and(|record| !record.assignment.targets.all().any(|node| view.is_reachable(node)))
    }

    /// Answers the probes of streams that can take more, and of ended tenures that have returned all that
    /// they will.
    pub(super) fn answer_probes(&mut self, turn: &mut Turn<'_>) {
        let mut probes = std::mem::take(&mut self.cluster.probes);
        // A node's window mixes all hop counts, so streams that republish to each other across nodes could
        // wait for each other. Once a second, only a stream's own backlog counts.
        let second = turn.clock.now / SECOND;
        let is_blocked =
            |&(group, _): &(GroupId, NodeId)| self.blocked.contains_key(&self.cluster.homes.id(group));
        let is_new_second = probes.keys().any(is_blocked)
            && std::mem::replace(&mut self.cluster.probed_second, second) != second;
        let hops = if is_new_second { u8::MAX } else { 0 };
        probes.retain(|&(group, node), &mut (tenure, bytes)| {
            let has_ended = self.tenure(group) != Some(tenure);
            let id = self.cluster.homes.id(group);
            let waits = if has_ended {
                self.clustered(group).is_some_and(|cluster| cluster.is_handing_back(tenure))
            } else {
                self.is_backlogged_after(id, hops, turn.common) || self.has_request_backlog(id, turn.common)
            };
            if !waits {
                Message::Credit { tenure, bytes, has_ended }.send(node, group, turn);
            }
            waits
        });
        self.cluster.probes = probes;
    }
}
