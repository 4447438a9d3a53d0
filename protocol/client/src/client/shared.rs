//! The state that a client's handles share with its driver, and how they wait for each other.

use super::queue::{HOLD_TIME, Queue};
use super::wait::{Poller, offer_poller};
use crate::error::Result;
use crate::io::{Bell, Link};
use crate::message::Message;
use crate::session::Token;
use ringbolt_shm::Probe;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

/// A polling client writes this many messages at once after each turn, and batches the rest.
const DIRECT_WRITES_MAX: u32 = 4;

pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a future waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// First, so that the earliest timer is the first waiter.
    Time(Instant),
    Token(Token),
    Room,
    Event,
    /// The start or the end of a connection, or the end of the client.
    Status,
    /// A change of the worker or the job at this address.
    Object(usize),
}

pub struct Shared(Mutex<State>);

pub struct State {
    pub link: Link,
    pub queues: BTreeMap<u32, Queue>,
    /// The results of requests and flushes, until their futures take them.
    pub answers: BTreeMap<Token, Result<Option<Message>>>,
    /// Background work that the driver has yet to adopt.
    pub spawned: Vec<Task>,
    pub waiters: BTreeMap<(Topic, u64), Waker>,
    last_waiter: u64,
    /// The buffer of `read`, which is empty between its calls.
    touched: Vec<Token>,
    /// Woken after unlocking, because a waker can run any code.
    woken: Vec<Waker>,
    /// The driver is notified through its waker if it is a task, and otherwise through the bell.
    pub driver: Option<Waker>,
    bell: Bell,
    /// The bell stays rung while the driver polls, so that notifications and turns need no system call.
    is_rung: bool,
    is_notified: bool,
    /// Lets a blocked caller poll in place of the background thread.
    pub poller: Option<Weak<dyn Poller>>,
    /// The background thread has left the polling to a caller, and does not see notifications.
    pub is_standing_by: bool,
    /// A caller has polled since the background thread last looked.
    pub has_caller_polled: bool,
    /// The calls of `write_if_polling` that have written since the last turn.
    direct_writes: u32,
    /// The full queues that hold up reading, and when they stop doing so.
    holding: Vec<u32>,
    hold_until: Option<Instant>,
    last_active: Instant,
    /// The session's connection in the previous turn.
    connection: Option<u64>,
    /// A publisher that has written should let other tasks run.
    pub should_yield: bool,
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    pub fn new(link: Link, bell: Bell) -> Shared {
        Shared(Mutex::new(State {
            link,
            queues: BTreeMap::new(),
            answers: BTreeMap::new(),
            spawned: Vec::new(),
            waiters: BTreeMap::new(),
            last_waiter: 0,
            touched: Vec::new(),
            woken: Vec::new(),
            driver: None,
            bell,
            is_rung: false,
            is_notified: false,
            poller: None,
            is_standing_by: false,
            has_caller_polled: false,
            direct_writes: 0,
            holding: Vec::new(),
            hold_until: None,
            last_active: Instant::now(),
            connection: None,
            should_yield: false,
        }))
    }

    #[inline]
    pub fn with<T>(&self, action: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.0);
        let result = action(&mut state);
        if let Some(last) = state.woken.pop() {
            // This allocates only for a second waker.
            let others = state.woken.split_off(0);
            drop(state);
            others.into_iter().chain([last]).for_each(Waker::wake);
        }
        result
    }

    /// Like `with`, for an action that gives the driver work.
    #[inline]
    pub fn change<T>(&self, action: impl FnOnce(&mut State) -> T) -> T {
        self.with(|state| {
            state.notify();
            action(state)
        })
    }

    /// Runs `check` now and whenever the topic is woken, until it returns a value.
    pub async fn until<T>(&self, topic: Topic, mut check: impl FnMut(&mut State) -> Option<T>) -> T {
        let mut waiter = Waiter { shared: self, key: None };
        std::future::poll_fn(|context| {
            self.with(|state| {
                if let Some(value) = check(state) {
                    if let Some(key) = waiter.key.take() {
                        state.waiters.remove(&key);
                    }
                    return Poll::Ready(value);
                }
                let is_first = state.waiters.first_key_value().is_none_or(|(first, _)| topic < first.0);
                if is_first && matches!(topic, Topic::Time(_)) {
                    state.notify();
                }
                if let Some(poller) = &state.poller
                    && matches!(topic, Topic::Token(_) | Topic::Room | Topic::Object(_))
                    && state.link.shared().is_some()
                {
                    offer_poller(poller);
                }
                state.last_waiter += 1;
                let key = *waiter.key.get_or_insert((topic, state.last_waiter));
                state.waiters.insert(key, context.waker().clone());
                Poll::Pending
            })
        })
        .await
    }
}

/// Unregisters a future that is dropped.
struct Waiter<'a> {
    shared: &'a Shared,
    key: Option<(Topic, u64)>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.shared.with(|state| state.waiters.remove(&key));
        }
    }
}

impl State {
    /// Asks for a turn of the driver.
    #[inline]
    pub fn notify(&mut self) {
        if !std::mem::replace(&mut self.is_notified, true) {
            match &self.driver {
                Some(waker) => self.woken.push(waker.clone()),
                None if self.is_rung => {}
                None => {
                    self.is_rung = true;
                    self.bell.ring();
                }
            }
        }
    }

