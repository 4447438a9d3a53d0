//! Takes requests to the leader of their stream, in order and at most once.

use crate::api::subjects::{self, RequestKind};
use crate::base::error::{Error, NO_LEADER, NO_STREAM, TOO_MANY};
use crate::base::frame;
use crate::base::members::{GroupId, METADATA};
use crate::base::node::NodeId;
use crate::base::scheduler::earliest;
use crate::base::time::SECOND;
use crate::cluster::forward_queue::{ForwardQueue, Leader, POLL_NANOS, WINDOW_BYTES, deadline};
use crate::cluster::wire::{Health, Message, Request};
use crate::context::content::Status;
use crate::context::host::StreamId;
use crate::context::input::Input;
use crate::context::reply::Ingress;
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::shard_message::{ClusterMessage, ShardMessage};
use crate::stream::publishing::messages::refuse_publish;

const INTEREST_NANOS: u64 = 2 * SECOND;
const REVISION_NANOS: u64 = 2 * SECOND;

fn decode(bytes: &[u8]) -> Request<'_> {
    postcard::from_bytes(bytes).expect("this node has encoded it")
}

fn request_kind(input: &Input<'_>) -> Option<RequestKind> {
    subjects::read(input.subject).map(|target| target.kind)
}

impl Engine {
    pub(super) fn tenure(&self, group: GroupId) -> Option<u64> {
        self.streams.get(&self.cluster.home(group))?.0.cluster.as_ref()?.tenure
    }

    pub fn route_is_backlogged(&self, id: StreamId) -> bool {
        let route = self.cluster.routes.get(&self.cluster.group_of(id));
        route.is_some_and(|route| {
            route.waiting_bytes + route.unconfirmed() > WINDOW_BYTES && !route.has_timed_out
        })
    }

    pub(super) fn route_encoded(&mut self, group: GroupId, bytes: &[u8], turn: &mut Turn<'_>) {
        self.route(group, decode(bytes), turn);
    }

    pub fn route(&mut self, group: GroupId, request: Request<'_>, turn: &mut Turn<'_>) {
        let shard = self.cluster.home_shard(group);
        if shard != turn.common.shard {
            return ShardMessage::Cluster(ClusterMessage::Forward(group, frame::encode(&request).into()))
                .send(shard, turn);
        }
        let is_served = self.tenure(group).is_some();
        if self.reads_locally(group, &request, turn.clock.now) {
            return self.execute(group, request, turn);
        } else if is_served && self.cluster.routes.get(&group).is_none_or(ForwardQueue::is_idle) {
            return self.accept(group, request, turn);
        }
        let route = self.cluster.routes.entry(group).or_default();
        let is_open = |leader: &Leader| {
            route.window.as_ref().is_none_or(|window| window.leader.tenure == leader.tenure)
        };
        let leader = route
            .live_leader(&turn.common.network.view)
            .filter(|leader| !is_served && route.waiting.is_empty() && is_open(leader));
        if route.is_idle() || leader.is_none() {
            self.cluster.busy_routes.wake(group);
        }
        let bytes = route.waiting_bytes + route.unconfirmed();
        if bytes > WINDOW_BYTES && route.has_timed_out {
            return self.refuse(group, request, NO_LEADER, turn);
        }
        if bytes > turn.overflow_bytes().max(2 * WINDOW_BYTES) {
            return self.refuse(group, request, TOO_MANY, turn);
        }
        if let Some(leader) = leader {
            return route.forward(leader, group, request, turn);
        }
        let bytes = frame::encode(&request);
        route.waiting_bytes += bytes.len();
        route.waiting.push_back((deadline(turn), bytes));
    }

    fn reads_locally(&self, group: GroupId, request: &Request<'_>, now: u64) -> bool {
        let Request::Direct(input) = request else { return false };
        self.streams.get(&self.cluster.home(group)).is_some_and(|(stream, _)| {
            stream.machine.config.has_local_reads()
                && matches!(request_kind(input), Some(RequestKind::Direct))
                && !stream.machine.replication.is_partial()
                && stream.cluster.as_ref().is_some_and(|cluster| !cluster.is_unsupported(now))
                && stream.group().is_some_and(|group| group.health <= Health::Unfit)
        })
    }

