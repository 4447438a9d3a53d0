//! Tasks, as their submitters and viewers use them.

mod options;
mod records;
mod worker;

pub use worker::{Job, Worker};

use crate::convert::{optional_seconds, payload, raise, seconds};
use crate::fork::ProcessLocal;
use crate::operation::Operation;
use pyo3::prelude::*;
use records::{PyRecord, Viewed};
use ringbolt_client::tasks::{self, Config, OutputConfig, QueueOptions, WorkerOptions};
use std::sync::Arc;
use std::time::Duration;

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Tasks(pub ProcessLocal<tasks::Tasks>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Task(ProcessLocal<tasks::Task>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct TaskWatch(ProcessLocal<Arc<tasks::Watch>>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct TaskOutput(ProcessLocal<Arc<tasks::Output>>);

type Text = Option<String>;
type Time = Option<f64>;
/// The attempts, wait, backoff and timeout of a queue.
type QueueFields = (Option<u32>, Time, Option<(f64, f64)>, Time);

#[pymethods]
impl Tasks {
    fn setup(&self, replicas: Option<usize>, max_age: Option<f64>) -> PyResult<Operation> {
        let config = Config { replicas, max_age: optional_seconds("max_age", max_age)? };
        Operation::on(&self.0, |tasks| async move { tasks.setup(&config).await.map(drop) })
    }

    fn setup_output(
        &self,
        replicas: Option<usize>,
        max_age: Time,
        max_bytes: Option<u64>,
    ) -> PyResult<Operation> {
        let mut config = OutputConfig::new();
        config.replicas = replicas;
        config.max_age = optional_seconds("max_age", max_age)?;
        config.max_bytes = max_bytes;
        Operation::on(&self.0, |tasks| async move { tasks.setup_output(&config).await.map(drop) })
    }

    fn submit(
        &self,
        capability: String,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyAny>,
    ) -> PyResult<Operation> {
        let data = payload(data)?.into_owned();
        let options = options::submission(options)?;
        Operation::on(&self.0, |tasks| async move {
            Ok(Task(ProcessLocal::new(tasks.submit_with(&capability, data, &options).await?)))
        })
    }

    fn call(
        &self,
        capability: String,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyAny>,
    ) -> PyResult<Operation> {
        let data = payload(data)?.into_owned();
        let options = options::submission(options)?;
        Operation::on(
            &self.0,
            |tasks| async move { tasks.call(&capability, data, &options).await.map(Vec::from) },
        )
    }

    fn task(&self, id: &str, capability: Option<&str>) -> PyResult<Task> {
        Ok(Task(ProcessLocal::new(self.0.get()?.task(id, capability).map_err(raise)?)))
    }

    fn get(&self, id: String, capability: Text) -> PyResult<Operation> {
        Operation::on(&self.0, |tasks| async move {
            let task = tasks.task(&id, capability.as_deref())?;
            task.status().await?;
            Ok(Task(ProcessLocal::new(task)))
        })
    }

    fn list_tasks(&self, limit: usize, filter: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let filter = options::filter(filter)?;
        Operation::on(&self.0, |tasks| async move { tasks.list_with(limit, &filter).await.map(PyRecord) })
    }

    fn retry_all(&self, filter: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let filter = options::filter(filter)?;
        Operation::on(&self.0, |tasks| async move { tasks.retry_all(&filter).await.map(PyRecord) })
    }

    fn cancel_all(&self, filter: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let filter = options::filter(filter)?;
        Operation::on(&self.0, |tasks| async move { tasks.cancel_all(&filter).await.map(PyRecord) })
    }

    fn delete_all(&self, filter: &Bound<'_, PyAny>, deletion: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let filter = options::filter(filter)?;
        let deletion = options::deletion(deletion)?;
        Operation::on(
            &self.0,
            |tasks| async move { tasks.delete_all(&filter, &deletion).await.map(PyRecord) },
        )
    }

    fn delete_tenant(
        &self,
        tenant: String,
        capability: Text,
        deletion: &Bound<'_, PyAny>,
    ) -> PyResult<Operation> {
        let deletion = options::deletion(deletion)?;
        Operation::on(&self.0, |tasks| async move {
            tasks.delete_tenant_with_report(&tenant, capability.as_deref(), &deletion).await.map(PyRecord)
        })
    }

    fn configure(&self, capability: String, limits: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let limits = options::limits(limits)?;
        Operation::on(
            &self.0,
            |tasks| async move { tasks.configure(&capability, &limits).await.map(PyRecord) },
        )
    }

    fn schedule(
        &self,
        capability: String,
        recurrence: &Bound<'_, PyAny>,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyAny>,
    ) -> PyResult<Operation> {
        let recurrence = options::recurrence(recurrence)?;
        let data = payload(data)?.into_owned();
        let options = options::submission(options)?;
        Operation::on(&self.0, |tasks| async move {
            tasks.schedule(&capability, &recurrence, data, &options).await.map(PyRecord)
        })
    }

    fn unschedule(&self, capability: String, name: String) -> PyResult<Operation> {
        Operation::on(&self.0, |tasks| async move { tasks.unschedule(&capability, &name).await })
    }

    fn schedules(&self, capability: Text) -> PyResult<Operation> {
        Operation::on(
            &self.0,
            |tasks| async move { tasks.schedules(capability.as_deref()).await.map(PyRecord) },
        )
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
        Operation::on(&self.0, |task| async move { task.status().await.map(PyRecord) })
    }

    fn waits_for(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move { Ok(task.waits_for().await?.map(PyRecord)) })
    }

    fn result(&self, timeout: Time) -> PyResult<Operation> {
        let time = optional_seconds("timeout", timeout)?.unwrap_or(Duration::MAX);
        Operation::on(&self.0, |task| async move { task.result_within(time).await.map(Vec::from) })
    }

    fn cancel(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move { task.cancel().await.map(PyRecord) })
    }

    fn retry(&self, deadline: Time) -> PyResult<Operation> {
        let deadline = optional_seconds("deadline", deadline)?;
        Operation::on(&self.0, |task| async move {
            match deadline {
                Some(deadline) => task.retry_with_deadline(deadline).await.map(PyRecord),
                None => task.retry().await.map(PyRecord),
            }
        })
    }

    fn signal(&self, name: String, data: &Bound<'_, PyAny>, id: Text) -> PyResult<Operation> {
        let data = payload(data)?.into_owned();
        Operation::on(&self.0, |task| async move {
            match id {
                Some(id) => task.signal_with_id(&name, data, &id).await.map(PyRecord),
                None => task.signal(&name, data).await.map(PyRecord),
            }
        })
    }

    fn question(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move { Ok(task.question().await?.map(PyRecord)) })
    }

    fn answer(&self, question: String, data: &Bound<'_, PyAny>, id: Text) -> PyResult<Operation> {
        let data = payload(data)?.into_owned();
        Operation::on(&self.0, |task| async move {
            match id {
                Some(id) => task.answer_with_id(&question, data, &id).await.map(PyRecord),
                None => task.answer(&question, data).await.map(PyRecord),
            }
        })
    }

    fn inspect(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move { task.inspect().await.map(PyRecord) })
    }

    fn delete(&self, deletion: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let deletion = options::deletion(deletion)?;
        Operation::on(&self.0, |task| async move { task.delete_with_report(&deletion).await.map(PyRecord) })
    }

    fn wait_for_signal(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |task| async move { task.wait_for_signal().await.map(PyRecord) })
    }

    fn output(&self, cursor: Option<&str>) -> PyResult<TaskOutput> {
        let output = self.0.get()?.output(cursor).map_err(raise)?;
        Ok(TaskOutput(ProcessLocal::new(Arc::new(output))))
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
            let Some(update) = watch.next().await? else { return Ok(None) };
            let progress = update.progress.map(Vec::from);
            Ok(Some((update.state.to_string(), update.attempt, progress, update.step, update.is_waiting)))
        })
    }
}

#[pymethods]
impl TaskOutput {
    /// Takes an event that has arrived, without a future.
    fn try_next(&self) -> PyResult<Option<PyRecord<Viewed>>> {
        let output = self.0.get()?;
        Ok(output.try_next().map(|event| PyRecord(Viewed { event, kept: output.kept() })))
    }

    fn next(&self, timeout: Time) -> PyResult<Operation> {
        let timeout = optional_seconds("timeout", timeout)?;
        Operation::on(&self.0, |output| async move {
            let event = match timeout {
                Some(time) => output.next_within(time).await?,
                None => output.next().await?,
            };
            Ok(event.map(|event| PyRecord(Viewed { event, kept: output.kept() })))
        })
    }
}
