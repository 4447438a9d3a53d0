//! The turn of a shard's streams: what has come for them is taken in, then they work.

use super::clerk::{Clerk, Question};
use super::letters::{LETTERS_STREAM, REPLAY_LETTER};
use super::listening::{listen, stream_of};
use super::parcel::{CLERK, OPERATOR, Parcel, asker_of, publisher_of};
use super::port::{Known, Port};
use super::sending::Destination;
use crate::bus::Bus;
use crate::clients::Clients;
use crate::event::StreamsEvent;
use crate::identity::{AccountId, Nanos, PublisherId, ShardId};
use crate::ledger::Kind;
use crate::mesh::MeshBatch;
use crate::mesh::batch::{MeshPublish, Read, Record};
use crate::message::Publication;
use crate::metrics::{Counter, Counters};
use crate::reserved::ACKNOWLEDGEMENTS;
use crate::steps::{steps_of, steps_of_text};
use crate::turn::Turn;
use ringbolt_protocol::headers::{self, ServerHeaders};
use ringbolt_streams::{Address, Asker, Clock, Done, Host, Incoming, Reach, StreamId, Streams};
use std::borrow::Cow;

/// Subjects that other shards are told are congested, and how often they are looked at.
const WATCHED_MAX: usize = 1024;
const WATCH_NANOS: u64 = 1_000_000;

#[derive(Debug)]
pub struct Bridge {
    pub streams: Streams,
    known: Known,
    clerk: Clerk,
    /// By number, the accounts that are listened in.
    names: Vec<String>,
    /// A batch that a turn had no time for, and how many of its records are done.
    begun: Option<(MeshBatch, usize)>,
    watch_due: Nanos,
}

impl Bridge {
    pub fn new(streams: Streams) -> Bridge {
        Bridge {
            streams,
            known: Known::default(),
            clerk: Clerk::default(),
            names: Vec::new(),
            begun: None,
            watch_due: Nanos(0),
        }
    }

    pub fn has_mail(&self, bus: &Bus) -> bool {
        self.begun.is_some() || !self.known.answers.is_empty() || bus.outlets.mesh.has_own()
    }

    pub fn due(&self, bus: &Bus) -> Option<Nanos> {
        if self.has_mail(bus) || bus.for_streams.as_ref().is_some_and(|news| !news.interest.is_empty()) {
            return Some(Nanos(0));
        }
        self.streams
            .due()
            .map(Nanos)
            .into_iter()
            .chain(self.known.watched.first_key_value().map(|_| self.watch_due))
            .chain(self.clerk.due(bus, &self.streams))
            .min()
    }

    /// Listens in the accounts that have come since it last looked.
    pub fn meet_accounts(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        debug_assert!(
            self.names.len() <= bus.accounts.access().account_numbers(),
            "numbers are never given again"
        );
        for number in self.names.len()..bus.accounts.access().account_numbers() {
            let (account, domain) = (AccountId(number as u16), self.streams.domain());
            let name =
                bus.accounts.access().account(account.0).map(|known| known.name.clone()).unwrap_or_default();
            let of_domain = (!domain.is_empty()).then(|| format!("$JS.{domain}.API.>"));
            let requests = ["$JS.API.>", "$JS.ACK.>", "$JS.FC.>"]
                .into_iter()
                .chain(of_domain.as_deref())
                .map(|pattern| (pattern, None));
            for (pattern, stream) in
                requests.chain(self.streams.patterns(&name).map(|(pattern, id)| (pattern, Some(id))))
            {
                listen(bus, (account, pattern), stream, true, turn);
            }
            self.known.accounts.insert(name.clone(), account);
            self.names.push(name);
        }
    }

    fn enter(
        &mut self,
        clients: &Clients,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
        act: impl FnOnce(&mut Desk<'_, '_>),
    ) {
        // Interest may have changed since.
        self.known.routed.0 = None;
        let clock = Clock { now: turn.now.0, unix: bus.identity.unix_epoch_nanos + turn.now.0 };
        let port = Port { known: &mut self.known, clients, bus, told: turn.taken(), turn };
        act(&mut Desk {
            port,
            streams: &mut self.streams,
            names: &self.names,
            clerk: &mut self.clerk,
            clock,
        });
        bus.outlets.ledger.set(Kind::Streams, self.streams.memory_bytes());
    }

