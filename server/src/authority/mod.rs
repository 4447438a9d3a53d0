//! The authority: the one owner of operators, accounts and grants (docs/decisions/0024). Like a shard it has
//! one way in, no clock and no socket; `io/office/` gives it a thread.

mod account;
mod attempts;
mod basis;
mod callout;
pub mod claims;
mod logins;
mod oidc;
mod output;
mod registry;
mod server;
mod sessions;
mod store;
mod templates;
mod terms;
pub mod token;
pub mod trust;
mod updates;

pub use account::Charter;
pub use attempts::Checked;
pub use callout::omit_empty;
pub use oidc::Keys;
pub use output::{Change, Output};
pub use server::Server;
pub use store::Store;

use attempts::{Awaited, Source, Waiting};
use registry::Registry;
use ringbolt_shard::auth::Access;
use ringbolt_shard::control::{ControlCommand, Request, Service};
use ringbolt_shard::{AccountId, PublisherId, ShardId};
use sessions::Sessions;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use trust::Trust;

pub enum Input {
    /// The first of all, and again when they were read again.
    Settings(Box<Settings>),
    Login(Box<Checked>),
    Left(PublisherId),
    Reached(ShardId, u64),
    Request(Box<Request>),
    /// The JWT of an account; nothing, if there is none; or why it could not be got.
    Fetched(String, Result<Option<String>, String>),
    /// Those of the OpenID Connect provider, and where they were read.
    Keys(String, Keys),
    /// Wanted at [`Authority::due`].
    Tick,
}

pub struct Settings {
    pub trust: Trust,
    pub access: Access,
    /// How long a client has to be admitted in.
    pub hello_timeout_nanos: u64,
}

pub struct Authority {
    server: Arc<Server>,
    registry: Registry,
    sessions: Sessions,
    waiting: Waiting,
    keys: Keys,
    system_account: Option<AccountId>,
    patience_nanos: u64,
    logins: u64,
    /// Accounts that are asked for: since when, and for which stranger, if for one.
    fetching: BTreeMap<String, (u64, Option<Source>)>,
    /// The last barrier, and by shard the last that it has reached.
    barrier: u64,
    reached: Vec<u64>,
    /// Answers that promise that a change is in force, with the barrier from which it is.
    promises: VecDeque<(u64, Output)>,
}

impl Authority {
    pub fn new(server: Arc<Server>, store: Box<dyn Store>, shards: usize) -> Authority {
        let (sessions, waiting, keys, fetching, promises) = Default::default();
        Authority {
            server,
            registry: Registry::new(store),
            sessions,
            waiting,
            keys,
            system_account: None,
            patience_nanos: 0,
            logins: 0,
            fetching,
            barrier: 0,
            reached: vec![0; shards],
            promises,
        }
    }

    /// The only way in. `now` is Unix time in nanoseconds. Decrees must reach each shard in this order.
    pub fn handle(&mut self, now: u64, input: Input) -> Vec<Output> {
        self.registry.pass_time(now);
        self.give_up_overdue(now);
        match input {
            Input::Settings(settings) => self.take_settings(*settings, now),
            Input::Login(checked) => self.login(*checked, now),
            Input::Left(at) => self.sessions.end(at),
            Input::Reached(shard, barrier) => self.reach(shard, barrier, now),
            Input::Request(request) => self.serve(&request, now),
            Input::Fetched(key, jwt) => self.fetched(&key, jwt, now),
            Input::Keys(from, keys)
                if self.registry.trust.oidc.as_ref().is_some_and(|oidc| oidc.jwks == from) =>
            {
                self.keys = keys;
            }
            Input::Keys(..) | Input::Tick => {}
        }
        self.set_barrier();
        std::mem::take(&mut self.registry.outputs)
    }

    /// When time alone changes something.
    pub fn due(&self) -> Option<u64> {
        self.registry.due().into_iter().chain(self.waiting.due()).min()
    }

    /// Connections that have a grant, and logins that wait.
    pub fn counts(&self) -> [usize; 2] {
        [self.sessions.count(), self.waiting.count()]
    }

    fn serve(&mut self, request: &Request, now: u64) {
        let at = request.client.at;
        let served = Output::To(at.shard, ControlCommand::Served(at.connection));
        if request.service == Service::Inbox {
            self.registry.outputs.push(served);
            return self.answered(&request.message, now);
        }
        let answers =
            self.serve_claims(request, now).into_iter().filter_map(|payload| request.answer(payload));
        let outputs = answers.map(|answer| Output::To(at.shard, answer)).chain([served]);
        self.set_barrier();
        self.promises.extend(outputs.map(|output| (self.barrier, output)));
        self.keep_promises();
    }

    /// Has the shards say when what has changed is in force.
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
        assert_eq!(before + 1, barrier, "a shard reaches each, in order");
        if self.reached_by_all() == barrier {
            self.keep_promises();
            self.go_on_with(&Awaited::Barrier(barrier), now);
        }
    }

    fn keep_promises(&mut self) {
        let kept = self.promises.partition_point(|(barrier, _)| *barrier <= self.reached_by_all());
        self.registry.outputs.extend(self.promises.drain(..kept).map(|(_, output)| output));
    }
}