    /// Over shared memory a write costs less than waiting for a turn, if the client polls.
    #[inline]
    pub fn write_if_polling(&mut self) {
        if self.link.shared().is_some()
            && !self.spin().is_zero()
            && (self.direct_writes < DIRECT_WRITES_MAX || self.is_standing_by)
        {
            self.direct_writes = self.direct_writes.saturating_add(1);
            self.link.write();
        }
    }

    /// A probe of shared memory, if only input can give the next turn work.
    pub fn probe(&mut self) -> Option<Probe> {
        if self.is_notified || self.spin().is_zero() || self.link.wants_write() {
            return None;
        }
        self.link.shared().map(|(stream, _)| stream.probe())
    }

    pub fn wake(&mut self, topic: Topic) {
        let waiters = self.waiters.extract_if((topic, 0)..=(topic, u64::MAX), |_, _| true);
        self.woken.extend(waiters.map(|(_, waker)| waker));
    }

    pub fn pop(&mut self, id: u32) -> Option<Result<Message>> {
        let queue = self.queues.get_mut(&id)?;
        let (was_holding, item) = (queue.is_holding(), queue.pop());
        if was_holding && !queue.is_holding() {
            self.notify();
        }
        item
    }

    /// One turn of the driver. Returns the time until the next, or `None` once the client is closed.
    pub fn turn(&mut self) -> Option<Duration> {
        let has_written = self.link.write() | (std::mem::take(&mut self.direct_writes) > 0);
        self.is_notified = false;
        let (now, connects) = (Instant::now(), self.link.session.statistics().connects);
        let may_read = self.update_hold(now);
        if !may_read {
            self.link.skip_read();
        } else if self.read() || has_written {
            self.last_active = now;
        }
        self.link.tick(now);
        let previous = std::mem::replace(&mut self.connection, self.link.session.connection());
        if self.link.session.statistics().connects != connects || self.connection != previous {
            self.wake(Topic::Status);
        }
        let timer = self.dispatch(now);
        let is_closed = self.link.session.is_closed();
        if !is_closed && now - self.last_active < self.spin() {
            return Some(Duration::ZERO);
        }
        if std::mem::take(&mut self.is_rung) {
            self.bell.clear();
        }
        if is_closed {
            return None;
        }
        let times = timer.into_iter().chain(self.hold_until).map(|time| time - now);
        times.chain(self.link.prepare_wait(may_read, now)).min()
    }

    #[inline]
    fn spin(&self) -> Duration {
        self.link.session.options().spin.unwrap_or_default()
    }

    /// Returns whether all queues can take more.
    fn update_hold(&mut self, now: Instant) -> bool {
        let is_over = self.hold_until.is_some_and(|time| now >= time);
        self.holding.retain(|id| {
            self.queues.get_mut(id).is_some_and(|queue| {
                queue.is_dropping |= is_over && queue.is_holding();
                queue.is_holding()
            })
        });
        self.hold_until = self.holding.first().map(|_| self.hold_until.unwrap_or(now + HOLD_TIME));
        self.holding.is_empty()
    }

    fn read(&mut self) -> bool {
        let mut touched = std::mem::take(&mut self.touched);
        let has_read = self.link.read(&mut |message, request, _| {
            if let Some(token) = request {
                self.answers.insert(token, Ok(Some(message.to_message())));
            } else if let Some(queue) = self.queues.get_mut(&message.subscription) {
                queue.push(&message);
            }
            let token = request.unwrap_or(message.subscription.into());
            if touched.last() != Some(&token) {
                touched.push(token);
            }
        });
        for token in touched.drain(..) {
            self.wake(Topic::Token(token));
            let Ok(id) = u32::try_from(token) else { continue };
            match self.queues.get_mut(&id) {
                Some(queue) if queue.is_holding() => self.holding.push(id),
                Some(queue) if queue.dropped > 0 => {
                    self.link.session.report_dropped(id, std::mem::take(&mut queue.dropped));
                }
                _ => {}
            }
        }
        self.touched = touched;
        has_read
    }

    /// Wakes the futures whose wait is over, and returns the next timer.
    fn dispatch(&mut self, now: Instant) -> Option<Instant> {
        while let Some((token, outcome)) = self.link.session.next_outcome() {
            match (u32::try_from(token).map(|id| self.queues.get_mut(&id)), outcome) {
                (Ok(Some(queue)), Ok(())) => queue.is_active = true,
                (Ok(Some(queue)), Err(error)) => queue.end(error),
                (Ok(None), _) => {}
                (Err(_), outcome) => drop(self.answers.insert(token, outcome.map(|()| None))),
            }
            self.wake(Topic::Token(token));
        }
        if self.link.session.has_events() {
            self.wake(Topic::Event);
        }
        if !self.link.session.outbox().is_full() {
            self.wake(Topic::Room);
        }
        if self.link.session.is_closed() {
            self.woken.extend(std::mem::take(&mut self.waiters).into_values());
        }
        while let Some((&(Topic::Time(time), _), _)) = self.waiters.first_key_value() {
            if time > now {
                return Some(time);
            }
            self.wake(Topic::Time(time));
        }
        None
    }
}