    pub fn handle(
        &mut self,
        event: StreamsEvent<'_>,
        clients: &mut Clients,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let (mut begun, watches) = (self.begun.take(), self.watch_due <= turn.now);
        if watches {
            self.watch_due = Nanos(turn.now.0 + WATCH_NANOS);
        }
        self.enter(clients, bus, turn, |desk| {
            if watches {
                desk.look_at_watched();
            }
            match event {
                StreamsEvent::Disk(Done { tag, result }) => {
                    let done = Done { tag: *tag, result: std::mem::replace(result, Ok(Vec::new())) };
                    desk.call(|streams, host, clock| streams.disk(done, host, clock));
                }
                StreamsEvent::Ask { ticket, account, subject, payload }
                    if subject.strip_prefix("$JS.API.") == Some(REPLAY_LETTER) =>
                {
                    if let Some(&account) = desk.port.known.accounts.get(account) {
                        let which = serde_json::from_slice(payload).unwrap_or_default();
                        desk.clerk.replay(account, (ticket, which), &desk.port);
                        desk.ask_for_clerk();
                    }
                }
                StreamsEvent::Ask { ticket, account, subject, payload } => {
                    let (asker, reply) = (desk.operator(ticket), "operator");
                    desk.pass_on(None, Incoming { account, asker, subject, reply, headers: b"", payload });
                }
                StreamsEvent::Turn => desk.take_turn(&mut begun),
            }
        });
        self.begun = begun;
        for (application, verdict) in self.clerk.verdicts.drain(..) {
            if let Some(client) = clients.get_mut(application.client) {
                client.join(&application, verdict, bus, turn);
            }
        }
    }

    pub fn leave(&mut self, clients: &Clients, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.enter(clients, bus, turn, |desk| desk.streams.leave(&mut desk.port, desk.clock));
    }

    pub fn refresh_gauges(&self, counters: &mut Counters) {
        let gauges = self.streams.gauges();
        for (counter, value) in [
            (Counter::Streams, gauges.streams),
            (Counter::StreamConsumers, gauges.consumers),
            (Counter::StreamMessages, gauges.messages),
            (Counter::StreamBytesMemory, gauges.stored_bytes[0]),
            (Counter::StreamBytesFile, gauges.stored_bytes[1]),
            (Counter::StreamMessagesLost, gauges.lost),
            (Counter::MemoryStreams, self.streams.memory_bytes() as u64),
            (Counter::StreamFlushes, gauges.flushes),
            (Counter::StreamFlushNanos, gauges.flush_nanos),
            (Counter::StreamCheckpoints, gauges.checkpoints),
            (Counter::StreamCheckpointing, gauges.checkpointing),
            (Counter::StreamColdReads, gauges.cold_reads),
            (Counter::StreamVolumesFull, gauges.volumes_full),
            (Counter::StreamVolumesFailed, gauges.volumes_failed),
        ] {
            counters.set(counter, value);
        }
    }
}

/// Streams and their host, during one event.
struct Desk<'a, 't> {
    port: Port<'a, 't>,
    streams: &'a mut Streams,
    names: &'a [String],
    clerk: &'a mut Clerk,
    clock: Clock,
}

impl Desk<'_, '_> {
    fn call(&mut self, act: impl FnOnce(&mut Streams, &mut dyn Host, Clock) -> usize) {
        let before = self.port.turn.taken();
        self.port.told = before;
        let steps = act(self.streams, &mut self.port, self.clock);
        debug_assert!(self.port.told >= before, "steps are not given back");
        self.port.turn.charge(steps.saturating_sub((self.port.told - before) as usize));
    }

    fn operator(&self, ticket: u64) -> Asker {
        let operator = PublisherId { shard: self.port.bus.outlets.own, connection: OPERATOR };
        Asker { correlation_id: ticket, ..asker_of(operator) }
    }

    fn ask_for_clerk(&mut self) {
        // Nothing is begun once other shards were told that this one ends.
        let question = self.clerk.question.take().filter(|_| !self.port.bus.draining);
        if let Some(Question { ticket, account, stream, subject, headers, payload }) = &question {
            let (account, asker) = (&self.names[usize::from(account.0)], self.operator(*ticket));
            self.pass_on(*stream, Incoming { account, asker, subject, reply: CLERK, headers, payload });
        }
    }

