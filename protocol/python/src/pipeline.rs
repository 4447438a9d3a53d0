//! Stream publishes whose acknowledgements are collected later.

use crate::exclusive::Exclusive;
use crate::fork::ProcessLocal;
use crate::message::Outgoing;
use crate::operation::Operation;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use ringbolt_client::streams;

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Pipeline(pub ProcessLocal<Exclusive<streams::Pipeline>>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct PendingAck(pub ProcessLocal<Exclusive<streams::PendingAck>>);

#[pymethods]
impl Pipeline {
    fn publish(
        &self,
        subject: String,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyDict>,
    ) -> PyResult<Operation> {
        let outgoing = Outgoing::new(data, options)?;
        Operation::on(
            &self.0,
            |pipeline| async move { pipeline.lock().await?.send(outgoing.to(&subject)).await },
        )
    }

    fn flush(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |pipeline| async move {
            let mut pipeline = pipeline.lock().await?;
            pipeline.flush().await?;
            Ok(pipeline.stored())
        })
    }
}

#[pymethods]
impl PendingAck {
    fn result(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |pending| async move {
            let ack = pending.lock().await?.ack().await?;
            Ok((ack.stream, ack.sequence, ack.duplicate))
        })
    }
}
