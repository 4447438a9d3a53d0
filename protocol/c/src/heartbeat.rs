//! Drives a worker's client while the program runs a job and makes no calls. Otherwise the server would give
//! a long job to another worker.

use crate::client::Client;
use ringbolt_client::{Error, Result};
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Short enough for the turns of a login, and of an extension within the shortest wait of a queue.
const INTERVAL: Duration = Duration::from_millis(20);

/// A thread that sleeps unless a job is running. Dropping it joins the thread.
pub struct Heartbeat {
    demand: Arc<Demand>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Demand {
    jobs: AtomicUsize,
    is_ended: AtomicBool,
}

/// Keeps the heartbeat going until it is dropped.
pub struct Running(Arc<Heartbeat>);

impl Heartbeat {
    pub fn start(client: Client) -> Result<Arc<Heartbeat>> {
        let demand = Arc::new(Demand::default());
        let (builder, shared) = (thread::Builder::new().name("ringbolt-worker".into()), demand.clone());
        let thread = with_signals_blocked(|| builder.spawn(move || run(&client, &shared)))
            .map_err(|error| Error::Invalid(format!("cannot start the worker's thread: {error}")))?;
        Ok(Arc::new(Heartbeat { demand, thread: Some(thread) }))
    }

    pub fn begin_job(self: &Arc<Self>) -> Running {
        self.demand.jobs.fetch_add(1, SeqCst);
        self.thread.iter().for_each(|handle| handle.thread().unpark());
        Running(self.clone())
    }
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        self.demand.is_ended.store(true, SeqCst);
        if let Some(handle) = self.thread.take() {
            handle.thread().unpark();
            handle.join().ok();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.demand.jobs.fetch_sub(1, SeqCst);
    }
}

fn run(client: &Client, demand: &Demand) {
    while !demand.is_ended.load(SeqCst) {
        if demand.jobs.load(SeqCst) == 0 {
            thread::park();
        } else {
            client.catch_up();
            thread::park_timeout(INTERVAL);
        }
    }
}

/// A new thread inherits the mask, so it never takes a signal that the program waits for.
fn with_signals_blocked<T>(action: impl FnOnce() -> T) -> T {
    let (mut all, mut previous) = (MaybeUninit::uninit(), MaybeUninit::uninit());
    // SAFETY: `sigfillset` initializes `all` before it is read.
    unsafe {
        libc::sigfillset(all.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_SETMASK, all.as_ptr(), previous.as_mut_ptr());
    }
    let result = action();
    // SAFETY: The call above has initialized `previous`.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, previous.as_ptr(), std::ptr::null_mut()) };
    result
}
