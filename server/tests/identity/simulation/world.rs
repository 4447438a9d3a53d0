//! The queues, and clients of both dialects.

use crate::identity::make::Dice;
use crate::identity::native::HELLO;
use ringbolt_protocol::native::control::{Control, Proof, SlowConsumer};
use ringbolt_server::auth::{AuthService, Input, Output, ServerKeys, Settings, VerifiedLogin};
use ringbolt_server::sim::nats_client::{Heard, NatsClient};
use ringbolt_server::sim::{Received, SimClient, small_limits, some_steps};
use ringbolt_shard::MeshBatch;
use ringbolt_shard::auth::{Verdict, Verification};
use ringbolt_shard::control::shared_rate_limiter::SharedRateLimiter;
use ringbolt_shard::control::{ControlCommand, ControlEvent};
use ringbolt_shard::internal::random::Random;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::limits::rates::Rates;
use ringbolt_shard::{
    Close, ConnectionId, Departure, Dialect, Effects, Event, Nanos, Opening, PublisherId, Receive,
    ServerIdentity, Shard, ShardId,
};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};

pub const SHARDS: usize = 3;
/// Unix time at which it begins, in seconds.
pub const EPOCH: u64 = 10_000;
pub const SECOND: u64 = 1_000_000_000;

/// What is done wrong on purpose, to see that an oracle notices.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Sabotage {
    None,
    LoseDismissals,
    OvertakingBarriers,
    NoExpiry,
    NoPermissions,
    LeaseAtOnce,
}

#[derive(Default)]
pub struct Client {
    pub shard: usize,
    pub is_native: bool,
    pub words: SimClient,
    nats: NatsClient,
    inbound: VecDeque<u8>,
    is_paused: bool,
    closing: Option<Close>,
    pub is_gone: bool,
}

pub struct World {
    pub dice: Dice,
    pub now: u64,
    pub shards: Vec<Shard>,
    pub clients: Vec<Client>,
    pub authority: AuthService,
    lessor: SharedRateLimiter,
    /// By shard: to it, and from it.
    decrees: [VecDeque<ControlCommand>; SHARDS],
    notices: [VecDeque<ControlEvent>; SHARDS],
    proofs: [VecDeque<(ConnectionId, Verification)>; SHARDS],
    batches: [[VecDeque<MeshBatch>; SHARDS]; SHARDS],
    /// Payloads that clients have been sent, since this was last emptied.
    pub delivered: Vec<(usize, String)>,
    sabotage: Sabotage,
    /// A shard that takes no decrees for now.
    pub stalled: Option<usize>,
}

fn id(client: usize) -> ConnectionId {
    ConnectionId { slot: client as u32, generation: 1 }
}

impl Client {
    pub fn prove(&mut self, proof: Proof<'_>) {
        let options =
            json!({ "verbose": false, "jwt": proof.jwt, "user": proof.user, "pass": proof.password });
        if self.is_native {
            self.words.say(&Control::Proof(proof));
        } else {
            self.nats.line(&format!("CONNECT {options}"));
        }
    }

    pub fn subscribe(&mut self, number: u32, pattern: &str, group: Option<&str>) {
        if self.is_native {
            self.words.subscribe(number, pattern, group, SlowConsumer::Default);
        } else {
            self.nats.line(&format!("SUB {pattern} {} {number}", group.unwrap_or_default()));
        }
    }

    /// Only a NATS client may name a reply subject behind the subject.
    pub fn publish(&mut self, subject: &str, payload: &str) {
        if self.is_native {
            self.words.publish(subject, payload.as_bytes());
        } else {
            self.nats.publish(subject, payload.as_bytes());
        }
    }

    fn read(&mut self, bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        if self.is_native {
            self.words.read(bytes);
        } else {
            self.nats.read(bytes);
        }
        let native = self.words.received.drain(..).filter_map(|one| {
            if let Received::Delivery { payload, .. } = one { Some(payload) } else { None }
        });
        native.chain(
            self.nats.heard.drain(..).filter_map(|one| {
                if let Heard::Message { payload, .. } = one { Some(payload) } else { None }
            }),
        )
    }
}

