//! Tasks, workers and jobs. Options and updates cross to Python as tuples.

use crate::convert::{optional_seconds, payload, raise, seconds};
use crate::fork::ProcessLocal;
use crate::message::{PRIORITIES, headers};
use crate::operation::Operation;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyTuple};
use ringbolt_bindings::choose;
use ringbolt_bindings::tasks::filter;
use ringbolt_client::Error;
use ringbolt_client::tasks::{
    self, AttemptError, Config, Failure, QueueOptions, Status, Submission, TaskOptions, WorkerOptions,
};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Tasks(pub ProcessLocal<tasks::Tasks>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Task(ProcessLocal<tasks::Task>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct TaskWatch(ProcessLocal<Arc<tasks::Watch>>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Worker(ProcessLocal<Arc<tasks::Worker>>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Job(ProcessLocal<tasks::Job>);

fn unix_seconds(time: Option<SystemTime>) -> Option<f64> {
    Some(time?.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs_f64())
}

type Text = Option<String>;
type Time = Option<f64>;
/// The id, key, priority, deadline, timeout and headers of a task.
type TaskFields<'py> = (Text, Text, String, Time, Time, Bound<'py, PyAny>);
/// The attempts, wait, backoff and timeout of a queue.
type QueueFields = (Option<u32>, Time, Option<(f64, f64)>, Time);

fn task_options((id, key, priority, deadline, timeout, pairs): TaskFields<'_>) -> PyResult<TaskOptions> {
    let priority = choose("priority", priority.as_str(), &PRIORITIES).map_err(raise)?;
    let deadline = optional_seconds("deadline", deadline)?;
    let mut options = TaskOptions::from(Submission { id, key, priority, deadline });
    options.timeout = optional_seconds("attempt_timeout", timeout)?;
    Ok(options.headers(headers(pairs)?))
}

/// Becomes a `ringbolt.TaskStatus`.
struct PyStatus(Status);

impl<'py> IntoPyObject<'py> for PyStatus {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let status = self.0;
        let types = py.import("ringbolt.types")?;
        let mut errors = Vec::new();
        for AttemptError { generation, attempt, worker, time, cause, error, detail, .. } in status.errors {
            let fields = (generation, attempt, worker, unix_seconds(time), cause, error, detail);
            errors.push(types.call_method1("FailedAttempt", fields)?);
        }
        let keywords = PyDict::new(py);
        keywords.set_item("generation", status.generation)?;
        keywords.set_item("errors", PyTuple::new(py, errors)?)?;
        let fields = (
            status.id,
            status.capability,
            status.state.to_string(),
            status.attempt,
            status.worker,
            unix_seconds(status.submitted),
            unix_seconds(status.deadline),
            unix_seconds(status.finished),
            status.result.map(Vec::from),
            status.reason,
            status.error,
        );
        types.call_method("TaskStatus", fields, Some(&keywords))
    }
}

#[pymethods]
impl Tasks {
    fn setup(&self, replicas: Option<usize>, max_age: Option<f64>) -> PyResult<Operation> {
        let config = Config { replicas, max_age: optional_seconds("max_age", max_age)? };
        Operation::on(&self.0, |tasks| async move { tasks.setup(&config).await.map(drop) })
    }

    fn submit(
        &self,
        capability: String,
        data: &Bound<'_, PyAny>,
        options: TaskFields<'_>,
    ) -> PyResult<Operation> {
        let data = payload(data)?.into_owned();
        let options = task_options(options)?;
        Operation::on(&self.0, |tasks| async move {
            Ok(Task(ProcessLocal::new(tasks.submit_with(&capability, data, &options).await?)))
        })
    }

    fn call(
        &self,
        capability: String,
        data: &Bound<'_, PyAny>,
        options: TaskFields<'_>,
    ) -> PyResult<Operation> {
        let data = payload(data)?.into_owned();
        let options = task_options(options)?;
        Operation::on(
            &self.0,
            |tasks| async move { tasks.call(&capability, data, &options).await.map(Vec::from) },
        )
    }

    fn get(&self, id: String, capability: Text) -> PyResult<Operation> {
        Operation::on(&self.0, |tasks| async move {
            let task = tasks.task(&id, capability.as_deref())?;
            task.status().await?;
            Ok(Task(ProcessLocal::new(task)))
        })
    }

    fn list_tasks(&self, limit: usize, state: Option<&str>, capability: Option<&str>) -> PyResult<Operation> {
        let filter = filter(state, capability).map_err(raise)?;
        Operation::on(&self.0, |tasks| async move {
            Ok(tasks.list_with(limit, &filter).await?.into_iter().map(PyStatus).collect::<Vec<_>>())
        })
    }

    fn worker(
        &self,
        capability: String,
        name: Text,
        concurrency: usize,
        queue: QueueFields,
    ) -> PyResult<Operation> {
        let (attempts, wait, backoff, timeout) = queue;
        let options = WorkerOptions { name, concurrency, attempts, wait: optional_seconds("wait", wait)? };
        let mut queue = QueueOptions::new();
        queue.timeout = optional_seconds("attempt_timeout", timeout)?;
        if let Some((first, longest)) = backoff {
            queue = queue.backoff(seconds("backoff", first)?, seconds("backoff", longest)?);
        }
        Operation::on(&self.0, |tasks| async move {
            Ok(Worker(ProcessLocal::new(Arc::new(tasks.worker_with(&capability, &options, &queue).await?))))
        })
    }
}

#[pymethods]
impl Task {
    fn id(&self) -> PyResult<&str> {
        Ok(self.0.get()?.id())
    }

    fn existing_state(&self) -> PyResult<Text> {
        Ok(self.0.get()?.existing_state().map(|state| state.to_string()))
    }

    fn status(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move { task.status().await.map(PyStatus) })
    }

    fn result(&self, timeout: Time) -> PyResult<Operation> {
        let time = optional_seconds("timeout", timeout)?.unwrap_or(Duration::MAX);
        Operation::on(&self.0, |task| async move { task.result_within(time).await.map(Vec::from) })
    }

    fn cancel(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move { task.cancel().await.map(PyStatus) })
    }

    fn retry(&self, deadline: Time) -> PyResult<Operation> {
        let deadline = optional_seconds("deadline", deadline)?;
        Operation::on(&self.0, |task| async move {
            match deadline {
                Some(deadline) => task.retry_with_deadline(deadline).await.map(PyStatus),
                None => task.retry().await.map(PyStatus),
            }
        })
    }

    fn watch(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move {
            Ok(TaskWatch(ProcessLocal::new(Arc::new(task.watch().await?))))
        })
    }
}

