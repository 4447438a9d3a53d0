//! Follows the registry.
//!
//! Its events are not stored, so a listing replaces those that may have been missed: at the start, after a
//! reconnect and after a gap. Both are compared with the known agents, so that no change is reported twice.

use super::agents::{AgentInfo, Change, Registry};
use crate::api::RETRY_DELAY;
use crate::client::{Subscriber, Topic, lock, race};
use crate::error::{Error, Result};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;

pub struct Watch {
    registry: Registry,
    events: Subscriber,
    view: Mutex<View>,
}

#[derive(Default)]
struct View {
    known: BTreeMap<String, AgentInfo>,
    changes: VecDeque<Change>,
    /// The number of the connection whose events continue the listing. `None` after a gap.
    connects: Option<u64>,
}

impl Registry {
    /// Returns `up` for each current agent, and then every change, including those during a reconnect.
    pub async fn watch(&self) -> Result<Watch> {
        let events = self.client.subscribe("$EVENTS.agent.*").await?;
        let watch = Watch { registry: self.clone(), events, view: Mutex::default() };
        watch.list().await.map(|()| watch)
    }
}

impl Watch {
    /// Cancelling this future loses nothing.
    pub async fn next(&self) -> Result<Change> {
        let client = &self.registry.client;
        loop {
            let listed = {
                let mut view = lock(&self.view);
                match view.changes.pop_front() {
                    Some(change) => return Ok(change),
                    None => view.connects,
                }
            };
            if listed != Some(client.statistics().connects) {
                match self.list().await {
                    Err(error) if error.is_transient() => client.sleep(RETRY_DELAY).await,
                    result => result?,
                }
                continue;
            }
            let reconnect = client.shared().until(Topic::Status, |state| {
                (Some(state.link.session.statistics().connects) != listed).then_some(None)
            });
            match race(async { Some(self.events.receive().await) }, reconnect).await {
                // The listing has this change too, after the ends that were missed.
                Some(Ok(_)) if listed != Some(client.statistics().connects) => {}
                // Another program may have published something else on the subjects of events.
                Some(Ok(event)) => {
                    if let Ok(change) = serde_json::from_slice(&event.payload) {
                        lock(&self.view).apply(change);
                    }
                }
                None | Some(Err(Error::SlowConsumer { .. })) => lock(&self.view).connects = None,
                Some(Err(error)) => return Err(error),
            }
        }
    }

    async fn list(&self) -> Result<()> {
        // An old event could bring back an agent whose end was missed.
        loop {
            match self.events.try_next() {
                Ok(None) => break,
                Ok(Some(_)) | Err(Error::SlowConsumer { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let connects = self.registry.client.statistics().connects;
        let agents = self.registry.list().await?;
        let mut view = lock(&self.view);
        let mut gone = view.known.clone();
        for agent in &agents {
            gone.remove(&agent.id);
        }
        for agent in gone.into_values() {
            view.apply(Change { event: "down".into(), agent, reason: Some("unknown".into()) });
        }
        agents.into_iter().for_each(|agent| view.apply(Change { agent, ..Change::default() }));
        view.connects = Some(connects);
        Ok(())
    }
}

impl View {
    fn apply(&mut self, change: Change) {
        let agent = &change.agent;
        let event = if change.event == "down" {
            self.known.remove(&agent.id).map(|_| "down")
        } else if agent.id.is_empty() {
            None
        } else {
            match self.known.insert(agent.id.clone(), agent.clone()) {
                None => Some("up"),
                Some(before) if before.healthy == agent.healthy => None,
                Some(_) => Some(if agent.healthy { "healthy" } else { "unhealthy" }),
            }
        };
        self.changes.extend(event.map(|event| Change { event: event.into(), ..change }));
    }
}
