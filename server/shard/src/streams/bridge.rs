//! Drives a shard's streams engine: passes it queued messages and disk results, then lets it work.

use super::dead_letters::{DEAD_LETTERS_STREAM, REPLAY_DEAD_LETTER};
use super::envelope::{ADMINISTRATOR, Envelope, INTERNAL_INBOX, Output, publisher_of};
use super::group_members::REPORTS_PER_TURN;
use super::host::{Destination, HostState, InboxReceiver, Scope, ShardHost};
use super::internal_client::{InternalClient, Request};
use super::mqtt_store::{Dispatch, MqttStore};
use super::orphans::Orphans;
use super::other_clusters::{ConflictSearch, Responder};
use super::outputs::Outputs;
use super::pulls::CloseNotice;
use super::tasks::request::Failure;
use super::tasks::routes::{TaskRoutes, is_imported};
use super::tasks::setup::marked_creation;
use crate::auth::Delegation;
use crate::base::ids::{AccountId, ConnectionId, Nanos, PublisherId, ShardId, StreamTarget};
use crate::base::reserved::ACKNOWLEDGEMENTS;
use crate::base::task_requests::{BARRED, has_crossed_import, is_privileged_request, is_task_request};
use crate::budget::steps::{steps_of, steps_of_text};
use crate::bus::Bus;
use crate::bus::durable_members::GROUP_ACKS;
use crate::bus::stream_blocks::{asker_of, is_served_together, read_block, split_envelope};
use crate::clients::Clients;
use crate::cluster::frame_reader::FrameReader;
use crate::cluster::notes::Note;
use crate::event::StreamsEvent;
use crate::event::turn::Turn;
use crate::message::origin::split_reply;
use crate::message::result_address::NO_RESULT_HEADERS;
use ringbolt_streams::group_protocol::REMOTE_OUTCOME_REPLIES;
use ringbolt_streams::{mqtt_protocol, task_protocol};

use crate::message::mesh_batch::MeshBatch;
use crate::message::mesh_batch::{MeshPublish, Read, Recipient, Record};
use crate::message::{Payload, Publication};
use crate::metrics::{Counter, Counters};
use bytes::Bytes;
use ringbolt_protocol::headers::{self, ServerHeaders};
use ringbolt_streams::{
    Address, Asker, Block, Clock, Done, Host, Incoming, NodeId, Reach, StreamId, Streams,
};
use std::borrow::Cow;
use std::cell::OnceCell;

/// Limit on the subjects reported as congested, and the interval at which they are checked again.
const WATCHED_MAX: usize = 1024;
const WATCH_NANOS: u64 = 1_000_000;

#[derive(Debug)]
pub struct Bridge {
    pub streams: Streams,
    state: HostState,
    internal_client: InternalClient,
    /// Created for the first request of an MQTT client.
    mqtt: Option<Box<MqttStore>>,
    /// The names of the registered accounts, by account number.
    names: Vec<String>,
    /// A batch that a turn had no time for, and how many of its records are done.
    unfinished: Option<(MeshBatch, usize)>,
    watch_due: Nanos,
    task_routes: TaskRoutes,
    orphans: Orphans,
    conflicts: ConflictSearch,
    has_finished: bool,
}

impl Bridge {
    pub fn new(streams: Streams) -> Bridge {
        Bridge {
            streams,
            state: HostState::default(),
            internal_client: InternalClient::default(),
            mqtt: None,
            names: Vec::new(),
            unfinished: None,
            watch_due: Nanos(0),
            task_routes: TaskRoutes::default(),
            orphans: Orphans::default(),
            conflicts: ConflictSearch::default(),
            has_finished: false,
        }
    }

    /// The number of an account that streams know by this name.
    pub fn account_id(&self, name: &str) -> Option<AccountId> {
        self.state.accounts.get(name).copied()
    }

    pub fn has_input(&self, bus: &Bus) -> bool {
        self.unfinished.is_some()
            || !self.state.answers.is_empty()
            || !self.state.dead_letter_needs.is_empty()
            || !self.state.task_queue_needs.is_empty()
            || bus.sinks.mesh.has_own()
            || bus.stream_hooks.as_ref().is_some_and(|hooks| !hooks.pullers.closed.is_empty())
            || !bus.mqtt.requests.is_empty()
            || self.mqtt.as_ref().is_some_and(|store| store.may_send() || !self.state.mqtt_outputs.is_empty())
            || bus.sinks.mesh.windows.needs_probes()
    }

    pub fn due(&self, bus: &Bus) -> Option<Nanos> {
        if self.has_input(bus) || bus.stream_hooks.as_ref().is_some_and(|hooks| !hooks.interest.is_empty()) {
            return Some(Nanos(0));
        }
        self.streams
            .due()
            .map(Nanos)
            .into_iter()
            .chain(self.state.watched.first_key_value().map(|_| self.watch_due))
            .chain(self.internal_client.due(bus, &self.streams))
            .chain(self.mqtt.as_ref().and_then(|store| store.due()))
            .chain(self.state.probes.due)
            .chain(self.state.audits.due())
            .chain(bus.stream_hooks.as_ref().and_then(|hooks| hooks.members.due()).filter(|_| !bus.draining))
            .min()
    }

