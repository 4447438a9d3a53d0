//! Keeps a forked child away from its parent's connections.

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

static FORKS: AtomicU32 = AtomicU32::new(0);

#[pyfunction]
pub fn after_fork() {
    FORKS.fetch_add(1, Relaxed);
}

/// A value that a child process can neither use nor drop. Either could write to the parent's socket, or wait
/// for a lock whose thread does not exist in the child.
pub struct ProcessLocal<T> {
    value: Option<T>,
    forks: u32,
}

impl<T> ProcessLocal<T> {
    pub fn new(value: T) -> Self {
        Self { value: Some(value), forks: FORKS.load(Relaxed) }
    }

    pub fn get(&self) -> PyResult<&T> {
        let reason = "this client belongs to the parent process; connect again after a fork";
        self.value.as_ref().filter(|_| !self.is_inherited()).ok_or_else(|| PyRuntimeError::new_err(reason))
    }

    fn is_inherited(&self) -> bool {
        self.forks != FORKS.load(Relaxed)
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.is_inherited() {
            std::mem::forget(self.value.take());
        }
    }
}