impl World {
    pub fn new(seed: u64, settings: Settings, rates: Rates, sabotage: Sabotage) -> World {
        ringbolt_shard::internal::step_check::be_strict();
        let (turn_steps, client_steps) = some_steps(seed);
        let limits = Limits {
            rates,
            turn_steps,
            client_steps,
            control_line_bytes_max: 4096,
            outbox_bytes_max: 1 << 20,
            ping_interval_nanos: 999 * SECOND,
            ..small_limits(SHARDS)
        };
        let [server_id, server_name, version] = Default::default();
        let identity = ServerIdentity {
            server_id,
            server_name,
            version,
            reply_key: [0; 4],
            unix_epoch_nanos: EPOCH * SECOND,
            nats: None,
            websocket: None,
        };
        let shards = (0..SHARDS as ShardId)
            .map(|id| Shard::new(id, &limits, &settings.access, identity.clone(), seed, seed))
            .collect();
        let authority =
            AuthService::new(ServerKeys::new("", "", &[]).into(), Box::new(BTreeMap::new()), SHARDS);
        let (clients, lessor, decrees, notices, proofs, batches, delivered) = Default::default();
        let mut world = World {
            dice: Dice(Random::new(seed)),
            now: 1,
            shards,
            clients,
            authority,
            lessor,
            decrees,
            notices,
            proofs,
            batches,
            delivered,
            sabotage,
            stalled: None,
        };
        world.consult(Input::Settings(Box::new(settings)));
        world
    }

    pub fn connect(&mut self, is_native: bool, proof: Proof<'_>) -> usize {
        let (number, shard) = (self.clients.len(), self.dice.below(SHARDS));
        let mut client = Client { shard, is_native, ..Client::default() };
        if is_native {
            client.words.say(&HELLO);
        }
        client.prove(proof);
        self.clients.push(client);
        let dialect = if is_native { Dialect::Native } else { Dialect::Nats };
        self.handle(shard, Event::Opened(id(number), Opening { dialect, ..Opening::NATIVE }));
        number
    }

    pub fn close(&mut self, client: usize) {
        if !std::mem::replace(&mut self.clients[client].is_gone, true) {
            self.handle(self.clients[client].shard, Event::Closed(id(client), Departure::Ordinary));
        }
    }

    /// Time passes, and the shards have the turns that they have asked for.
    pub fn pass(&mut self, nanos: u64) {
        self.now += nanos;
        self.consult(Input::Tick);
        for shard in 0..SHARDS {
            while self.shards[shard].due().is_some_and(|due| due.0 <= self.now) {
                self.handle(shard, Event::Continue);
            }
            self.handle(shard, Event::Tick);
        }
    }

    /// One move, if there is any.
    pub fn step(&mut self) -> bool {
        let moves = 7 * SHARDS + 2 * self.clients.len();
        let first = self.dice.below(moves);
        (first..first + moves).any(|which| match (which % moves).checked_sub(7 * SHARDS) {
            None => self.move_shard(which % moves / 7, which % moves % 7).is_some(),
            Some(which) if self.clients[which / 2].is_gone => false,
            Some(which) if which % 2 == 0 => self.receive(which / 2),
            Some(which) => self.send(which / 2),
        })
    }

    fn move_shard(&mut self, shard: usize, which: usize) -> Option<()> {
        match which {
            0..SHARDS => {
                let batch = self.batches[shard][which].pop_front()?;
                self.handle(shard, Event::Mesh(which as ShardId, &batch));
            }
            3 if self.stalled != Some(shard) => {
                let decree = self.decrees[shard].pop_front()?;
                self.handle(shard, Event::Decree(&decree));
            }
            4 => match self.notices[shard].pop_front()? {
                ControlEvent::Left(connection) => {
                    self.consult(Input::Left(PublisherId { shard: shard as ShardId, connection }));
                }
                ControlEvent::Reached(barrier) => self.consult(Input::Reached(shard as ShardId, barrier)),
                ControlEvent::Request(request) => self.consult(Input::Request(request)),
                ControlEvent::Want(want) => {
                    let lease = self.lessor.lease(Nanos(self.now), want);
                    self.decree(shard, ControlCommand::Lease(lease));
                }
                ControlEvent::Seat { id, seat, is_login } => {
                    let at = PublisherId { shard: shard as ShardId, connection: id };
                    self.consult(Input::Seat { at, seat, is_login });
                }
                ControlEvent::Happened(..)
                | ControlEvent::Span(_)
                | ControlEvent::DelayedWill { .. }
                | ControlEvent::StreamAccount(_)
                | ControlEvent::RemoteStream(..) => {}
            },
            5 => match self.proofs[shard].pop_front()? {
                (_, Verification::Login(login)) => {
                    self.consult(Input::Login(Box::new(VerifiedLogin::new(*login))));
                }
                (id, proof) => self.handle(
                    shard,
                    Event::Verified(id, if proof.is_evident() { Verdict::Proven } else { Verdict::Unproven }),
                ),
            },
            _ if self.shards[shard].is_behind() || self.shards[shard].due()?.0 <= self.now => {
                self.handle(shard, Event::Continue);
            }
            _ => return None,
        }
        Some(())
    }