    /// Sends, serves or refuses waiting requests. Returns when to look again.
    pub(super) fn work_route(&mut self, group: GroupId, turn: &mut Turn<'_>) -> Option<u64> {
        let (mut route, now) = (self.cluster.routes.remove(&group)?, turn.clock.now);
        let (node, view) = (turn.common.network.node, &turn.common.network.view);
        let own = self.tenure(group).map(|tenure| Leader { node, term: 0, tenure, node_changes: 0 });
        let (next, exists) =
            (own.or(route.live_leader(view)), group == METADATA || self.cluster.records.contains_key(&group));
        let (is_open, probe_at) = route.tend_window(next, group, turn);
        let destination = next.filter(|_| is_open);
        route.has_timed_out &= next.is_none();
        while !turn.budget.is_spent()
            && let Some(bytes) = route.pop_if(|deadline| destination.is_some() || deadline <= now || !exists)
        {
            turn.budget.charge_bytes(bytes.len());
            match destination {
                Some(_) if own.is_some() => self.accept(group, decode(&bytes), turn),
                Some(leader) => route.forward(leader, group, decode(&bytes), turn),
                None => self.refuse(group, decode(&bytes), if exists { NO_LEADER } else { NO_STREAM }, turn),
            }
            route.has_timed_out = next.is_none();
        }
        // The metadata leader is always looked for, because it shows whether this node is current.
        let searches = next.is_none() && (!route.waiting.is_empty() || group == METADATA);
        if searches && route.locate_at <= now {
            route.locate_at = now + POLL_NANOS;
            Message::Locate.broadcast(group, turn);
            self.hurry_election(group, turn);
        }
        let waiting =
            route.waiting.front().map(|first| if destination.is_some() || !exists { 0 } else { first.0 });
        let probe_at = probe_at.or((route.unconfirmed() > 0).then_some(now + POLL_NANOS));
        let due = earliest([waiting, probe_at, searches.then_some(route.locate_at)]);
        self.cluster.routes.extend((exists || !route.is_idle()).then_some((group, route)));
        due
    }

    fn hurry_election(&mut self, group: GroupId, turn: &Turn<'_>) {
        let (id, now) = (self.cluster.home(group), turn.clock.now);
        if let Some(replicator) = self.streams.get_mut(&id).and_then(|(stream, _)| stream.replicator(turn)) {
            replicator.group.wake(now);
            replicator.group.tick_at =
                replicator.group.tick_at.clamp(1, now + turn.common.network.tick_nanos());
            self.scheduler.wake(id);
        }
    }

    /// Tells a client that its request has had no effect.
    fn refuse(&mut self, group: GroupId, request: Request<'_>, error: Error, turn: &mut Turn<'_>) {
        turn.common.network.gauges.refused_without_leader += u64::from(error == NO_LEADER);
        match request {
            Request::Publish(input) => {
                let name = self.cluster.records.get(&group).map_or("", |record| &record.name);
                let error = turn.refusal(input.account, name, error);
                if !self.directory.get(input.account, name).is_some_and(|listing| listing.no_ack) {
                    refuse_publish(input.reply().within(input.account), name, &error, turn);
                }
            }
            Request::Direct(input) if matches!(request_kind(&input), Some(RequestKind::Backup)) => {
                crate::api::backup::answer(input.reply().within(input.account), Err(error), turn);
            }
            // Clients take any other answer to an ack for its confirmation.
            Request::Direct(input) => turn
                .status(input.reply().within(input.account), &Status::owned(503, error.description.into())),
            Request::Call(call, 0) => call.answer(Err(error), turn),
            Request::Fetch(fetch) => fetch.answer(Err(error), turn),
            Request::Call(..) | Request::Fetched(..) | Request::Prepared { .. } | Request::Adopt(..) => {}
        }
    }

    /// Takes a request for a stream that this node serves. Reads first wait for a quorum to confirm that.
    fn accept(&mut self, group: GroupId, request: Request<'_>, turn: &mut Turn<'_>) {
        let reads = match &request {
            Request::Direct(input) => {
                matches!(request_kind(input), Some(RequestKind::Direct | RequestKind::Next))
            }
            request => matches!(request, Request::Call(..)),
        };
        let id = self.cluster.home(group);
        let cluster = reads.then(|| self.streams.get_mut(&id)?.0.cluster.as_deref_mut()).flatten();
        let Some(cluster) = cluster.filter(|cluster| cluster.group.is_some()) else {
            return self.execute(group, request, turn);
        };
        if cluster.reads_bytes > turn.requests_overflow_bytes().max(WINDOW_BYTES) {
            return self.refuse(group, request, TOO_MANY, turn);
        }
        let (leading, bytes) =
            (&mut cluster.group.as_mut().expect("it is replicated").leading, frame::encode(&request));
        (leading.wanted_round, cluster.reads_bytes) = (leading.round + 1, cluster.reads_bytes + bytes.len());
        cluster.reads.push_back((leading.wanted_round, bytes));
        self.scheduler.wake(id);
    }

