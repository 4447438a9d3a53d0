//! The requests to the registry, and the registration of an agent, which the client keeps alive.

use crate::api::{Retry, to_json, token};
use crate::client::{Client, Subscriber, Topic, lock};
use crate::error::{Error, Result};
use crate::message::{Message, Publish};
use crate::session::Session;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const REPAIR_DELAY: Duration = Duration::from_millis(500);
/// The error headers of the NATS services API.
pub(super) const ERROR: &str = "Nats-Service-Error";
pub(super) const ERROR_CODE: &str = "Nats-Service-Error-Code";

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Registration {
    pub name: String,
    pub caps: Vec<String>,
    pub load: f64,
    pub load_per_call: f64,
    /// Healthy by default.
    pub healthy: Option<bool>,
    pub zone: Option<String>,
    /// With a TTL the agent outlives its connection for up to this long. Leaf nodes require one.
    #[serde(with = "seconds")]
    pub ttl: Option<Duration>,
    /// The subject token for calls. The default is random.
    pub inbox: Option<String>,
    pub version: String,
    pub meta: Map<String, Value>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Query {
    pub all: Vec<String>,
    pub any: Vec<String>,
    pub none: Vec<String>,
    pub name: Option<String>,
    pub zone: Option<String>,
    pub health: Health,
    pub pick: Pick,
    pub limit: Option<usize>,
    /// The cursor of the previous page.
    pub cursor: Option<Value>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    #[default]
    Healthy,
    Unhealthy,
    Any,
}

/// The order of results: by load, random, or stable for paging.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Pick {
    #[default]
    Least,
    Random,
    All,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct AgentInfo {
    pub id: String,
    pub name: String,
    pub version: String,
    pub caps: Vec<String>,
    pub zone: String,
    pub meta: Value,
    pub load: f64,
    pub healthy: bool,
    pub server: String,
    /// Append `.CAPABILITY` to call this agent.
    pub subject: String,
    #[serde(flatten)]
    pub extra: Map<String, Value>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Found {
    pub agents: Vec<AgentInfo>,
    pub total: usize,
    /// A server of the cluster is unreachable, so the result may be out of date.
    pub stale: bool,
    pub cursor: Option<Value>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Change {
    /// `up`, `down`, `healthy` or `unhealthy`.
    pub event: String,
    pub agent: AgentInfo,
    pub reason: Option<String>,
}

#[derive(Clone, Debug)]
pub struct Registry {
    pub(super) client: Client,
}

impl Client {
    pub fn registry(&self) -> Registry {
        Registry { client: self.clone() }
    }
}

impl Registry {
    /// Subscribes to calls and registers. The client renews the registration, and repeats it after a
    /// reconnect or an expiry, until the agent leaves or is dropped.
    pub async fn register(&self, mut registration: Registration) -> Result<Agent> {
        check_load(registration.load).and(check_load(registration.load_per_call))?;
        let inbox = registration.inbox.get_or_insert_with(|| self.client.session(Session::unique_name));
        let calls = self.client.subscribe(format!("$REG.agent.{}.>", token("inbox", inbox)?)).await?;
        calls.rank_calls();
        let keeper = Arc::new(Keeper {
            registry: self.clone(),
            registration: Mutex::new(registration),
            lease: Mutex::default(),
            last_error: Mutex::default(),
            activity: Mutex::default(),
            has_left: false.into(),
            is_outdated: false.into(),
        });
        let connects = self.client.statistics().connects;
        keeper.register().await?;
        self.client.shared().change(|state| {
            state.link.session.check_open()?;
            state.spawned.push(Box::pin(keeper.clone().run(connects)));
            Ok(())
        })?;
        Ok(Agent { keeper, calls })
    }

    pub async fn find(&self, query: &Query) -> Result<Found> {
        self.ask("find", json!(query), Retry::Always).await
    }

    /// All agents, healthy or not.
    pub async fn list(&self) -> Result<Vec<AgentInfo>> {
        let mut query = Query { health: Health::Any, pick: Pick::All, ..Query::default() };
        let mut agents = Vec::new();
        loop {
            let page = self.find(&query).await?;
            agents.extend(page.agents);
            query.cursor = page.cursor;
            if query.cursor.is_none() {
                return Ok(agents);
            }
        }
    }

    pub async fn get(&self, id: &str) -> Result<Option<AgentInfo>> {
        match self.ask(&format!("get.{}", token("agent id", id)?), Value::Null, Retry::Always).await {
            Err(Error::Api { code: 404, .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Sends a request to the best agent that has this capability. The agent's error is [`Error::Api`], with
    /// its code and text. If the agent goes away before it answers, the code is 502, and the call may have
    /// taken effect.
    pub async fn call(&self, capability: &str, payload: impl AsRef<[u8]>) -> Result<Message> {
        self.send_call(Publish::new(capability, payload.as_ref()), self.client.request_timeout()).await
    }

    /// Like `call`, with headers, a priority or a deadline. The subject of the message is the capability.
    pub async fn send_call(&self, call: Publish<'_>, timeout: Duration) -> Result<Message> {
        let subject = &format!("$REG.call.{}", call.subject);
        let reply = self.client.send_request(Publish { subject, ..call }, timeout).await?;
        match [ERROR_CODE, ERROR].map(|name| reply.headers.get(name)) {
            [None, None] => Ok(reply),
            [code, text] => Err(Error::Api {
                code: code.and_then(|code| code.parse().ok()).unwrap_or(500),
                error_code: 0,
                description: text.unwrap_or("the call failed").into(),
            }),
        }
    }

    async fn ask<T: DeserializeOwned>(&self, operation: &str, mut body: Value, retry: Retry) -> Result<T> {
        if let Value::Object(fields) = &mut body {
            fields.retain(|_, value| !value.is_null());
        }
        self.client.call_json(&format!("$REG.{operation}"), &to_json(&body)?, retry).await
    }
}

/// A registered agent. Dropping it leaves the registry.
pub struct Agent {
    keeper: Arc<Keeper>,
    calls: Subscriber,
}

impl Agent {
    pub(super) fn client(&self) -> &Client {
        &self.keeper.registry.client
    }

    /// The id changes whenever the agent registers again.
    pub fn id(&self) -> String {
        lock(&self.keeper.lease).id.clone()
    }

    /// The calls, to be answered with [`Client::respond`]. Each subject ends with the capability. The most
    /// urgent call comes first, and one whose deadline has passed is skipped.
    pub fn calls(&self) -> &Subscriber {
        &self.calls
    }

    /// Reports load and health. If the request fails, the client repeats it in the background.
    pub async fn report(&self, load: f64, healthy: bool) -> Result<()> {
        check_load(load)?;
        {
            let mut registration = lock(&self.keeper.registration);
            (registration.load, registration.healthy) = (load, Some(healthy));
        }
        if let Some(since) = &mut lock(&self.keeper.activity).busy_since {
            *since = Instant::now();
        }
        self.keeper.renew().await.inspect_err(|_| self.keeper.signal(&self.keeper.is_outdated))
    }

    /// Marks the start or the end of a handler. An agent with a TTL is unhealthy while it has been busy for
    /// longer than that without a [report](Self::report).
    pub fn set_busy(&self, is_busy: bool) {
        let activity = Activity { busy_since: is_busy.then(Instant::now), is_stuck: false };
        let previous = std::mem::replace(&mut *lock(&self.keeper.activity), activity);
        if previous.is_stuck {
            self.keeper.signal(&self.keeper.is_outdated);
        }
    }

    /// Why the last background renewal failed, if it did. The client keeps trying.
    pub fn last_error(&self) -> Option<Error> {
        lock(&self.keeper.last_error).clone()
    }

    /// Leaves the registry. `calls` ends after those in transit. Running calls can still be answered.
    pub async fn leave(&self) -> Result<()> {
        self.keeper.signal(&self.keeper.has_left);
        let Lease { id, lease, .. } = lock(&self.keeper.lease).clone();
        let body = json!({ "lease": lease });
        let result = self.keeper.registry.ask(&format!("leave.{id}"), body, Retry::Always).await;
        self.calls.unsubscribe();
        match result {
            Ok(IgnoredAny) | Err(Error::Api { code: 404, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.keeper.signal(&self.keeper.has_left);
    }
}

#[derive(Clone, Default, Deserialize)]
struct Lease {
    id: String,
    lease: Option<String>,
    /// The server that the agent would end with.
    #[serde(skip)]
    server_id: Option<String>,
}

#[derive(Default)]
struct Activity {
    busy_since: Option<Instant>,
    /// The agent was last described as unhealthy because it had been busy for too long.
    is_stuck: bool,
}

/// Keeps one agent registered, as a task of the client's driver.
struct Keeper {
    registry: Registry,
    registration: Mutex<Registration>,
    lease: Mutex<Lease>,
    last_error: Mutex<Option<Error>>,
    activity: Mutex<Activity>,
    has_left: AtomicBool,
    is_outdated: AtomicBool,
}

impl Keeper {
    async fn run(self: Arc<Self>, mut connects: u64) {
        let client = &self.registry.client;
        let interval = lock(&self.registration).ttl.map_or(Duration::MAX, |ttl| ttl / 3);
        let mut delay = interval;
        loop {
            let change = client.shared().until(Topic::Status, |state| {
                let is_signalled = self.has_left.load(SeqCst) || self.is_outdated.swap(false, SeqCst);
                (is_signalled || state.link.session.statistics().connects != connects).then_some(())
            });
            client.timeout(delay, change).await.ok();
            if self.has_left.load(SeqCst) || client.session(|session| session.check_open()).is_err() {
                let lease = lock(&self.lease).clone();
                return self.release(&lease);
            }
            connects = client.statistics().connects;
            let error = self.refresh().await.err();
            delay = if error.is_some() { interval.min(REPAIR_DELAY) } else { interval };
            *lock(&self.last_error) = error;
        }
    }

    async fn refresh(&self) -> Result<()> {
        let client = &self.registry.client;
        client.timeout(client.request_timeout(), client.connected()).await??;
        let old = lock(&self.lease).clone();
        if old.server_id == self.server_id() {
            match self.renew().await {
                Err(Error::Api { code: 403 | 404, .. }) => {}
                result => return result,
            }
        }
        if !self.has_left.load(SeqCst) {
            self.register().await?;
            self.release(&old);
            // A report may have gone to the old registration meanwhile.
            self.renew().await?;
        }
        Ok(())
    }

    async fn register(&self) -> Result<()> {
        let (server_id, body) = (self.server_id(), json!(self.describe()));
        let lease = self.registry.ask("register", body, Retry::IfUnapplied).await?;
        *lock(&self.lease) = Lease { server_id, ..lease };
        Ok(())
    }

    async fn renew(&self) -> Result<()> {
        let Lease { id, lease, .. } = lock(&self.lease).clone();
        let Registration { load, healthy, .. } = self.describe();
        let body = json!({ "lease": lease, "load": load, "healthy": healthy });
        self.registry.ask::<IgnoredAny>(&format!("renew.{id}"), body, Retry::IfUnapplied).await.map(drop)
    }

    /// The registration with the current health.
    fn describe(&self) -> Registration {
        let (mut registration, mut activity) = (lock(&self.registration), lock(&self.activity));
        activity.is_stuck =
            activity.busy_since.zip(registration.ttl).is_some_and(|(since, ttl)| since.elapsed() > ttl);
        if !activity.is_stuck {
            return registration.clone();
        }
        // A later renewal without a health would leave the agent unhealthy.
        registration.healthy.get_or_insert(true);
        Registration { healthy: Some(false), ..registration.clone() }
    }

    fn release(&self, Lease { id, lease, .. }: &Lease) {
        let body = json!({ "lease": lease }).to_string();
        self.registry.client.request_and_forget(&format!("$REG.leave.{id}"), body.as_bytes());
    }

    fn signal(&self, flag: &AtomicBool) {
        flag.store(true, SeqCst);
        self.registry.client.shared().with(|state| state.wake(Topic::Status));
    }

    fn server_id(&self) -> Option<String> {
        self.registry.client.server_info().map(|info| info.server_id)
    }
}

/// JSON would turn an infinite load into an absent one.
fn check_load(load: f64) -> Result<()> {
    let is_valid = load.is_finite() && load >= 0.0;
    is_valid.then_some(()).ok_or_else(|| Error::Invalid(format!("a load must be 0 or more, not {load}")))
}

mod seconds {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
    use std::time::Duration;

    pub fn serialize<S: Serializer>(time: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        time.map(|time| time.as_secs_f64()).serialize(serializer)
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        Option::deserialize(deserializer)?
            .map(Duration::try_from_secs_f64)
            .transpose()
            .map_err(de::Error::custom)
    }
}
