//! Tasks, workers and jobs. States cross to Python as tuples.

use crate::convert::{optional_seconds, payload, raise};
use crate::fork::ProcessLocal;
use crate::message::PRIORITIES;
use crate::operation::Operation;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use ringbolt_bindings::choose;
use ringbolt_client::Error;
use ringbolt_client::tasks::{self, Config, Failure, Status, Submission, WorkerOptions};
use std::sync::Arc;
use std::time::SystemTime;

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

/// The fields of `ringbolt.TaskStatus`, in order. A `Vec<u8>` becomes `bytes`.
type StatusFields = (String, Text, String, u64, Text, Time, Time, Time, Option<Vec<u8>>, Text, Text);
type Text = Option<String>;
type Time = Option<f64>;

fn fields(status: Status) -> StatusFields {
    (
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
    )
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
        id: Option<String>,
        key: Option<String>,
        priority: &str,
        deadline: Option<f64>,
    ) -> PyResult<Operation> {
        let (data, priority) = (payload(data)?.into_owned(), choose("priority", priority, &PRIORITIES));
        let deadline = optional_seconds("deadline", deadline)?;
        let options = Submission { id, key, priority: priority.map_err(raise)?, deadline };
        Operation::on(&self.0, |tasks| async move {
            Ok(Task(ProcessLocal::new(tasks.submit(&capability, data, &options).await?)))
        })
    }

    fn get(&self, id: String) -> PyResult<Operation> {
        Operation::on(&self.0, |tasks| async move { Ok(Task(ProcessLocal::new(tasks.get(&id).await?))) })
    }

    fn list_tasks(&self, limit: usize) -> PyResult<Operation> {
        Operation::on(&self.0, |tasks| async move {
            Ok(tasks.list(limit).await?.into_iter().map(fields).collect::<Vec<_>>())
        })
    }

    fn worker(
        &self,
        capability: String,
        name: Option<String>,
        concurrency: usize,
        attempts: Option<u32>,
        wait: Option<f64>,
    ) -> PyResult<Operation> {
        let options = WorkerOptions { name, concurrency, attempts, wait: optional_seconds("wait", wait)? };
        Operation::on(&self.0, |tasks| async move {
            Ok(Worker(ProcessLocal::new(Arc::new(tasks.worker(&capability, &options).await?))))
        })
    }
}

#[pymethods]
impl Task {
    fn id(&self) -> PyResult<&str> {
        Ok(self.0.get()?.id())
    }

    fn status(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move { task.status().await.map(fields) })
    }

    fn result(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move { task.result().await.map(Vec::from) })
    }

    fn cancel(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move { task.cancel().await.map(fields) })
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

    fn fail(&self, reason: &str, is_permanent: bool) -> PyResult<Operation> {
        let failure = if is_permanent { Failure::reject(reason) } else { Failure::retry(reason) };
        Operation::on(&self.0, |job| async move { job.fail(failure).await })
    }
}
