//! Runs a driver on a thread of its own.
//!
//! Waking a blocked caller from that thread takes two system calls. With `spin` over shared memory, one
//! blocked caller therefore polls by itself, and the thread stands by in case the caller does not return.

use super::driver::Driver;
use super::handle::Client;
use super::wait::{Poller, Wait};
use crate::error::Result;
use crate::io::{self, local_error};
use crate::options::ConnectOptions;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// How often the thread checks that a caller still polls.
const STANDBY_TIME: Duration = Duration::from_millis(1);

struct Background {
    driver: Arc<Driver>,
    thread: Thread,
    is_caller_polling: AtomicBool,
    /// The blocked callers that rely on the thread.
    parked: AtomicUsize,
}

impl ConnectOptions {
    /// Connects, and runs the client's I/O on a new thread. Use the client with [`Wait`] or any executor.
    pub fn connect_blocking(self, addresses: impl AsRef<str>) -> Result<Client> {
        let (client, driver) = self.open(addresses)?;
        let run = move || Arc::new(driver).run();
        std::thread::Builder::new().name("ringbolt-client".into()).spawn(run).map_err(local_error)?;
        client.connected().wait()?;
        Ok(client)
    }
}

impl Driver {
    /// Drives the client on this thread until it closes. With [`spin`](ConnectOptions::spin) over shared
    /// memory, a thread that blocks in [`Wait`] takes over the polling.
    pub fn run(self: Arc<Self>) {
        let background = Arc::new(Background {
            driver: self.clone(),
            thread: thread::current(),
            is_caller_polling: false.into(),
            parked: 0.into(),
        });
        if !self.spin().is_zero() {
            let poller = Arc::downgrade(&background);
            self.shared.with(|state| state.poller = Some(poller));
        }
        while let Some(time) = self.drive() {
            if self.spin().is_zero() || !time.is_zero() {
                io::sleep([self.as_fd()], time);
            } else if background.begin_standby() {
                background.stand_by();
            } else {
                self.spin_briefly(&AtomicBool::new(false));
            }
        }
    }
}

impl Background {
    /// Returns whether a caller does the polling.
    fn begin_standby(&self) -> bool {
        self.driver.shared.with(|state| {
            let is_polled =
                std::mem::take(&mut state.has_caller_polled) || self.is_caller_polling.load(SeqCst);
            state.is_standing_by = is_polled && self.parked.load(SeqCst) == 0;
            if state.is_standing_by {
                state.link.write();
            }
            state.is_standing_by
        })
    }

    fn stand_by(&self) {
        thread::park_timeout(STANDBY_TIME);
        // A turn would only compete with the caller for the lock.
        while self.is_caller_polling.load(SeqCst) && self.parked.load(SeqCst) == 0 {
            thread::park_timeout(STANDBY_TIME);
        }
        self.driver.shared.with(|state| state.is_standing_by = false);
    }

    /// Returns true if the wait is over, and false if the client has stopped polling.
    fn poll(&self, is_woken: &AtomicBool, deadline: Instant) -> bool {
        loop {
            let time = self.driver.drive();
            if is_woken.load(SeqCst) || Instant::now() >= deadline {
                return true;
            } else if time != Some(Duration::ZERO) {
                return false;
            }
            self.driver.spin_briefly(is_woken);
        }
    }
}

impl Poller for Background {
    fn block(&self, is_woken: &AtomicBool, deadline: Instant) {
        if !self.is_caller_polling.swap(true, SeqCst) {
            let is_over = self.poll(is_woken, deadline);
            // The thread may be asleep, unaware of the timers and wake-ups that these turns have changed.
            self.driver.shared.change(|state| state.has_caller_polled = true);
            self.is_caller_polling.store(false, SeqCst);
            if is_over {
                return;
            }
        }
        self.parked.fetch_add(1, SeqCst);
        self.thread.unpark();
        thread::park_timeout(deadline - Instant::now());
        self.parked.fetch_sub(1, SeqCst);
    }
}
