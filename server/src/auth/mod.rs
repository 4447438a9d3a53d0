//! The auth service: the single owner of operators, accounts and grants (docs/decisions/0024). Like the core,
//! it has one entry point and no clock or socket. `io/control_plane/` runs it on a thread.

mod callout;
mod copy_pass;
mod deletions;
mod identity;
pub mod jwt;
mod logins;
mod oidc;
mod output;
mod pending_logins;
mod registry;
mod resolver_sync;
mod seats;
mod server_keys;
mod sessions;
mod store;
mod sync_state;
pub mod trust;
mod updates;

pub use callout::omit_empty;
pub use jwt::account_validation::AccountJwt;
pub use oidc::{Keys, KeysRead};
pub use output::{Change, Output};
pub use pending_logins::VerifiedLogin;
pub use server_keys::ServerKeys;
pub use store::Store;
pub use sync_state::Peers;

use pending_logins::{PendingLogins, Source, WaitReason};
use registry::Registry;
use ringbolt_shard::auth::Access;
use ringbolt_shard::control::{ControlCommand, Request, Seat, Service};
use ringbolt_shard::{AccountId, PublisherId, ShardId};
use seats::Seats;
use sessions::Sessions;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use sync_state::{Deletions, ResolverSync};
use trust::Trust;

pub enum Input {
    /// The first input, repeated on every reload.
    Settings(Box<Settings>),
    Login(Box<VerifiedLogin>),
    Left(PublisherId),
    Seat {
        at: PublisherId,
        seat: Option<Seat>,
        is_login: bool,
    },
    Reached(ShardId, u64),
    Request(Box<Request>),
    /// An account with clustered streams. Every node needs it, wherever its clients connect.
    StreamAccount(String),
    /// The result of an account lookup; `None` if the account does not exist.
    Fetched(String, Result<Option<String>, String>),
    /// The signing keys of the OpenID Connect provider.
    Keys(KeysRead),
    /// A full resolver with links needs this several times per second.
    Peers(Peers),
    /// Send this at [`AuthService::due`].
    Tick,
    /// The will of a closed MQTT connection begins or ceases to wait.
    DelayedWill {
        at: PublisherId,
        is_waiting: bool,
    },
}

pub struct Settings {
    pub trust: Trust,
    pub access: Access,
    /// The login timeout.
    pub hello_timeout_nanos: u64,
}

pub struct AuthService {
    server: Arc<ServerKeys>,
    registry: Registry,
    sessions: Sessions,
    seats: Seats,
    waiting: PendingLogins,
    keys: Keys,
    /// The last login that came before the latest reading of the keys.
    keys_after_login: u64,
    system_account: Option<AccountId>,
    timeout_nanos: u64,
    logins: u64,
    /// The time of the previous input.
    last_time: u64,
    /// Account lookups in flight: the start time, and the client's address if a login caused the lookup.
    fetching: BTreeMap<String, (u64, Option<Source>)>,
    /// When accounts are next looked up on other nodes, and how many this round has covered.
    refresh: Option<(u64, usize)>,
    /// Set for a full resolver with links.
    sync: Option<ResolverSync>,
    deletions: Deletions,
    /// The ids of the proofs of deletions that the store has.
    proofs: BTreeSet<u64>,
    /// The latest barrier, and the latest that each shard has reached.
    barrier: u64,
    reached: Vec<u64>,
    /// Replies that confirm a change. Each is held until all shards have reached its barrier.
    pending_replies: VecDeque<(u64, Output)>,
}

impl AuthService {
    pub fn new(server: Arc<ServerKeys>, store: Box<dyn Store>, shards: usize) -> AuthService {
        let (sessions, waiting, keys, fetching, pending_replies) = Default::default();
        AuthService {
            server,
            registry: Registry::new(store),
            sessions,
            seats: Seats::default(),
            waiting,
            keys,
            keys_after_login: 0,
            system_account: None,
            timeout_nanos: 0,
            logins: 0,
            last_time: 0,
            fetching,
            refresh: None,
            sync: None,
            deletions: Deletions::new(),
            proofs: BTreeSet::new(),
            barrier: 0,
            reached: vec![0; shards],
            pending_replies,
        }
    }

