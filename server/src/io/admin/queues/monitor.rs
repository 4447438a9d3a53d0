//! Holds the latest survey for its readers.

use super::survey::{Census, Survey};
use super::task_metrics::TaskMetrics;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

#[derive(Debug, Default)]
pub struct QueueMonitor {
    latest: Mutex<Option<Arc<Survey>>>,
    tasks: Mutex<TaskMetrics>,
    /// A request waits for the next survey.
    pub(super) is_wanted: AtomicBool,
}

impl QueueMonitor {
    /// Completes a survey of all shards.
    pub fn record(&self, mut census: Census, started: Instant) {
        let reports = std::mem::take(&mut census.tasks);
        let survey = Survey::new(census, started, self.latest().as_deref());
        self.tasks().record(reports, &survey);
        *self.slot() = Some(Arc::new(survey));
    }

    /// Discards the figures when they cannot be renewed, so that they do not pass for current ones.
    pub(super) fn forget(&self) {
        *self.slot() = None;
    }

    pub(in crate::io::admin) fn latest(&self) -> Option<Arc<Survey>> {
        self.slot().clone()
    }

    pub(super) fn tasks(&self) -> MutexGuard<'_, TaskMetrics> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot(&self) -> MutexGuard<'_, Option<Arc<Survey>>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
