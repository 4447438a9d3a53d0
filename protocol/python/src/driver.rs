//! Runs a client's I/O, on a thread of its own or from asyncio's event loop.

use crate::fork::ProcessLocal;
use crate::operation::{Operation, lock};
use pyo3::prelude::*;
use rustix::event::{EventfdFlags, eventfd};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Driver {
    inner: ProcessLocal<Arc<ringbolt_client::Driver>>,
    wakeups: Arc<Wakeups>,
    has_thread: AtomicBool,
    /// The client has `spin` and shared memory, so `drive` needs no system call.
    #[pyo3(get)]
    is_polling: bool,
}

/// The operations that asyncio should poll again.
struct Wakeups {
    state: Mutex<State>,
    /// Reports the wake-ups that happen outside `drive`.
    bell: OwnedFd,
}

#[derive(Default)]
struct State {
    tokens: Vec<usize>,
    is_driving: bool,
    has_rung: bool,
}

struct TokenWaker(Arc<Wakeups>, usize);

impl Wake for TokenWaker {
    fn wake(self: Arc<Self>) {
        let mut state = lock(&self.0.state);
        state.tokens.push(self.1);
        if !state.is_driving && !state.has_rung {
            state.has_rung = rustix::io::write(&self.0.bell, &1u64.to_ne_bytes()).is_ok();
        }
    }
}

impl Driver {
    pub fn new(inner: ringbolt_client::Driver, is_polling: bool) -> std::io::Result<Self> {
        let bell = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        let wakeups = Arc::new(Wakeups { state: Mutex::default(), bell });
        Ok(Self { inner: ProcessLocal::new(Arc::new(inner)), wakeups, has_thread: false.into(), is_polling })
    }
}

#[pymethods]
impl Driver {
    /// Drives the client until it closes, on a thread that never takes the GIL. Later calls do nothing.
    fn spawn(&self) -> PyResult<()> {
        let driver = self.inner.get()?.clone();
        if driver.is_closed() || self.has_thread.swap(true, Relaxed) {
            return Ok(());
        }
        std::thread::Builder::new().name("ringbolt-client".into()).spawn(move || driver.run())?;
        Ok(())
    }

    /// Takes no lock, so a forked child can call it before `after_fork`.
    fn socket_number(&self) -> PyResult<Option<RawFd>> {
        Ok(self.inner.get()?.socket_number())
    }

    /// `drive` is due when one of these is readable.
    fn descriptors(&self) -> PyResult<[RawFd; 2]> {
        Ok([self.inner.get()?.as_raw_fd(), self.wakeups.bell.as_raw_fd()])
    }

    /// Returns the seconds until the next call, or `None` once the client is closed, and the woken tokens.
    fn drive(&self) -> PyResult<(Option<f64>, Vec<usize>)> {
        let driver = self.inner.get()?;
        lock(&self.wakeups.state).is_driving = true;
        let time = driver.drive();
        let mut state = lock(&self.wakeups.state);
        if state.has_rung {
            rustix::io::read(&self.wakeups.bell, &mut [0; 8]).map_err(std::io::Error::from)?;
        }
        Ok((time.map(|time| time.as_secs_f64()), std::mem::take(&mut *state).tokens))
    }

    /// Returns the result in a tuple, or `None` if a later `drive` will return the token.
    fn poll(&self, py: Python<'_>, operation: &Operation, token: usize) -> PyResult<Option<(Py<PyAny>,)>> {
        let waker = Waker::from(Arc::new(TokenWaker(self.wakeups.clone(), token)));
        Ok(operation.poll(py, &waker)?.map(|value| (value,)))
    }
}