    /// Registers the API and stream subjects of accounts added since the last call.
    pub fn register_accounts(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        debug_assert!(
            self.names.len() <= bus.accounts.access().account_numbers(),
            "account numbers are never reused"
        );
        for number in self.names.len()..bus.accounts.access().account_numbers() {
            let (account, domain) = (AccountId(number as u16), self.streams.domain());
            let name = bus
                .accounts
                .access()
                .account(account.0)
                .map(|account| account.name.clone())
                .unwrap_or_default();
            let of_domain = (!domain.is_empty()).then(|| format!("$JS.{domain}.API.>"));
            let of_cluster =
                bus.sinks.links.api_prefix().filter(|_| bus.sinks.links.settings.cluster_name != domain);
            let of_cluster = of_cluster.map(|prefix| format!("{prefix}>"));
            let requests = ["$JS.API.>", "$JS.ACK.>", "$JS.FC.>", "$JS.SNAPSHOT.*.>"]
                .into_iter()
                .chain(of_domain.as_deref())
                .chain(of_cluster.as_deref())
                .map(|pattern| (pattern, StreamTarget::Api));
            for (pattern, target) in requests
                .chain(self.streams.patterns(&name).map(|(pattern, id)| (pattern, StreamTarget::Stream(id))))
            {
                bus.route_to_stream(account, pattern, (target, true), turn);
            }
            self.streams.names(&name).for_each(|stream| bus.announce_stream(account, stream, true, turn));
            self.state.accounts.insert(name.clone(), account);
            announce_task_stream((account, &name), &self.streams, bus, turn);
            self.names.push(name);
        }
        self.task_routes.follow_accounts(bus, turn);
    }

    /// Registers all accounts again, after links were enabled.
    pub fn register_again(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.names.clear();
        self.task_routes = TaskRoutes::default();
        self.register_accounts(bus, turn);
    }

    fn enter(
        &mut self,
        clients: &Clients,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
        act: impl FnOnce(&mut Dispatcher<'_, '_>),
    ) {
        // Interest may have changed since.
        self.state.forget_routes();
        let clock = Clock { now: turn.now.0, unix: bus.sinks.delivery.system_epoch_nanos() + turn.now.0 };
        let host = ShardHost { state: &mut self.state, clients, bus, steps_reported: turn.taken(), turn };
        act(&mut Dispatcher {
            host,
            streams: &mut self.streams,
            names: &self.names,
            internal_client: &mut self.internal_client,
            clock,
        });
        self.state.envelopes.flush(&mut bus.sinks, turn);
        while let Some(account) = self.state.changed_task_streams.pop_first() {
            announce_task_stream((account, &self.names[usize::from(account.0)]), &self.streams, bus, turn);
        }
        let (shard, has_some) = (bus.sinks.own, self.streams.follows_interest());
        if has_some != bus.sinks.mesh.interest.consumer_shards.contains(shard) {
            bus.tell_all_shards(Note::PushConsumers { shard, has_some }, turn);
        }
        bus.sinks.flush_channels(turn);
        bus.sinks.count_window_excess();
        bus.sinks.delivery.pressure.leave_to_streams(self.streams.average_memory_bytes());
    }