    fn receive(&mut self, number: usize) -> bool {
        let client = &mut self.clients[number];
        client.inbound.extend([client.words.take_written(), client.nats.take_written()].concat());
        if client.is_paused || client.closing.is_some() || client.inbound.is_empty() {
            return false;
        }
        let count = client.inbound.len().min(self.dice.pick(&[1, 17, 100, 4096, 4096]));
        let (shard, bytes) = (client.shard, client.inbound.drain(..count).collect::<Vec<u8>>());
        self.handle(shard, Event::Bytes(id(number), &bytes));
        true
    }

    fn send(&mut self, number: usize) -> bool {
        let (client, mut segments) = (&mut self.clients[number], Vec::new());
        let shard = client.shard;
        if self.shards[shard].take_segments(Nanos(self.now), id(number), &mut segments) == 0 {
            return client.closing.map(|_| self.close(number)).is_some();
        }
        for segment in segments {
            self.delivered.extend(
                client
                    .read(segment.bytes())
                    .map(|payload| (number, String::from_utf8(payload).expect("text"))),
            );
        }
        self.handle(shard, Event::Sent(id(number)));
        true
    }

    fn consult(&mut self, input: Input) {
        for output in self.authority.handle(EPOCH * SECOND + self.now, input) {
            match output {
                Output::To(shard, decree) => self.decree(shard.into(), decree),
                Output::ToAll(decree) => (0..SHARDS).for_each(|shard| self.decree(shard, decree.clone())),
                _ => {}
            }
        }
    }

    fn decree(&mut self, shard: usize, mut decree: ControlCommand) {
        match (self.sabotage, &mut decree) {
            (Sabotage::LoseDismissals, ControlCommand::Dismiss(..)) => return,
            (Sabotage::OvertakingBarriers, ControlCommand::Barrier(barrier)) => {
                return self.notices[shard].push_back(ControlEvent::Reached(*barrier));
            }
            (Sabotage::NoExpiry, ControlCommand::Verdict(_, Ok(grant))) => grant.expiry = None,
            (Sabotage::NoPermissions, ControlCommand::Amend(_, grant)) => grant.permissions = None,
            (Sabotage::LeaseAtOnce, ControlCommand::Lease(lease)) => lease.delay_nanos = 0,
            _ => {}
        }
        self.decrees[shard].push_back(decree);
    }

    fn handle(&mut self, shard: usize, event: Event<'_>) {
        let mut effects = Effects::default();
        self.shards[shard].handle(Nanos(self.now), event, &mut effects);
        if self.dice.one_in(8) {
            self.shards[shard].check();
        }
        effects
            .receive
            .iter()
            .for_each(|(id, receive)| self.clients[id.slot as usize].is_paused = *receive == Receive::Pause);
        effects.close.iter().for_each(|(id, how, _)| self.clients[id.slot as usize].closing = Some(*how));
        self.proofs[shard].extend(effects.verify);
        self.notices[shard].extend(effects.notices);
        for to in effects.mesh {
            self.batches[usize::from(to)][shard]
                .extend(std::iter::from_fn(|| self.shards[shard].take_batch(to)));
            self.handle(shard, Event::MeshRoom(to));
        }
    }
}