#[pymethods]
impl TaskWatch {
    fn next(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |watch| async move {
            let update = watch.next().await?;
            Ok(update
                .map(|update| (update.state.to_string(), update.attempt, update.progress.map(Vec::from))))
        })
    }
}

#[pymethods]
impl Worker {
    fn next(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |worker| async move {
            Ok(worker.next().await?.map(|job| Job(ProcessLocal::new(job))))
        })
    }

    fn stop(&self) -> PyResult<()> {
        self.0.get().map(|worker| worker.stop())
    }
}

#[pymethods]
impl Job {
    fn id(&self) -> PyResult<&str> {
        Ok(self.0.get()?.id())
    }

    fn key(&self) -> PyResult<Option<&str>> {
        Ok(self.0.get()?.key())
    }

    fn data<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        Ok(PyBytes::new(py, self.0.get()?.data()))
    }

    fn attempt(&self) -> PyResult<u64> {
        Ok(self.0.get()?.attempt())
    }

    fn deadline(&self) -> PyResult<Option<f64>> {
        Ok(unix_seconds(self.0.get()?.deadline()))
    }

    fn timeout(&self) -> PyResult<Time> {
        Ok(self.0.get()?.timeout().map(|time| time.as_secs_f64()))
    }

    fn headers(&self) -> PyResult<Vec<(&str, &str)>> {
        Ok(self.0.get()?.headers().iter().collect())
    }

    fn is_canceled(&self) -> PyResult<bool> {
        Ok(self.0.get()?.is_canceled())
    }

    fn canceled(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |job| async move {
            job.canceled().await;
            Ok::<_, Error>(())
        })
    }

    fn progress(&self, data: &Bound<'_, PyAny>) -> PyResult<()> {
        self.0.get()?.progress(payload(data)?).map_err(raise)
    }

    fn complete(&self, data: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let result = payload(data)?.into_owned();
        Operation::on(&self.0, |job| async move { job.complete(result).await })
    }

    fn fail(&self, reason: &str, detail: &str, delay: Time) -> PyResult<Operation> {
        let mut failure = Failure::retry(reason).with_detail(detail);
        if let Some(delay) = optional_seconds("delay", delay)? {
            failure = failure.after(delay);
        }
        Operation::on(&self.0, |job| async move { job.fail(failure).await })
    }

    fn reject(&self, reason: &str, detail: &str) -> PyResult<Operation> {
        let failure = Failure::reject(reason).with_detail(detail);
        Operation::on(&self.0, |job| async move { job.fail(failure).await })
    }
}
