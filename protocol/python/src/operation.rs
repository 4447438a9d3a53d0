//! A future that Python can block on or poll.

use crate::convert::{raise, seconds};
use crate::fork::ProcessLocal;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use ringbolt_client::{Error, Result, Wait};
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// How often a blocked call lets Python run its signal handlers.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// Converts a result once the GIL is held.
type Output = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;
type Task = Pin<Box<dyn Future<Output = Output> + Send>>;

#[pyclass(frozen, generic, module = "ringbolt._native")]
pub struct Operation(ProcessLocal<Mutex<Option<Task>>>);

impl Operation {
    /// Makes an operation on a clone of a handle. Nothing happens until it is polled.
    pub fn on<H: Clone, T, F>(handle: &ProcessLocal<H>, start: impl FnOnce(H) -> F) -> PyResult<Self>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        Self::raising(raise, handle, start)
    }

    /// Like `on`, for another type of error.
    pub fn raising<H: Clone, T, E: Send + 'static, F>(
        raise: fn(E) -> PyErr,
        handle: &ProcessLocal<H>,
        start: impl FnOnce(H) -> F,
    ) -> PyResult<Self>
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let future = start(handle.get()?.clone());
        let task: Task = Box::pin(async move {
            let result = future.await;
            Box::new(move |py: Python<'_>| result.map_err(raise)?.into_py_any(py)) as Output
        });
        Ok(Self(ProcessLocal::new(Mutex::new(Some(task)))))
    }

    pub fn poll(&self, py: Python<'_>, waker: &Waker) -> PyResult<Option<Py<PyAny>>> {
        let mut task = self.take()?;
        if let Poll::Ready(output) = task.as_mut().poll(&mut Context::from_waker(waker)) {
            return output(py).map(Some);
        }
        *lock(self.0.get()?) = Some(task);
        Ok(None)
    }

    fn take(&self) -> PyResult<Task> {
        let task = lock(self.0.get()?).take();
        task.ok_or_else(|| raise(Error::Closed))
    }
}

#[pymethods]
impl Operation {
    /// Blocks without the GIL. A timeout or an exception from a signal handler cancels the operation.
    fn wait(&self, py: Python<'_>, timeout: Option<f64>) -> PyResult<Py<PyAny>> {
        let timeout = seconds("timeout", timeout.unwrap_or(f64::INFINITY))?;
        let (mut task, start) = (self.take()?, Instant::now());
        loop {
            let slice = timeout.saturating_sub(start.elapsed()).min(SIGNAL_INTERVAL);
            if let Some(output) = py.detach(|| task.as_mut().wait_timeout(slice)) {
                return output(py);
            }
            py.check_signals()?;
            if start.elapsed() >= timeout {
                return Err(raise(Error::TimedOut));
            }
        }
    }

    fn cancel(&self) {
        drop(self.0.get().map(|task| lock(task).take()));
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