    pub fn handle(
        &mut self,
        event: StreamsEvent<'_>,
        clients: &mut Clients,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let (mut unfinished, watches) = (self.unfinished.take(), self.watch_due <= turn.now);
        if watches {
            self.watch_due = Nanos(turn.now.0 + WATCH_NANOS);
        }
        let mut mqtt = self.mqtt.take().or_else(|| (!bus.mqtt.requests.is_empty()).then(Box::default));
        let has_finished = self.has_finished;
        self.enter(clients, bus, turn, |dispatcher| {
            if let Some(store) = mqtt.as_deref_mut().filter(|_| matches!(event, StreamsEvent::Turn)) {
                dispatcher.send_mqtt_requests(store, has_finished);
            }
            if watches {
                dispatcher.recheck_congestion();
            }
            match event {
                StreamsEvent::Disk(Done { tag, result }) => {
                    let done = Done { tag: *tag, result: std::mem::replace(result, Ok(Vec::new())) };
                    dispatcher.call(|streams, host, clock| streams.disk(done, host, clock));
                }
                StreamsEvent::Ask { ticket, account, subject, payload }
                    if subject.strip_prefix("$JS.API.") == Some(REPLAY_DEAD_LETTER) =>
                {
                    if let Some(&account) = dispatcher.host.state.accounts.get(account) {
                        let which = serde_json::from_slice(payload).unwrap_or_default();
                        dispatcher.internal_client.replay(account, (ticket, which), &mut dispatcher.host);
                        dispatcher.send_internal_request();
                    }
                }
                StreamsEvent::Ask { ticket, account, subject, payload } => {
                    let (asker, reply) = (dispatcher.administrator(ticket), "operator");
                    let incoming = Incoming { account, asker, subject, reply, headers: b"", payload };
                    match dispatcher.host.state.accounts.get(account) {
                        Some(&number) if is_task_request(subject) => {
                            // The header block comes first.
                            let end = payload.windows(4).position(|window| window == b"\r\n\r\n");
                            let (headers, payload) = payload.split_at(end.map_or(payload.len(), |at| at + 4));
                            let request = Incoming { headers, payload, ..incoming };
                            dispatcher.dispatch_task_request(number, request);
                        }
                        _ => dispatcher.dispatch(StreamTarget::Api, incoming),
                    }
                }
                StreamsEvent::Turn => {
                    dispatcher.send_close_notices(has_finished);
                    dispatcher.take_turn(&mut unfinished);
                }
            }
            if let Some(store) = mqtt.as_deref_mut() {
                let until =
                    dispatcher.host.turn.taken() + i64::from(dispatcher.host.bus.limits().turn_steps) / 4;
                while dispatcher.host.turn.taken() <= until && store.receive(&mut dispatcher.host) {}
            }
        });
        (self.unfinished, self.mqtt) = (unfinished, mqtt);
        for (durable_join, verdict) in self.internal_client.verdicts.drain(..) {
            if let Some(client) = clients.get_mut(durable_join.client) {
                client.join(&durable_join, verdict, bus, turn);
            }
        }
    }

    pub fn receive_frames(
        &mut self,
        (from, reader): (NodeId, &mut FrameReader),
        input: &[u8],
        clients: &Clients,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), String> {
        let mut result = Ok(());
        self.enter(clients, bus, turn, |dispatcher| {
            result = reader.read(input, |frame| {
                dispatcher.call(|streams, host, clock| streams.receive(from, frame, host, clock));
            });
        });
        result
    }

    pub fn leave(&mut self, clients: &Clients, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.enter(clients, bus, turn, |dispatcher| {
            dispatcher.streams.leave(&mut dispatcher.host, dispatcher.clock);
        });
    }

    /// Call this once all fences have arrived. Returns whether the answers of all shards have arrived too:
    /// a shard may get a request after it has sent its fence.
    pub fn finish(&mut self, clients: &Clients, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let (own, shards) = (bus.sinks.own, bus.limits().shards);
        if self.has_input(bus) {
            return false;
        }
        if !std::mem::replace(&mut self.has_finished, true) {
            self.enter(clients, bus, turn, |dispatcher| {
                for shard in (0..shards as ShardId).filter(|&shard| shard != own) {
                    dispatcher.host.send_envelope(shard, &Envelope::Finished);
                }
            });
        }
        self.state.finished_shards + 1 == shards
    }

    /// Looks for streams that an operator should know of.
    pub fn report_problems(&mut self, clients: &Clients, bus: &mut Bus, turn: &mut Turn<'_>) {
        if bus.sinks.own == 0 && bus.sinks.links.reply_prefix.is_some() {
            self.conflicts.advance(&self.streams, bus, turn);
        }
        if bus.sinks.own == 0 && self.orphans.due <= turn.now {
            let (has_resolver, now) = (bus.accounts.access().delegation == Delegation::Operator, turn.now);
            let host = &mut ShardHost { state: &mut self.state, clients, bus, steps_reported: 0, turn };
            self.orphans.check(&self.streams, host, has_resolver, now);
        }
    }

    pub fn check(&self) {
        self.streams.check();
        self.internal_client.check();
        self.mqtt.iter().for_each(|store| store.check());
    }

    pub fn refresh_gauges(&self, counters: &mut Counters) {
        super::gauges::refresh(&self.streams, counters);
    }
}

/// Streams and their host, during one event.
struct Dispatcher<'a, 't> {
    host: ShardHost<'a, 't>,
    streams: &'a mut Streams,
    names: &'a [String],
    internal_client: &'a mut InternalClient,
    clock: Clock,
}

impl Dispatcher<'_, '_> {
    fn call(&mut self, act: impl FnOnce(&mut Streams, &mut dyn Host, Clock) -> usize) {
        let before = self.host.turn.taken();
        self.host.steps_reported = before;
        let steps = act(self.streams, &mut self.host, self.clock);
        debug_assert!(self.host.steps_reported >= before, "the step count decreased");
        self.host.turn.charge(steps.saturating_sub((self.host.steps_reported - before) as usize));
    }

    fn administrator(&self, ticket: u64) -> Asker {
        let sender = PublisherId { shard: self.host.bus.sinks.own, connection: ADMINISTRATOR };
        Asker { correlation_id: ticket, ..asker_of(sender) }
    }

