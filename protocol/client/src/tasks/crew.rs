//! What a worker shares with its jobs: which deliveries it has, and which of them have a slot.
//!
//! Locks are taken in the order client, roster, hold or writer.

use super::hold::{Delivery, Place};
use super::setup::Tasks;
use crate::api::RETRY_DELAY;
use crate::client::{Client, Subscriber, Topic, lock};
use crate::error::{Error, Result};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

pub struct Crew {
    pub tasks: Tasks,
    pub name: String,
    pub capability: String,
    /// The user may not receive replies, so the server confirms nothing.
    pub lacks_inbox: AtomicBool,
    pub roster: Mutex<Roster>,
}

#[derive(Default)]
pub struct Roster {
    pub concurrency: usize,
    pub subscription: Option<Arc<Subscriber>>,
    deliveries: BTreeMap<Place, Arc<Delivery>>,
    last_number: u64,
    /// The deliveries whose slot or key is still with a job of an earlier connection or leader.
    waiting: VecDeque<Arc<Delivery>>,
    /// The deliveries that have a slot.
    running: BTreeSet<Place>,
    /// Those of them that the server stopped on an earlier connection, and therefore no longer counts.
    hung: BTreeSet<Place>,
    keys: BTreeMap<String, Place>,
    /// The running deliveries that the program has yet to take.
    pub ready: VecDeque<Arc<Delivery>>,
    pub is_stopping: bool,
    /// No more deliveries arrive.
    pub is_drained: bool,
    /// The program takes no more jobs.
    pub is_abandoned: bool,
    /// Why the worker cannot go on.
    pub failure: Option<Error>,
}

fn topic<T>(object: &T) -> Topic {
    Topic::Object(std::ptr::from_ref(object).addr())
}

/// Waits until `check` returns a value, or the client has closed.
pub async fn until<S, T>(
    client: &Client,
    object: &Mutex<S>,
    mut check: impl FnMut(&mut S) -> Option<T>,
) -> Result<T> {
    let found = client.shared().until(topic(object), |state| match check(&mut lock(object)) {
        Some(value) => Some(Ok(value)),
        None => state.link.session.check_open().err().map(Err),
    });
    found.await
}

pub fn change<S, T>(client: &Client, object: &Mutex<S>, action: impl FnOnce(&mut S) -> T) -> T {
    let result = action(&mut lock(object));
    client.shared().with(|state| state.wake(topic(object)));
    result
}

impl Crew {
    pub fn new(tasks: &Tasks, name: &str, capability: &str, concurrency: usize) -> Crew {
        Crew {
            tasks: tasks.clone(),
            name: name.to_owned(),
            capability: capability.to_owned(),
            lacks_inbox: false.into(),
            roster: Mutex::new(Roster { concurrency, ..Roster::default() }),
        }
    }

    pub async fn until<T>(&self, check: impl FnMut(&mut Roster) -> Option<T>) -> Result<T> {
        until(&self.tasks.client, &self.roster, check).await
    }

    /// Changes the roster, and starts the waiting deliveries that this allows.
    pub fn change<T>(&self, action: impl FnOnce(&mut Roster) -> T) -> T {
        let (result, admitted) =
            change(&self.tasks.client, &self.roster, |roster| (action(roster), roster.admit()));
        admitted.iter().for_each(|delivery| delivery.admit(self));
        result
    }

    pub fn connection(&self) -> Option<u64> {
        self.tasks.client.session(|session| session.connection())
    }

    /// Waits before a retry. Fails if the client has closed.
    pub async fn pause(&self) -> Result<()> {
        self.tasks.client.sleep(RETRY_DELAY).await;
        self.tasks.client.session(|session| session.check_open())
    }

    pub fn deliveries(&self) -> Vec<Arc<Delivery>> {
        lock(&self.roster).deliveries.values().cloned().collect()
    }

    pub fn deliveries_of(&self, sequence: u64) -> Vec<Arc<Delivery>> {
        let roster = lock(&self.roster);
        roster.deliveries.range((sequence, 0)..=(sequence, u64::MAX)).map(|(_, own)| own.clone()).collect()
    }

    /// Ends the subscription. The jobs in transit still arrive.
    pub fn unsubscribe(&self) {
        let subscription = lock(&self.roster).subscription.take();
        if let Some(subscription) = subscription {
            subscription.unsubscribe();
        }
    }
}

impl Roster {
    pub fn is_empty(&self) -> bool {
        self.deliveries.is_empty()
    }

    pub fn has_ended(&self) -> bool {
        self.is_drained && self.is_empty()
    }

    pub fn should_end(&self) -> bool {
        self.is_stopping || self.failure.is_some()
    }

    /// The share of the slots that are taken.
    pub fn load(&self) -> f64 {
        self.running.len() as f64 / self.concurrency as f64
    }

    /// The slots to offer to the server.
    pub fn slots(&self) -> usize {
        self.concurrency - self.hung.len()
    }

    pub fn new_place(&mut self, sequence: u64) -> Place {
        self.last_number += 1;
        (sequence, self.last_number)
    }

    pub fn add(&mut self, delivery: &Arc<Delivery>) {
        self.deliveries.insert(delivery.place, delivery.clone());
        self.waiting.push_back(delivery.clone());
    }

    pub fn mark_hung(&mut self, delivery: &Delivery) {
        if self.running.contains(&delivery.place) {
            self.hung.insert(delivery.place);
        }
    }

    pub fn is_key_taken(&self, delivery: &Delivery) -> bool {
        delivery.key.as_ref().is_some_and(|key| self.keys.contains_key(key))
    }

    pub fn free_key(&mut self, delivery: &Delivery) {
        if let Some(key) = delivery.key.as_ref().filter(|&key| self.keys.get(key) == Some(&delivery.place)) {
            self.keys.remove(key);
        }
    }

    pub fn free_slot(&mut self, delivery: &Delivery) {
        self.free_key(delivery);
        self.hung.remove(&delivery.place);
        if !self.running.remove(&delivery.place) {
            self.waiting.retain(|other| other.place != delivery.place);
        }
    }

    pub fn remove(&mut self, delivery: &Delivery) {
        self.free_slot(delivery);
        self.deliveries.remove(&delivery.place);
    }

    fn admit(&mut self) -> Vec<Arc<Delivery>> {
        let mut admitted = Vec::new();
        while self.running.len() < self.concurrency {
            let position = self.waiting.iter().position(|own| !self.is_key_taken(own));
            let Some(delivery) = position.and_then(|position| self.waiting.remove(position)) else { break };
            self.running.insert(delivery.place);
            self.keys.extend(delivery.key.clone().map(|key| (key, delivery.place)));
            admitted.push(delivery);
        }
        admitted
    }
}
