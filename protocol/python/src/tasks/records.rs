//! Converts what the client returns about tasks to the dataclasses of `ringbolt.types`.

use crate::convert::{exception, raise};
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict, PyList, PyTuple};
use ringbolt_client::Error;
use ringbolt_client::tasks::{
    Attempt, AttemptError, Blocked, Changes, Deleted, Inspection, OutputEvent, Pause, Question, Schedule,
    Settings, Signal, Status, TakenSignal, TenantLimits, Waiting, WaitsFor,
};
use std::time::SystemTime;

type Types<'py> = Bound<'py, PyModule>;

pub trait Record {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>>;
}

/// Becomes the record's dataclass once the GIL is held.
pub struct PyRecord<T>(pub T);

impl<'py, T: Record> IntoPyObject<'py> for PyRecord<T> {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        self.0.build(&py.import("ringbolt.types")?)
    }
}

/// An event of a task's output, and the number of chunks that its run keeps.
pub struct Viewed {
    pub event: OutputEvent,
    pub kept: u64,
}

pub fn unix_seconds(time: Option<SystemTime>) -> Option<f64> {
    Some(time?.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs_f64())
}

impl<T: Record> Record for Vec<T> {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        Ok(PyList::new(types.py(), self.into_iter().map(PyRecord))?.into_any())
    }
}

impl Record for Status {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        let py = types.py();
        let keywords = PyDict::new(py);
        keywords.set_item("generation", self.generation)?;
        keywords.set_item("errors", PyTuple::new(py, self.errors.into_iter().map(PyRecord))?)?;
        keywords.set_item("attempts", PyTuple::new(py, self.attempts.into_iter().map(PyRecord))?)?;
        keywords.set_item("step", self.step)?;
        keywords.set_item("tenant", self.tenant)?;
        keywords.set_item("parent", self.parent)?;
        keywords.set_item("children", self.children)?;
        keywords.set_item("waiting", self.waiting.map(PyRecord))?;
        keywords.set_item("signals", PyTuple::new(py, self.signals)?)?;
        keywords.set_item("blocked", self.blocked.map(PyRecord))?;
        keywords.set_item("deleted", self.deleted)?;
        keywords.set_item("waits_for", self.waits_for.map(PyRecord))?;
        let fields = (
            self.id,
            self.capability,
            self.state.to_string(),
            self.attempt,
            self.worker,
            unix_seconds(self.submitted),
            unix_seconds(self.deadline),
            unix_seconds(self.finished),
            self.result.map(Vec::from),
            self.reason,
            self.error,
        );
        types.call_method("TaskStatus", fields, Some(&keywords))
    }
}

impl Record for AttemptError {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        let AttemptError { generation, attempt, worker, time, cause, error, detail, step, .. } = self;
        let fields = (generation, attempt, worker, unix_seconds(time), cause, error, detail, step);
        types.call_method1("FailedAttempt", fields)
    }
}

impl Record for Attempt {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        types.call_method1("Attempt", (self.step, self.attempt, self.worker, unix_seconds(self.time)))
    }
}

impl Record for Waiting {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        let (until, since) = (unix_seconds(self.until), unix_seconds(self.since));
        types.call_method1("Waiting", (self.signal, self.children, until, self.note, self.question, since))
    }
}

impl Record for WaitsFor {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        let fields = (self.cause, self.text, self.scope, unix_seconds(self.until), self.similar);
        types.call_method1("WaitsFor", fields)
    }
}

impl Record for Question {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        types.call_method1("Question", (self.token, self.signal, self.note, self.step))
    }
}

impl Record for Blocked {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        types.call_method1("Blocked", (self.key, self.holder, self.deadlock))
    }
}

impl Record for Inspection {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        let fields = (
            PyRecord(self.status),
            self.input.map(Vec::from),
            self.input_compression,
            self.headers,
            self.key,
            self.checkpoint.map(Vec::from),
            PyTuple::new(types.py(), self.taken.into_iter().map(PyRecord))?,
        );
        types.call_method1("Inspection", fields)
    }
}

impl Record for TakenSignal {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        let TakenSignal { name, number, step, data, question, time, user, .. } = self;
        let fields = (name, number, step, data.map(Vec::from), question, unix_seconds(time), user);
        types.call_method1("TakenSignal", fields)
    }
}

impl Record for &Signal {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        types.call_method1("Signal", (&self.name, self.number, &self.data[..]))
    }
}

impl Record for Viewed {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self.event {
            OutputEvent::Start { generation, step, attempt, .. } => {
                types.call_method1("OutputStart", (generation, step, attempt, self.kept))
            }
            OutputEvent::Chunk(chunk) => {
                types.call_method1("OutputChunk", (&chunk.data[..], &chunk.cursor, chunk.text()))
            }
            OutputEvent::Cut(reason) => types.call_method1("OutputCut", (reason.to_string(),)),
            other => Err(raise(Error::Protocol(format!("unknown output event {other:?}")))),
        }
    }
}

impl Record for Changes {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        let refused = PyDict::new(types.py());
        for (id, error) in self.refused {
            refused.set_item(id, exception(types.py(), &error)?)?;
        }
        let skipped = self.skipped.into_py_dict(types.py())?;
        types.call_method1("TaskChanges", (self.changed, self.unchanged, refused, skipped, self.unreachable))
    }
}

impl Record for Deleted {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        types.call_method1("Deleted", (self.count, self.unreachable))
    }
}

impl Record for Settings {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        let tenants = self.tenants.into_iter().map(|(name, limits)| (name, PyRecord(limits)));
        let fields = (
            self.attempts,
            self.backoff,
            self.ack_wait.as_secs_f64(),
            self.timeout.map(|time| time.as_secs_f64()),
            self.rate.map(|rate| rate.to_string()),
            self.concurrency,
            unix_seconds(self.paused_until),
            PyRecord(self.tenant),
            tenants.into_py_dict(types.py())?,
            self.keep,
            PyTuple::new(types.py(), self.pauses.into_iter().map(PyRecord))?,
        );
        types.call_method1("QueueSettings", fields)
    }
}

impl Record for Pause {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        types
            .call_method1("Pause", (unix_seconds(self.until), self.scope, self.tenant, self.task, self.error))
    }
}

impl Record for TenantLimits {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        let rate = self.rate.map(|rate| rate.to_string());
        types.call_method1("TenantLimits", (rate, self.concurrency, self.tasks))
    }
}

impl Record for Schedule {
    fn build<'py>(self, types: &Types<'py>) -> PyResult<Bound<'py, PyAny>> {
        let fields = (
            self.name,
            self.capability,
            self.cron,
            self.time_zone,
            unix_seconds(self.next),
            self.tenant,
            self.author,
            self.stopped,
            self.overlap.to_string(),
        );
        types.call_method1("Schedule", fields)
    }
}