    fn send_internal_request(&mut self) {
        // A draining shard starts no new requests.
        let request = self.internal_client.request.take().filter(|_| !self.host.bus.draining);
        if let Some(Request { ticket, account, stream, subject, reply, headers, payload }) = &request {
            let number = *account;
            let (account, asker) = (&self.names[usize::from(account.0)], self.administrator(*ticket));
            let target = stream.map_or(StreamTarget::Api, StreamTarget::Stream);
            let reply = reply.as_deref().unwrap_or(INTERNAL_INBOX);
            let incoming = Incoming { account, asker, subject, reply, headers, payload };
            if stream.is_none() && is_task_request(subject) {
                self.dispatch_task_request(number, incoming);
            } else {
                self.dispatch(target, incoming);
            }
        }
        if let Some(request) = self.internal_client.released.take().filter(|_| !self.host.bus.draining) {
            self.dispatch(StreamTarget::Api, request.incoming());
        }
    }

    /// A shard that has told the others of its shutdown sends nothing more.
    #[inline(never)]
    fn send_mqtt_requests(&mut self, store: &mut MqttStore, has_finished: bool) {
        if has_finished {
            self.host.bus.mqtt.requests.clear();
            return *store = MqttStore::default();
        }
        let steps = i64::from(self.host.bus.limits().turn_steps);
        while self.host.turn.taken() <= steps / 8 && store.receive(&mut self.host) {}
        while self.host.turn.taken() <= steps / 2 && store.may_send() {
            let Some((ticket, account, request)) = store.next(self.streams, &mut self.host) else { continue };
            let (account, asker) = (&self.names[usize::from(account.0)], self.administrator(ticket));
            let reply = match request {
                Dispatch::SessionPull(_) => mqtt_protocol::SESSION_INBOX,
                _ if ticket == 0 => "",
                _ => mqtt_protocol::INBOX,
            };
            let (target, subject, headers, payload) = match &request {
                &Dispatch::Write(id, batch) => {
                    (StreamTarget::Stream(id), mqtt_protocol::BATCH, mqtt_protocol::BATCH_HEADERS, batch)
                }
                Dispatch::Api(call) | Dispatch::SessionPull(call) => {
                    (StreamTarget::Api, &*call.subject, &b""[..], &*call.payload)
                }
            };
            self.dispatch(target, Incoming { account, asker, subject, reply, headers, payload });
        }
    }

    /// Tells consumers of the closed connections that have pulled from them.
    fn send_close_notices(&mut self, has_finished: bool) {
        let until = self.host.turn.taken() + i64::from(self.host.bus.limits().turn_steps) / 4;
        while self.host.turn.taken() <= until
            && let Some(CloseNotice { account, subject, payload }) = &self.host.next_close_notice()
        {
            self.host.turn.charge(steps_of(subject.len()));
            if !has_finished {
                let asker = self.administrator(0);
                let notice = Incoming { account, asker, subject, reply: "", headers: b"", payload };
                self.dispatch(StreamTarget::Api, notice);
            }
        }
    }

    fn take_turn(&mut self, unfinished: &mut Option<(MeshBatch, usize)>) {
        let (own, steps) = (self.host.bus.sinks.own, i64::from(self.host.bus.limits().turn_steps));
        let hooks = self.host.bus.stream_hooks.as_mut().expect("streams are enabled");
        for (account, pattern) in std::mem::take(&mut hooks.interest) {
            self.names
                .get(usize::from(account.0))
                .into_iter()
                .for_each(|name| self.streams.interest(name, &pattern));
        }
        while self.host.turn.taken() <= steps / 2 && self.internal_client.step(self.streams, &mut self.host) {
            self.send_internal_request();
        }
        if self.host.members().due().is_some() && !self.host.bus.draining {
            self.report_members();
        }
        if self.host.bus.sinks.mesh.windows.needs_probes() {
            self.host.send_probes();
        }
        while self.host.turn.taken() < steps
            && let Some((batch, done)) =
                unfinished.take().or_else(|| Some((self.host.bus.sinks.mesh.take(own)?, 0)))
        {
            let left = batch.records().skip(done).position(|record| {
                match record {
                    _ if self.host.turn.taken() >= steps => return true,
                    Read::Publish(publish) => self.ingest(&publish),
                    Read::Control(Record::Streams { bytes }) => self.open(bytes.bytes()),
                    Read::Control(Record::Block { bytes }) => self.dispatch_block(bytes),
                    Read::Control(Record::StreamMessage { head, whole }) => self.open_shared(head, whole),
                    other => unreachable!("{other:?} is for another shard"),
                }
                self.host.state.messages_done > 0
            });
            *unfinished = left.map(|more| (batch, done + more));
        }
        self.host.bus.mesh_room(own, self.host.turn);
        if let Some(blocked) = self.host.bus.sinks.mesh.windows.changed_blocked() {
            self.streams.set_blocked(blocked);
        }
        self.call(|streams, host, clock| streams.work(steps, host, clock));
        self.host.publish_overdue_audits();
        self.host.release_probes(self.streams);
    }