    fn take_turn(&mut self, begun: &mut Option<(MeshBatch, usize)>) {
        let (own, steps) = (self.port.bus.outlets.own, i64::from(self.port.bus.limits().turn_steps));
        let news = self.port.bus.for_streams.as_mut().expect("there are streams");
        for (account, pattern) in std::mem::take(&mut news.interest) {
            self.names
                .get(usize::from(account.0))
                .into_iter()
                .for_each(|name| self.streams.interest(name, &pattern));
        }
        while self.port.turn.taken() <= steps / 2 && self.clerk.step(self.streams, &mut self.port) {
            self.ask_for_clerk();
        }
        while self.port.turn.taken() < steps
            && let Some((batch, done)) =
                begun.take().or_else(|| Some((self.port.bus.outlets.mesh.take(own)?, 0)))
        {
            let left = batch.records().skip(done).position(|record| {
                match record {
                    _ if self.port.turn.taken() >= steps => return true,
                    Read::Publish(publish) => self.take(&publish),
                    Read::Control(Record::Streams { bytes }) => self.open(bytes),
                    Read::Control(other) => unreachable!("{other:?} is for another shard"),
                }
                false
            });
            *begun = left.map(|more| (batch, done + more));
        }
        self.port.bus.mesh_room(own, self.port.turn);
        self.call(|streams, host, clock| streams.work(steps, host, clock));
    }