    /// The only entry point. `now` is Unix time in nanoseconds. Commands must reach each shard in the order
    /// returned.
    pub fn handle(&mut self, now: u64, input: Input) -> Vec<Output> {
        if std::mem::replace(&mut self.last_time, now) > now + jwt::token::SECOND {
            self.on_step_back(now);
        }
        self.registry.run_timers(now);
        self.expire_logins(now);
        self.refresh_accounts(now);
        match input {
            Input::Settings(settings) => self.apply_settings(*settings, now),
            Input::Login(checked) => self.login(*checked, now),
            Input::Left(at) => self.sessions.leave(at),
            Input::DelayedWill { at, is_waiting: true } => {
                self.registry.outputs.extend(self.sessions.keep_for_will(at));
            }
            Input::DelayedWill { at, is_waiting: false } => self.sessions.end(at),
            Input::Seat { at, seat, is_login } => {
                self.registry.outputs.extend(self.seats.claim(at, seat, is_login));
            }
            Input::Reached(shard, barrier) => self.reach(shard, barrier, now),
            Input::Request(request) => self.serve(&request, now),
            Input::StreamAccount(key) => self.load_stream_account(&key, now),
            Input::Fetched(key, jwt) => self.fetched(&key, jwt, now),
            Input::Peers(peers) => self.tick_sync(peers, now),
            Input::Keys(read) => self.take_keys(read, now),
            Input::Tick => {}
        }
        self.set_barrier();
        std::mem::take(&mut self.registry.outputs)
    }

    /// Restarts the timers and restores the imports that a time in the future has set or ended. A node whose
    /// clock is ahead steps back when it learns the majority's time.
    fn on_step_back(&mut self, now: u64) {
        if let Some((due, _)) = &mut self.refresh {
            *due = now;
        }
        if let Some(sync) = &mut self.sync {
            sync.started = sync.started.map(|started| started.min(now));
            sync.pass = None;
            sync.pass_due = Some(now);
        }
        if !self.registry.trust.operators.is_empty() {
            for key in self.registry.entries.keys().cloned().collect::<Vec<String>>() {
                self.registry.link(&key, now);
            }
        }
    }

    /// The next deadline.
    pub fn due(&self) -> Option<u64> {
        self.registry
            .due()
            .into_iter()
            .chain(self.waiting.due())
            .chain(self.refresh.map(|(due, _)| due))
            .min()
    }

    /// The number of connections with a grant, and of pending logins.
    pub fn counts(&self) -> [usize; 2] {
        [self.sessions.count(), self.waiting.count()]
    }

    fn is_system_account(&self, key: &str) -> bool {
        self.registry.entries.get(key).is_some_and(|own| Some(AccountId(own.number)) == self.system_account)
    }

    fn serve(&mut self, request: &Request, now: u64) {
        let at = request.client.at;
        let served = Output::To(at.shard, ControlCommand::Served(at.connection));
        if request.service == Service::Inbox {
            self.registry.outputs.push(served);
            return self.handle_response(&request.message, now);
        }
        let answers =
            self.serve_claims(request, now).into_iter().filter_map(|payload| request.answer(payload));
        let outputs = answers.map(|answer| Output::To(at.shard, answer)).chain([served]);
        self.set_barrier();
        self.pending_replies.extend(outputs.map(|output| (self.barrier, output)));
        self.release_replies();
    }

    /// Asks the shards to confirm when they have applied the changes so far.
    fn set_barrier(&mut self) {
        let registry = &mut self.registry;
        if registry.touched.is_empty() {
            return;
        }
        self.barrier += 1;
        for key in std::mem::take(&mut registry.touched) {
            registry.entries.get_mut(&key).expect("accounts keep their entries").barrier = self.barrier;
        }
        registry.outputs.push(Output::ToAll(ControlCommand::Barrier(self.barrier)));
    }

    fn reached_by_all(&self) -> u64 {
        *self.reached.iter().min().expect("a server has shards")
    }

    fn reach(&mut self, shard: ShardId, barrier: u64, now: u64) {
        let before = std::mem::replace(&mut self.reached[usize::from(shard)], barrier);
        assert_eq!(before + 1, barrier, "barriers are reached in order");
        if self.reached_by_all() == barrier {
            self.release_replies();
            self.resume_logins(&WaitReason::Barrier(barrier), now);
        }
    }

    fn release_replies(&mut self) {
        let kept = self.pending_replies.partition_point(|(barrier, _)| *barrier <= self.reached_by_all());
        self.registry.outputs.extend(self.pending_replies.drain(..kept).map(|(_, output)| output));
    }
}
