//! Subscriptions, agents, consumers, readers and watches.

use crate::convert::{exception, raise, seconds};
use crate::fork::ProcessLocal;
use crate::message::Message;
use crate::operation::Operation;
use pyo3::prelude::*;
use std::sync::Arc;

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Source(ProcessLocal<Arc<ringbolt_bindings::Source>>);

impl Source {
    pub fn new(source: impl Into<ringbolt_bindings::Source>) -> Self {
        Self(ProcessLocal::new(Arc::new(source.into())))
    }
}

#[pymethods]
impl Source {
    /// The fast path of a subscription, without a future.
    fn try_next(&self) -> PyResult<Option<Message>> {
        let message = self.0.get()?.subscriber().and_then(|subscriber| subscriber.try_next());
        Ok(message.map_err(raise)?.map(Message::new))
    }

    fn receive(&self, count: usize) -> PyResult<Operation> {
        Operation::on(&self.0, |source| async move { source.receive(count).await.map(Message::list) })
    }

    fn fetch(&self, count: usize, timeout: f64) -> PyResult<Operation> {
        let timeout = seconds("timeout", timeout)?;
        Operation::on(&self.0, |source| async move { source.fetch(count, timeout).await.map(Message::list) })
    }

    fn pull(&self, timeout: f64) -> PyResult<Operation> {
        let timeout = seconds("timeout", timeout)?;
        Operation::on(&self.0, |source| async move { source.pull(timeout).await.map(Message::list) })
    }

    fn pending(&self) -> PyResult<u64> {
        Ok(self.0.get()?.pending())
    }

    fn subscription_id(&self) -> PyResult<u32> {
        Ok(self.0.get()?.subscriber().map_err(raise)?.id())
    }

    fn unsubscribe(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |source| async move {
            source.subscriber().map(|subscriber| subscriber.unsubscribe())
        })
    }

    fn agent_id(&self) -> PyResult<String> {
        Ok(self.0.get()?.agent().map_err(raise)?.id())
    }

    fn agent_error<'py>(&self, py: Python<'py>) -> PyResult<Option<Bound<'py, PyAny>>> {
        self.0.get()?.agent().map_err(raise)?.last_error().map(|error| exception(py, &error)).transpose()
    }

    fn set_busy(&self, is_busy: bool) -> PyResult<()> {
        self.0.get()?.agent().map(|agent| agent.set_busy(is_busy)).map_err(raise)
    }

    fn report(&self, load: f64, healthy: bool) -> PyResult<Operation> {
        Operation::on(&self.0, |source| async move { source.agent()?.report(load, healthy).await })
    }

    fn leave(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |source| async move { source.agent()?.leave().await })
    }
}