    /// What was published on this shard.
    fn take(&mut self, MeshPublish { subject, publication, way }: &MeshPublish<'_>) {
        let (stream, (block, payload)) = (way.group.and_then(stream_of), publication.parts());
        let (subject, reply) = (
            str::from_utf8(subject).expect("it was routed as text"),
            publication.reply.and_then(|reply| str::from_utf8(reply).ok()),
        );
        let is_confirmation =
            subject.as_bytes().starts_with(ACKNOWLEDGEMENTS) && payload.starts_with(br#"{"stream""#);
        // Nobody has the server ask in its place, by a reply subject or a republished message.
        if stream.is_none() && publication.publisher.is_server() && !is_confirmation {
            return;
        }
        let mut headers = Cow::Borrowed(block);
        if stream.is_some()
            && headers::needed(publication.flags, 0)
            && ServerHeaders::read(block).flags != publication.flags
        {
            headers = Vec::new().into();
            headers::write(publication.flags, 0, block, headers.to_mut());
        }
        let is_mapped = stream.is_none() && !ringbolt_streams::is_request(subject.as_bytes());
        let Some(subject) =
            (if is_mapped { self.map(subject, publication).map(Cow::Owned) } else { Some(subject.into()) })
        else {
            return;
        };
        let asker = Asker {
            flags: publication.flags.0,
            correlation_id: publication.correlation_id,
            ..asker_of(publication.publisher)
        };
        let (account, reply) = (&self.names[usize::from(publication.account.0)], reply.unwrap_or_default());
        // These are kept in memory, from where the clerk may file them.
        if publication.publisher.is_of_letters() && stream == self.streams.find(account, LETTERS_STREAM) {
            return;
        }
        self.pass_on(
            stream,
            Incoming { account, asker, subject: &subject, reply, headers: &headers, payload },
        );
    }

    /// The request that a subject of the domain stands for, if its publisher may make that. What stands for a
    /// subject of a bucket is published.
    fn map(&mut self, subject: &str, publication: &Publication<'_>) -> Option<String> {
        let rest = subject.splitn(4, '.').nth(3)?;
        let is_request = !rest.starts_with("$KV.") && !rest.starts_with("$OBJ.");
        let mapped = if is_request { format!("$JS.API.{rest}") } else { rest.to_owned() };
        let sender = self.port.clients.get(publication.publisher.connection)?.sender();
        if sender.account == publication.account && !sender.may_publish_to(mapped.as_bytes(), self.port.turn)
        {
            self.port.turn.counters.add(Counter::StreamRefusals, 1);
            return None;
        }
        if !is_request {
            self.port.bus.say_as(publication.publisher, &mapped, publication, self.port.turn);
        }
        is_request.then_some(mapped)
    }

    fn pass_on(&mut self, stream: Option<StreamId>, incoming: Incoming<'_>) {
        let (outlets, bytes) = (&self.port.bus.outlets, incoming.payload.len());
        let shard = stream.map_or_else(
            || self.streams.shard_of(incoming.account, incoming.subject),
            |id| id.shard(outlets.limits.shards as u16),
        );
        if shard == outlets.own {
            return self.hand_in(stream, incoming);
        }
        if outlets.mesh.is_slowed(shard, publisher_of(incoming.asker), self.port.turn.now) {
            self.port.slow_down(incoming.asker, bytes);
        }
        // Like a message that is forwarded: its publisher waits for the link, and nothing is lost.
        let (outlets, client) = (&mut self.port.bus.outlets, publisher_of(incoming.asker).connection);
        if outlets.mesh.holds_back(shard, client) {
            outlets.delivery.hold_back(client, self.port.turn);
        }
        if outlets.mesh.has_room_for(shard, bytes) {
            self.port.post(shard, &Parcel::Incoming(stream, incoming));
        } else {
            self.port.turn.counters.add(Counter::DropsMeshFull, 1);
        }
    }

    fn hand_in(&mut self, stream: Option<StreamId>, incoming: Incoming<'_>) {
        let parsed = if stream.is_none() { 8 * incoming.payload.len() } else { 0 };
        self.port.turn.charge(
            steps_of(incoming.payload.len())
                + steps_of_text(incoming.subject.len() + incoming.headers.len() + parsed),
        );
        self.call(|streams, host, clock| match stream {
            Some(id) => streams.publish(id, incoming, host, clock),
            None => streams.request(incoming, host, clock),
        });
    }

    fn open(&mut self, bytes: &[u8]) {
        self.port.turn.charge(steps_of(bytes.len()));
        match postcard::from_bytes(bytes).expect("a shard has written it") {
            Parcel::Incoming(stream, incoming) => {
                debug_assert!(crate::mesh::batch::may_be_dropped(bytes), "it is known by its first byte");
                if self.port.bus.outlets.mesh.is_half_full(self.port.bus.outlets.own) {
                    self.port.slow_down(incoming.asker, bytes.len());
                }
                self.hand_in(stream, incoming);
            }
            Parcel::Note(note) => self.call(|streams, host, clock| streams.note(note, host, clock)),
            Parcel::Answer(from, to, message) => {
                debug_assert_eq!(
                    to.asker.map(|asker| asker.shard),
                    Some(self.port.bus.outlets.own),
                    "it goes no further"
                );
                self.port.send(to, message);
                self.watch(from, to);
            }
            Parcel::Routed(from, to, message) => {
                let Some(found) = self.port.resolve(Address { asker: None, ..to }) else { return };
                match self.port.find_route(found.account, to.subject) {
                    true if to.group.is_empty() => self.port.deliver_plain(&found, to, message),
                    true => self.port.deliver_to_member(&found, to, message),
                    false => {}
                }
                self.port.known.shared = None;
                self.watch(from, to);
            }
            Parcel::Congested(shard, account, subject, is_so) => {
                let (congested, key) = (&mut self.port.known.congested, (shard, account, subject.to_owned()));
                let has_changed = if is_so { congested.insert(key) } else { congested.remove(&key) };
                assert!(has_changed, "each is said once, and taken back once");
            }
        }
    }

    /// Tells the shard of a stream when those whom it sends to have much to read.
    fn watch(&mut self, from: ShardId, to: Address<'_>) {
        debug_assert_ne!(from, self.port.bus.outlets.own, "streams here see the outboxes");
        let Some(found) = self.port.resolve(Address { asker: None, ..to }) else { return };
        if self.port.reach_of(&found, to.group).0 == Reach::Full
            && self.port.known.watched.len() < WATCHED_MAX
            && self
                .port
                .known
                .watched
                .insert((from, found.account, found.subject.to_string()), to.group.to_owned())
                .is_none()
        {
            self.port.post(
                from,
                &Parcel::Congested(self.port.bus.outlets.own, found.account, &found.subject, true),
            );
        }
    }

    fn look_at_watched(&mut self) {
        let mut watched = std::mem::take(&mut self.port.known.watched);
        debug_assert!(watched.len() <= WATCHED_MAX, "all are looked at in one go");
        watched.retain(|(shard, account, subject), group| {
            let is_full = self.port.reach_of(&Destination::new(*account, subject), group).0 == Reach::Full;
            if !is_full {
                self.port
                    .post(*shard, &Parcel::Congested(self.port.bus.outlets.own, *account, subject, false));
            }
            is_full
        });
        self.port.known.watched = watched;
    }
}