    /// Executes the reads whose round is confirmed, and routes them again if the tenure is over.
    pub(super) fn release_reads(&mut self, id: StreamId, turn: &mut Turn<'_>) {
        while let Some(cluster) =
            self.streams.get_mut(&id).and_then(|(stream, _)| stream.cluster.as_deref_mut())
            && let Some(&(round, _)) = cluster.reads.front()
        {
            let (group, is_served) = (cluster.id, cluster.tenure.is_some());
            let is_confirmed =
                cluster.group.as_ref().is_some_and(|own| own.consensus.confirmed_round >= round);
            if is_served && (!is_confirmed || group == METADATA && self.cluster.controller.is_none()) {
                return;
            }
            let (_, bytes) = cluster.reads.pop_front().expect("there is a first");
            cluster.reads_bytes -= bytes.len();
            if !is_served {
                self.route_encoded(group, &bytes, turn);
                continue;
            }
            self.execute(group, decode(&bytes), turn);
            if turn.budget.take(8).is_pending() {
                return self.scheduler.wake(id);
            }
        }
    }

    fn execute(&mut self, group: GroupId, request: Request<'_>, turn: &mut Turn<'_>) {
        let id = self.cluster.home(group);
        match request {
            request if group == METADATA => self.control(request, turn),
            Request::Publish(input) => self.ingest(id, input, turn),
            Request::Direct(input) => {
                subjects::read(input.subject)
                    .into_iter()
                    .for_each(|target| self.serve_request(id, target, input, turn));
            }
            Request::Call(call, 0) => self.call(id, *call, false, turn),
            Request::Call(call, revision) => {
                self.update_and_wake(id, |stream| {
                    stream.clustered().early_calls.push((*call, revision, turn.clock.now + REVISION_NANOS));
                });
            }
            Request::Fetch(fetch) => _ = self.update_and_wake(id, |stream| stream.copies.admit(*fetch, turn)),
            Request::Fetched(ticket, fetched) => self.take_fetched(id, ticket, fetched, turn),
            Request::Prepared { .. } | Request::Adopt(..) => {}
        }
    }

    fn accept_remote(&mut self, node: NodeId, group: GroupId, mut request: Request<'_>, turn: &mut Turn<'_>) {
        let pulls = matches!(&request, Request::Direct(input)
            if !input.reply.is_empty() && !matches!(request_kind(input), Some(RequestKind::Direct)));
        let ingress = Ingress { node, interest_due: if pulls { turn.clock.now + INTEREST_NANOS } else { 0 } };
        let client = match &mut request {
            Request::Publish(input) | Request::Direct(input) => Some(&mut input.client),
            Request::Call(call, _) => Some(&mut call.reply.client),
            _ => None,
        };
        // A former leader passes on the requests of third nodes.
        if let Some(client) = client {
            client.ingress.get_or_insert(ingress);
        }
        self.accept(group, request, turn);
    }

    pub(super) fn on_forwarding_message(
        &mut self,
        node: NodeId,
        group: GroupId,
        message: Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        let (own, id) = (self.tenure(group), self.cluster.home(group));
        match (message, own) {
            (Message::Request(tenure, request), _) if own == Some(tenure) => {
                self.accept_remote(node, group, request, turn);
            }
            (Message::Request(tenure, request), _) => {
                _ = Message::Returned(tenure, request).send(node, group, turn);
            }
            (Message::Probe { tenure, bytes }, _) => {
                _ = self.cluster.probes.insert((group, node), (tenure, bytes));
            }
            (Message::Locate, None) => self.hurry_election(group, turn),
            (Message::Locate, Some(tenure)) => {
                let term = self.streams[&id].0.group().map_or(0, |group| group.consensus.term());
                Message::Leads { term, tenure }.send(node, group, turn);
            }
            (message, _) => {
                if let Message::Leads { term, .. } = message {
                    self.update_and_wake(id, |stream| stream.on_term(term, turn));
                }
                self.cluster.routes.entry(group).or_default().on_message(node, message, turn);
                self.cluster.busy_routes.wake(group);
                self.cluster.nodes.is_view_stale |= group == METADATA;
            }
        }
    }

    /// Answers the probes of streams that can take more, or that this node no longer serves.
    pub(super) fn answer_probes(&mut self, turn: &mut Turn<'_>) {
        let mut probes = std::mem::take(&mut self.cluster.probes);
        // A node's window mixes all hop counts, so streams that republish to each other across nodes could
        // wait for each other. Once a second, only a stream's own backlog counts.
        let second = turn.clock.now / SECOND;
        let is_blocked = |key: &(GroupId, NodeId)| self.blocked.contains_key(&self.cluster.home(key.0));
        let is_new = probes.keys().any(is_blocked)
            && std::mem::replace(&mut self.cluster.probed_second, second) != second;
        let hops = if is_new { u8::MAX } else { 0 };
        probes.retain(|&(group, node), &mut (tenure, bytes)| {
            let has_ended = self.tenure(group) != Some(tenure);
            let id = self.cluster.home(group);
            let waits = !has_ended
                && (self.is_backlogged_after(id, hops, turn.common)
                    || self.has_request_backlog(id, turn.common));
            if !waits {
                Message::Credit { tenure, bytes, has_ended }.send(node, group, turn);
            }
            waits
        });
        self.cluster.probes = probes;
    }
}
