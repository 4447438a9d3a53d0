//! Does a client's I/O and background work, on whichever thread calls it.

use super::future_set::FutureSet;
use super::handle::Client;
use super::shared::{Shared, State, lock};
use crate::error::{Error, Result};
use crate::io::{self, Bell, Link, local_error};
use crate::options::{ConnectOptions, after};
use rustix::event::epoll::{self, EventData, EventFlags};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

const SPINS_PER_TURN: u32 = 256;

/// The I/O of a [`Client`], for an event loop of your own. Call [`drive`](Self::drive) when the descriptor is
/// readable or the returned time has passed. The descriptor stays the same across reconnects. Dropping the
/// driver closes the client at once.
pub struct Driver {
    pub(super) shared: Arc<Shared>,
    epoll: Arc<OwnedFd>,
    wire_number: Arc<AtomicI32>,
    spin: Duration,
    tasks: Mutex<FutureSet<dyn Future<Output = ()> + Send>>,
    task_waker: Waker,
    /// Kept for the next `block_on`.
    sleepers: Mutex<Vec<Arc<Sleeper>>>,
}

impl ConnectOptions {
    /// Creates a client that makes progress only through its driver. See [`Client::connected`].
    pub fn open(self, addresses: impl AsRef<str>) -> Result<(Client, Driver)> {
        if self.loan_slots.0 > 0 {
            return Err(Error::Invalid("loan_slots needs a Connection; a Client copies payloads".into()));
        }
        let (request_timeout, spin) = (self.request_timeout, self.spin.unwrap_or_default());
        let (link, bell) = (Link::new(addresses.as_ref(), self)?, Bell::new().map_err(local_error)?);
        let (epoll, wire_number) = (link.epoll.clone(), link.wire_number.clone());
        epoll::add(&epoll, &bell, EventData::new_u64(0), EventFlags::IN).map_err(local_error)?;
        let shared = Arc::new(Shared::new(link, bell));
        shared.with(State::notify);
        let client = Client::new(shared.clone(), request_timeout);
        let task_waker = Arc::new(TaskWaker(Arc::downgrade(&shared))).into();
        let driver = Driver {
            shared,
            epoll,
            wire_number,
            spin,
            tasks: Mutex::default(),
            task_waker,
            sleepers: Mutex::default(),
        };
        Ok((client, driver))
    }
}

impl Driver {
    /// Does a bounded amount of work without blocking, and wakes the futures that can continue. Returns the
    /// time until the next call, which may be zero, or `None` once the client is closed.
    pub fn drive(&self) -> Option<Duration> {
        let (time, spawned) = self.shared.with(|state| (state.turn(), std::mem::take(&mut state.spawned)));
        let mut tasks = lock(&self.tasks);
        spawned.into_iter().for_each(|task| tasks.push(task));
        tasks.poll(&self.task_waker);
        time
    }

    /// Drives the client until the future finishes, or returns `None` after the timeout. Several threads may
    /// call this at once. A future that is ready at once, such as most publishes, causes no I/O.
    pub fn block_on<F: Future>(&self, future: F, timeout: Option<Duration>) -> Option<F::Output> {
        let sleeper = lock(&self.sleepers).pop().unwrap_or_else(|| {
            Arc::new(Sleeper { bell: Bell::new().ok(), is_woken: false.into(), is_asleep: false.into() })
        });
        let (mut future, waker) = (pin!(future), Waker::from(sleeper.clone()));
        let mut context = Context::from_waker(&waker);
        let output = match future.as_mut().poll(&mut context) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => {
                let output =
                    self.drive_until(future, &mut context, &sleeper, timeout.unwrap_or(Duration::MAX));
                // Whoever else drives does not know the timers that these turns have set.
                self.shared.with(State::notify);
                output
            }
        };
        lock(&self.sleepers).push(sleeper);
        output
    }

    /// For a program without an event loop: if nothing has driven the client for 100 ms, waits for an attempt
    /// to reconnect, at most for as long as that gap. Single turns so far apart would never finish a login.
    pub fn finish_reconnect(&self) {
        const CHECK_INTERVAL: Duration = Duration::from_millis(5);
        let Some(time) = self.shared.with(|state| state.link.reconnect_wait()) else { return };
        let (start, is_connecting) =
            (Instant::now(), |state: &mut State| state.link.session.is_connecting(Instant::now()));
        while start.elapsed() < time && self.shared.with(is_connecting) {
            self.block_on(std::future::pending::<()>(), Some(CHECK_INTERVAL));
        }
    }

    pub fn is_closed(&self) -> bool {
        self.shared.with(|state| state.link.session.is_closed())
    }

    /// The [`spin`](ConnectOptions::spin) option.
    pub fn spin(&self) -> Duration {
        self.spin
    }

    /// The descriptor of the current connection. This takes no lock, so that a forked child can find its
    /// copy, which would keep the connection open after the parent has died.
    pub fn socket_number(&self) -> Option<RawFd> {
        Some(self.wire_number.load(SeqCst)).filter(|&number| number >= 0)
    }

    /// Polls shared memory for a few microseconds without the lock, until there is input or the flag is set.
    pub(super) fn spin_briefly(&self, is_woken: &AtomicBool) {
        if let Some(probe) = self.shared.with(State::probe) {
            let spins = (0..SPINS_PER_TURN).take_while(|_| !probe.has_input() && !is_woken.load(SeqCst));
            spins.for_each(|_| std::hint::spin_loop());
        }
    }

    fn drive_until<F: Future>(
        &self,
        mut future: Pin<&mut F>,
        context: &mut Context<'_>,
        sleeper: &Sleeper,
        timeout: Duration,
    ) -> Option<F::Output> {
        let deadline = after(Instant::now(), timeout);
        loop {
            let time = self.drive().unwrap_or(Duration::MAX);
            if sleeper.is_woken.swap(false, SeqCst)
                && let Poll::Ready(output) = future.as_mut().poll(context)
            {
                return Some(output);
            }
            let left = deadline.checked_duration_since(Instant::now())?;
            if time.is_zero() {
                self.spin_briefly(&sleeper.is_woken);
            } else {
                sleeper.sleep(self.as_fd(), time.min(left));
            }
        }
    }
}

impl AsFd for Driver {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }
}

impl AsRawFd for Driver {
    fn as_raw_fd(&self) -> RawFd {
        self.epoll.as_raw_fd()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.with(|state| state.link.abort());
        self.drive();
    }
}

struct TaskWaker(Weak<Shared>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if let Some(shared) = self.0.upgrade() {
            shared.with(State::notify);
        }
    }
}

/// Wakes a thread in `block_on` when another thread has read its input.
struct Sleeper {
    /// Without a free descriptor, the thread polls instead.
    bell: Option<Bell>,
    is_woken: AtomicBool,
    is_asleep: AtomicBool,
}

impl Sleeper {
    fn sleep(&self, driver: BorrowedFd<'_>, time: Duration) {
        self.is_asleep.store(true, SeqCst);
        match &self.bell {
            _ if time.is_zero() || self.is_woken.load(SeqCst) => {}
            Some(bell) => {
                io::sleep([driver, bell.as_fd()], time);
                bell.clear();
            }
            None => io::sleep([driver], time.min(Duration::from_millis(1))),
        }
        self.is_asleep.store(false, SeqCst);
    }
}

impl Wake for Sleeper {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, SeqCst);
        self.bell.iter().filter(|_| self.is_asleep.load(SeqCst)).for_each(Bell::ring);
    }
}
