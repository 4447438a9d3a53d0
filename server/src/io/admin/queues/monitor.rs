//! Holds the latest survey for its readers.

use super::stream_metrics::StreamMetrics;
use super::survey::{Census, Survey, Surveys};
use super::task_metrics::TaskMetrics;
use super::task_watch::TaskWatch;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// An older survey of other nodes gives no hints.
const OTHERS_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub struct QueueMonitor {
    latest: Mutex<Option<Arc<Survey>>>,
    /// The groups that other nodes lead, as of the last request for them.
    of_others: Mutex<Option<Arc<Survey>>>,
    tasks: Mutex<TaskMetrics>,
    streams: Mutex<StreamMetrics>,
    watch: Mutex<TaskWatch>,
    /// A request waits for the next survey.
    pub(super) is_wanted: AtomicBool,
    /// A request has asked for hints since the last survey of other nodes began.
    pub(super) are_others_wanted: AtomicBool,
    /// When such a request came last.
    pub(super) hints_asked_at: Mutex<Option<Instant>>,
    /// The attempts at such a survey that have ended.
    pub(super) rounds_of_others: AtomicU64,
}

impl QueueMonitor {
    /// Completes a survey of all shards.
    pub fn record(&self, mut census: Census, started: Instant) {
        self.streams().record(&census, started);
        let reports = std::mem::take(&mut census.tasks);
        census.stopped_schedules = reports.iter().map(|report| report.counts.stopped_schedules).sum();
        let mqtt_queues = std::mem::take(&mut census.mqtt_queues);
        let mut survey = Survey::new(census, started, self.latest().as_deref());
        survey.mqtt_queues = mqtt_queues;
        survey.failed_tasks = self.watch().failed_in_minute(started);
        self.tasks().record(reports, &survey);
        *self.slot() = Some(Arc::new(survey));
    }

    /// Completes a survey of the groups that other nodes lead.
    pub(super) fn record_of_others(&self, census: Census, now: Instant) -> Arc<Survey> {
        let mut slot = self.of_others.lock().unwrap_or_else(PoisonError::into_inner);
        let mut survey = Survey::new(census, now, slot.as_deref());
        // This may be the only look, and even that must show a queue that nobody serves.
        for queue in survey.queues.iter_mut().filter(|queue| queue.figures.members == 0) {
            if !queue.figures.is_paused && !queue.figures.is_limited && queue.figures.waiting > 0 {
                queue.stalled = queue.stalled.max(Duration::from_nanos(queue.figures.oldest_nanos));
            }
        }
        Arc::clone(slot.insert(Arc::new(survey)))
    }

    pub(in crate::io::admin) fn watch(&self) -> MutexGuard<'_, TaskWatch> {
        self.watch.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Discards the figures when they cannot be renewed, so that they do not pass for current ones.
    pub(super) fn forget(&self) {
        *self.slot() = None;
    }

    pub(in crate::io::admin) fn latest(&self) -> Option<Arc<Survey>> {
        self.slot().clone()
    }

    pub(in crate::io::admin) fn surveys(&self) -> Surveys {
        let others = self.of_others.lock().unwrap_or_else(PoisonError::into_inner).clone();
        Surveys {
            own: self.latest(),
            others: others.filter(|survey| survey.started.elapsed() < OTHERS_AGE_MAX),
        }
    }

    pub(super) fn tasks(&self) -> MutexGuard<'_, TaskMetrics> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn streams(&self) -> MutexGuard<'_, StreamMetrics> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot(&self) -> MutexGuard<'_, Option<Arc<Survey>>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