    /// Sends the reports that are due to the consumers of durable groups.
    #[inline(never)]
    fn report_members(&mut self) {
        self.host.queue_closed_members();
        let until = self.host.turn.taken() + i64::from(self.host.bus.limits().turn_steps) / 2;
        for _ in 0..REPORTS_PER_TURN {
            let Some(number) = self.host.next_due_member() else { break };
            if let Some(report) = self.host.report_of(number) {
                let incoming = Incoming {
                    account: &self.names[usize::from(report.account.0)],
                    asker: self.administrator(0),
                    subject: &report.subject,
                    reply: &report.inbox,
                    headers: b"",
                    payload: &report.payload,
                };
                self.dispatch(StreamTarget::Api, incoming);
            }
            if self.host.turn.taken() > until {
                break;
            }
        }
    }

    /// Handles a message that was published on this shard.
    fn ingest(&mut self, MeshPublish { subject, publication, way }: &MeshPublish<'_>) {
        let Some(Recipient::Streams(target)) = way.recipient else {
            unreachable!("{way:?} is for another shard")
        };
        let (block, payload) = publication.parts();
        let (subject, reply) = (
            str::from_utf8(subject).expect("the subject is valid UTF-8"),
            publication.reply.and_then(|reply| str::from_utf8(reply).ok()),
        );
        // A client must not make the server send a request for it, by a reply subject or by republishing.
        if target == StreamTarget::Api && publication.publisher.is_server() {
            return;
        }
        let account = &self.names[usize::from(publication.account.0)];
        if target == StreamTarget::Api
            && let Some(address) = subject.strip_prefix(REMOTE_OUTCOME_REPLIES)
        {
            return self.host.on_remote_outcome_answer((account, address), payload, self.streams);
        }
        let headers = match target {
            StreamTarget::Stream(_) => headers_to_store(subject, publication),
            StreamTarget::Api | StreamTarget::Inbox(_) => block.into(),
        };
        let published = subject;
        let is_for_tasks = target == StreamTarget::Api && is_task_request(subject);
        let is_for_jetstream = target == StreamTarget::Api && !is_for_tasks;
        let is_mapped = is_for_jetstream && !ringbolt_streams::is_request(subject.as_bytes());
        let Some(subject) = (if is_mapped {
            self.map_domain(subject, publication).map(Cow::Owned)
        } else {
            Some(subject.into())
        }) else {
            return;
        };
        if is_for_jetstream
            && (self.host.takes_system_request(&subject, publication)
                || self.host.bus.accounts.imports.involves(publication.account)
                    && self.host.is_for_another_account((published, &subject), publication, self.streams))
        {
            return;
        }
        let asker = Asker {
            flags: publication.flags.0,
            correlation_id: publication.correlation_id,
            ..asker_of(publication.publisher)
        };
        let reply = reply.unwrap_or_default();
        // A copier answers by itself.
        let reply = if matches!(target, StreamTarget::Inbox(_)) { split_reply(reply).1 } else { reply };
        // Dead letters of ack groups stay in memory until the internal client stores them.
        if publication.publisher.is_dead_letter_publisher()
            && Some(target) == self.streams.find(account, DEAD_LETTERS_STREAM).map(StreamTarget::Stream)
        {
            return;
        }
        let incoming = Incoming { account, asker, subject: &subject, reply, headers: &headers, payload };
        if is_for_jetstream {
            self.ingest_request((incoming, published), publication);
        } else if let (StreamTarget::Stream(id), Payload::Shared(whole), Cow::Borrowed(_)) =
            (target, publication.payload, &headers)
        {
            self.dispatch_shared(id, incoming, whole);
        } else if !is_for_tasks {
            self.dispatch(target, incoming);
        } else if asker.slot != ADMINISTRATOR.slot
            && !is_imported(publication.account, published, self.host.bus, self.host.turn)
        {
            // All of the server's own publishers have that slot.
            self.dispatch_task_request(publication.account, incoming);
        }
    }

