//! Workers and their jobs.

use super::records::{PyRecord, unix_seconds};
use super::{Task, Text, Time, options};
use crate::convert::{optional_seconds, payload, raise, seconds};
use crate::fork::ProcessLocal;
use crate::operation::Operation;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use ringbolt_client::Error;
use ringbolt_client::tasks::{self, Failure, Signal};
use std::sync::Arc;

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Worker(pub(super) ProcessLocal<Arc<tasks::Worker>>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Job(ProcessLocal<tasks::Job>);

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

    fn stop_within(&self, timeout: f64) -> PyResult<()> {
        let timeout = seconds("timeout", timeout)?;
        self.0.get().map(|worker| worker.stop_within(timeout))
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

    fn capability(&self) -> PyResult<&str> {
        Ok(self.0.get()?.capability())
    }

    fn step(&self) -> PyResult<u64> {
        Ok(self.0.get()?.step())
    }

    fn generation(&self) -> PyResult<u64> {
        Ok(self.0.get()?.generation())
    }

    fn tenant(&self) -> PyResult<Option<&str>> {
        Ok(self.0.get()?.tenant())
    }

    fn parent(&self) -> PyResult<Option<&str>> {
        Ok(self.0.get()?.parent())
    }

    fn state(&self) -> PyResult<Option<&[u8]>> {
        Ok(self.0.get()?.state().map(|state| &state[..]))
    }

    fn woken(&self) -> PyResult<Text> {
        Ok(self.0.get()?.woken().map(|cause| cause.to_string()))
    }

    fn received(&self) -> PyResult<Option<PyRecord<&Signal>>> {
        Ok(self.0.get()?.received().map(PyRecord))
    }

    fn output_cut(&self) -> PyResult<Text> {
        Ok(self.0.get()?.output_cut().map(|reason| reason.to_string()))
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

    fn try_write(&self, data: &Bound<'_, PyAny>) -> PyResult<bool> {
        self.0.get()?.try_write(payload(data)?).map_err(raise)
    }

    fn write(&self, data: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let chunk = payload(data)?.into_owned();
        Operation::on(&self.0, |job| async move { job.write(chunk).await })
    }

    fn flush(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |job| async move { job.flush().await })
    }

    fn checkpoint(&self, state: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let state = payload(state)?.into_owned();
        Operation::on(&self.0, |job| async move { job.checkpoint(state).await })
    }

    fn spawn(
        &self,
        name: Text,
        capability: String,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyAny>,
    ) -> PyResult<Operation> {
        let data = payload(data)?.into_owned();
        let options = options::submission(options)?;
        Operation::on(&self.0, |job| async move {
            let child = match name {
                Some(name) => job.spawn_named(&name, &capability, data, &options).await?,
                None => job.spawn(&capability, data, &options).await?,
            };
            Ok(Task(ProcessLocal::new(child)))
        })
    }

    fn children(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |job| async move { job.children().await.map(PyRecord) })
    }

    /// A suspension that the client refuses fails the task with that error.
    fn suspend(&self, state: &Bound<'_, PyAny>, suspension: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let state = payload(state)?.into_owned();
        let wake = options::wake(suspension)?;
        Operation::on(&self.0, |job| async move {
            let outcome = job.end_step(state, &wake).await;
            if let Err(error @ Error::Invalid(_)) = &outcome {
                job.fail(Failure::reject(error.to_string())).await?;
            }
            outcome
        })
    }

    fn pause(&self, reason: &str, duration: f64, tenant_only: bool) -> PyResult<Operation> {
        let pause = if tenant_only { Failure::pause_tenant } else { Failure::pause };
        let failure = pause(Failure::retry(reason), seconds("duration", duration)?);
        Operation::on(&self.0, |job| async move { job.fail(failure).await })
    }

    fn decline(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |job| async move { job.fail(Failure::decline()).await })
    }

    fn hand_back(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |job| async move { job.hand_back().await })
    }

    fn complete(&self, data: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let result = payload(data)?.into_owned();
        Operation::on(&self.0, |job| async move { job.complete(result).await })
    }

    fn fail(&self, reason: &str, detail: &str, delay: Time, children: Vec<String>) -> PyResult<Operation> {
        let mut failure = Failure::retry(reason).with_detail(detail).caused_by(children);
        if let Some(delay) = optional_seconds("delay", delay)? {
            failure = failure.after(delay);
        }
        Operation::on(&self.0, |job| async move { job.fail(failure).await })
    }

    fn reject(&self, reason: &str, detail: &str, children: Vec<String>) -> PyResult<Operation> {
        let failure = Failure::reject(reason).with_detail(detail).caused_by(children);
        Operation::on(&self.0, |job| async move { job.fail(failure).await })
    }
}