    /// Handles a JetStream request. `published` is its subject before a domain was removed.
    fn ingest_request(&mut self, (incoming, published): (Incoming<'_>, &str), publication: &Publication<'_>) {
        let marked = marked_creation(&incoming, &mut self.host);
        let incoming =
            Incoming { payload: marked.as_ref().map_or(incoming.payload, String::as_bytes), ..incoming };
        if !self.host.bus.sinks.links.remote_streams.is_empty() {
            match self.host.pass_to_other_cluster((&incoming, published), publication, self.streams) {
                Responder::ThisCluster => {}
                Responder::OtherCluster => return,
                Responder::Refusal(why) => {
                    return self.call(|streams, host, clock| streams.refuse(incoming, why, host, clock));
                }
            }
        }
        self.note_request(&incoming);
        self.dispatch(StreamTarget::Api, incoming);
    }

    /// Does what only the requester's shard can do for a request.
    fn note_request(&mut self, incoming: &Incoming<'_>) {
        self.host.note_pull(incoming);
        if incoming.subject.starts_with("$JS.API.") {
            self.host.audit(incoming);
        } else if incoming.subject.starts_with(GROUP_ACKS) {
            self.host.on_member_ack(incoming);
        }
    }

    #[inline(never)]
    fn dispatch_task_request(&mut self, account: AccountId, incoming: Incoming<'_>) {
        if has_crossed_import(incoming.headers) && is_privileged_request(incoming.subject, incoming.headers) {
            let text = "children, inspect, delete and the requests of workers cannot pass through an import";
            Failure::new(403, text).answer(&incoming, &mut self.host);
        } else if has_crossed_import(incoming.headers) && headers::find(incoming.headers, BARRED).is_some() {
            let text = "a deny rule of this user covers the request behind the import";
            Failure::new(403, text).answer(&incoming, &mut self.host);
        } else if !self.internal_client.tasks.takes(account, &incoming, self.streams, &mut self.host) {
            self.dispatch(StreamTarget::Api, incoming);
        }
    }

    /// Maps `$JS.<domain>.API.…` to its `$JS.API.…` subject, if the publisher is permitted to use that.
    /// A key-value or object subject is published again instead.
    fn map_domain(&mut self, subject: &str, publication: &Publication<'_>) -> Option<String> {
        let rest = subject.splitn(4, '.').nth(3)?;
        let is_request = !rest.starts_with("$KV.") && !rest.starts_with("$OBJ.");
        let mapped = if is_request { format!("$JS.API.{rest}") } else { rest.to_owned() };
        if publication.publisher.connection == ConnectionId::COPIER {
            return is_request.then_some(mapped);
        }
        let sender = self.host.clients.get(publication.publisher.connection)?.sender();
        if sender.account == publication.account && !sender.may_publish_to(mapped.as_bytes(), self.host.turn)
        {
            self.host.turn.counters.add(Counter::StreamRefusals, 1);
            return None;
        }
        if !is_request {
            let namespace = self.host.bus.accounts.known_namespace(publication.account)?;
            let subject = namespace.subjects.resolve_relaxed(mapped.as_bytes())?;
            let (reply, requester) = self.host.requester_of(publication);
            let publication = &Publication { subject, reply, ..*publication };
            let marked =
                requester.is_private().then(|| self.host.bus.mark(publication, requester, self.host.turn));
            let publication = &marked.as_ref().map_or(*publication, |marked| marked.of(publication));
            self.host.bus.publish_as(publication.publisher, &mapped, publication, self.host.turn);
        }
        is_request.then_some(mapped)
    }

    fn dispatch(&mut self, target: StreamTarget, incoming: Incoming<'_>) {
        let shard = match target {
            StreamTarget::Api => self.host.route_request(&incoming, self.streams),
            StreamTarget::Stream(id) | StreamTarget::Inbox(id) => {
                id.shard(self.host.bus.limits().shards as u16)
            }
        };
        if shard == self.host.bus.sinks.own {
            return self.submit(target, incoming);
        }
        self.host.send_envelope(shard, &Envelope::Incoming(target, incoming));
    }

    /// Passes a block to the local engine, or on to the shard that owns its stream.
    fn dispatch_block(&mut self, bytes: Payload<'_>) {
        let (target, block) = read_block(bytes.bytes());
        let own = self.host.bus.sinks.own;
        self.host.turn.charge(steps_of(0));
        let first = block.first();
        let is_whole = target != StreamTarget::Api || is_served_together(first.subject, first.reply);
        let shard = match target {
            _ if block.asker.shard != own => own,
            StreamTarget::Api
                if self.host.state.messages_done > 0 || self.may_be_for_other_cluster(&first) =>
            {
                return self.ingest_each(block);
            }
            StreamTarget::Api => {
                if !is_whole {
                    self.host.turn.charge(block.count() * steps_of(0));
                    block.messages().for_each(|incoming| self.note_request(&incoming));
                }
                self.host.route_request_block(&block, self.streams)
            }
            StreamTarget::Stream(id) | StreamTarget::Inbox(id) => {
                id.shard(self.host.bus.limits().shards as u16)
            }
        };
        if shard != own {
            return self.host.bus.sinks.mesh.push(shard, &Record::Block { bytes }, self.host.turn);
        }
        if !is_whole {
            return block.messages().for_each(|incoming| self.submit(target, incoming));
        }
        self.host.turn.charge(block.count() + steps_of(block.bytes()));
        self.call(|streams, host, clock| match target {
            StreamTarget::Api => streams.request_block(block, host, clock),
            StreamTarget::Stream(id) | StreamTarget::Inbox(id) => {
                streams.publish_block(id, block, host, clock)
            }
        });
    }

    fn may_be_for_other_cluster(&self, request: &Incoming<'_>) -> bool {
        !self.host.bus.sinks.links.remote_streams.is_empty()
            && self.streams.unresolved(request.account, request.subject, request.payload).is_some()
    }

    /// Handles the requests of a block as if they had been published singly. If the turn has no time for all,
    /// the next one continues here, even if the stream has appeared in this cluster since.
    #[inline(never)]
    fn ingest_each(&mut self, block: Block<'_>) {
        let steps = i64::from(self.host.bus.limits().turn_steps);
        let done = std::mem::take(&mut self.host.state.messages_done);
        let Some(&account) = self.host.state.accounts.get(block.account) else { return };
        for (number, incoming) in block.messages().enumerate().skip(done) {
            if number > done && self.host.turn.taken() >= steps {
                self.host.state.messages_done = number;
                return;
            }
            let publication = Publication {
                publisher: publisher_of(incoming.asker),
                account,
                correlation_id: incoming.asker.correlation_id,
                reply: Some(incoming.reply.as_bytes()).filter(|reply| !reply.is_empty()),
                payload: Payload::Copied(incoming.payload),
                ..Publication::EMPTY
            };
            self.ingest_request((incoming, incoming.subject), &publication);
        }
    }

    /// Passes a message to its stream without a copy. `whole` consists of its headers and its payload.
    #[inline(never)]
    fn dispatch_shared(&mut self, id: StreamId, incoming: Incoming<'_>, whole: &Bytes) {
        let shard = id.shard(self.host.bus.limits().shards as u16);
        let sinks = &mut self.host.bus.sinks;
        let text_bytes = incoming.subject.len() + incoming.headers.len();
        self.host.turn.charge(steps_of(incoming.payload.len()) + steps_of_text(text_bytes));
        if shard == sinks.own {
            return self
                .call(|streams, host, clock| streams.publish_shared(id, incoming, whole, host, clock));
        }
        if !sinks.mesh.can_pause(publisher_of(incoming.asker)) && !sinks.mesh.has_room_for_server(shard) {
            return self.host.turn.counters.add(Counter::DropsMeshFull, 1);
        }
        let head = (id, incoming.headers.len(), Incoming { headers: b"", payload: b"", ..incoming });
        let head = postcard::to_io(&head, Vec::new()).expect("writing to a vector cannot fail");
        sinks.mesh.push(shard, &Record::StreamMessage { head: &head, whole }, self.host.turn);
    }

    #[inline(never)]
    fn open_shared(&mut self, head: &[u8], whole: &Bytes) {
        let (id, header_bytes, incoming) = postcard::from_bytes(head).expect("a shard wrote the head");
        let (headers, payload) = whole.split_at(header_bytes);
        self.dispatch_shared(id, Incoming { headers, payload, ..incoming }, whole);
    }

    fn submit(&mut self, target: StreamTarget, incoming: Incoming<'_>) {
        let is_parsed = target == StreamTarget::Api && !is_task_request(incoming.subject);
        let parsed = if is_parsed { 8 * incoming.payload.len() } else { 0 };
        self.host.turn.charge(
            steps_of(incoming.payload.len())
                + steps_of_text(incoming.subject.len() + incoming.headers.len() + parsed),
        );
        self.call(|streams, host, clock| match target {
            StreamTarget::Stream(id) => streams.publish(id, incoming, host, clock),
            StreamTarget::Inbox(id) => streams.deliver(id, incoming, host, clock),
            StreamTarget::Api => streams.request(incoming, host, clock),
        });
    }

    fn open(&mut self, bytes: &[u8]) {
        self.host.turn.charge(steps_of(bytes.len()));
        match postcard::from_bytes(split_envelope(bytes).1).expect("a shard wrote the envelope") {
            Envelope::Incoming(target, incoming) => self.submit(target, incoming),
            Envelope::Probe { from, key, bytes } => self.host.on_probe(from, key, bytes, self.streams),
            Envelope::ProbeReturned { key, bytes } => {
                self.host.return_probe(self.host.bus.sinks.own, key, bytes);
            }
            Envelope::MemberClosed(number) => self.host.members().set_closed(number),
            Envelope::Finished => self.host.state.finished_shards += 1,
            Envelope::Note(note) => self.call(|streams, host, clock| streams.note(note, host, clock)),
            Envelope::Reply { from, output } => self.receive_output(from, &output, Scope::AllShards),
            Envelope::Routed { from, output } => self.receive_output(from, &output, Scope::ThisShard),
            Envelope::Outputs { from, outputs } => self.receive_outputs(from, outputs),
            Envelope::PubAcks(acks) => self.host.send_pub_acks(acks),
            stored @ Envelope::DeadLetterStored { account, reply } => {
                let Some(account) = self.names.get(usize::from(account.0)) else { return };
                match self.streams.shard_of(account, reply) {
                    shard if shard != self.host.bus.sinks.own => self.host.send_envelope(shard, &stored),
                    _ => self.call(|streams, host, clock| {
                        streams.confirm_dead_letter(account, reply, host, clock)
                    }),
                }
            }
            Envelope::Congested { shard, account, subject, is_full } => {
                let (congested, key) = (&mut self.host.state.congested, (shard, account, subject.to_owned()));
                let has_changed = if is_full { congested.insert(key) } else { congested.remove(&key) };
                assert!(has_changed, "congestion reports alternate");
            }
        }
    }

    /// Sends at least one message. If the turn has no time for all, the envelope is opened again in the next.
    #[inline(never)]
    fn receive_outputs(&mut self, from: ShardId, mut outputs: Outputs<'_>) {
        let steps = i64::from(self.host.bus.limits().turn_steps);
        let mut done = std::mem::take(&mut self.host.state.messages_done);
        for _ in 0..done {
            outputs.pop();
        }
        loop {
            let output = &outputs.pop();
            let scope = if output.to.asker.is_some() { Scope::AllShards } else { Scope::ThisShard };
            self.receive_output(from, output, scope);
            done += 1;
            if outputs.is_empty() {
                return;
            }
            if self.host.turn.taken() >= steps {
                self.host.state.messages_done = done;
                return;
            }
        }
    }

    /// Sends the output of another shard's stream.
    #[inline(always)]
    fn receive_output(&mut self, from: ShardId, output: &Output<'_>, scope: Scope) {
        match self.host.direct_receiver(output) {
            Some(found @ (_, receiver @ InboxReceiver::Subscription { .. })) => {
                self.host.send_to_inbox(found, output);
                if self.host.is_ready(receiver) {
                    return;
                }
            }
            _ if scope == Scope::AllShards => self.host.send_typed(output.to, output.message, output.content),
            _ => {
                let Some(found) = self.host.resolve(Address { asker: None, ..output.to }) else { return };
                self.host.fan_out(&found, output, &OnceCell::new(), scope);
            }
        }
        self.watch(from, output.to);
    }

    /// Reports to the stream's shard if all local subscribers of the address have full outboxes.
    fn watch(&mut self, from: ShardId, to: Address<'_>) {
        debug_assert_ne!(from, self.host.bus.sinks.own, "expected another shard");
        let Some(found) = self.host.resolve(Address { asker: None, ..to }) else { return };
        if self.host.reach_of(&found, to.group).0 == Reach::Full
            && self.host.state.watched.len() < WATCHED_MAX
            && self
                .host
                .state
                .watched
                .insert((from, found.account, found.subject.to_string()), to.group.to_owned())
                .is_none()
        {
            self.report_congestion(from, found.account, &found.subject, true);
        }
    }

    fn report_congestion(&mut self, to: ShardId, account: AccountId, subject: &str, is_full: bool) {
        self.host.send_envelope(
            to,
            &Envelope::Congested { shard: self.host.bus.sinks.own, account, subject, is_full },
        );
    }

    fn recheck_congestion(&mut self) {
        let mut watched = std::mem::take(&mut self.host.state.watched);
        debug_assert!(watched.len() <= WATCHED_MAX, "too many congested subjects");
        watched.retain(|(shard, account, subject), group| {
            let is_full = self.host.reach_of(&Destination::new(*account, subject), group).0 == Reach::Full;
            if !is_full {
                self.report_congestion(*shard, *account, subject, false);
            }
            is_full
        });
        self.host.state.watched = watched;
    }
}

/// Tells gateways of a stream that only has the name `TASKS`. The records of tasks stay in their cluster.
#[cold]
fn announce_task_stream(
    (account, name): (AccountId, &str),
    streams: &Streams,
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) {
    bus.announcer().announce_namesake(account, streams.is_ordinary(name, task_protocol::STREAM), turn);
}

/// The headers with a native message's flags, and without a result subject that nobody has checked.
#[inline]
fn headers_to_store<'a>(subject: &str, publication: &'a Publication<'_>) -> Cow<'a, [u8]> {
    let mut block = Cow::Borrowed(publication.parts().0);
    if !block.is_empty() && subject.as_bytes().starts_with(ACKNOWLEDGEMENTS) {
        let unchecked = std::mem::take(&mut block);
        headers::with(&unchecked, &NO_RESULT_HEADERS, block.to_mut());
    }
    if headers::needed(publication.flags, 0) && ServerHeaders::read(&block).flags != publication.flags {
        let own = std::mem::take(&mut block);
        headers::write(publication.flags, 0, &own, block.to_mut());
    }
    block
}
