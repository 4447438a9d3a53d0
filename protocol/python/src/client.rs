//! The client: messaging, the registry, and the way to tasks, streams and transfers.

use crate::convert::{PyEvent, payload, raise, seconds};
use crate::driver::Driver;
use crate::fork::ProcessLocal;
use crate::message::{Message, Outgoing};
use crate::operation::Operation;
use crate::source::Source;
use crate::streams::Streams;
use crate::tasks::Tasks;
use crate::transfer::Transfers;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};
use ringbolt_bindings::{Options, choose, json, subscription};
use ringbolt_client::{Ack, Error, Publish};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

#[pyclass(frozen, weakref, module = "ringbolt._native")]
pub struct Client(ProcessLocal<ringbolt_client::Client>);

#[pyfunction]
pub fn open(py: Python<'_>, servers: &str, options: Vec<(String, String)>) -> PyResult<(Client, Driver)> {
    let open = || {
        let mut all = Options::default();
        options.iter().try_for_each(|(name, value)| all.set(name, value))?;
        all.build()?.open(servers)
    };
    let (client, driver) = py.detach(open).map_err(raise)?;
    let is_polling = !driver.spin().is_zero() && servers.contains("shm://");
    Ok((Client(ProcessLocal::new(client)), Driver::new(driver, is_polling)?))
}

impl Client {
    /// Returns `None`, and queues nothing, if the publisher should wait or let other tasks run.
    fn offer(&self, publish: Publish<'_>) -> PyResult<Option<u64>> {
        match pin!(self.0.get()?.send(publish)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => result.map(Some).map_err(raise),
            Poll::Pending => Ok(None),
        }
    }

    fn timeout(&self, timeout: Option<f64>) -> PyResult<Duration> {
        timeout.map_or(Ok(self.0.get()?.request_timeout()), |timeout| seconds("timeout", timeout))
    }
}

#[pymethods]
impl Client {
    /// The fast path of `publish`, without a future or a copy.
    fn try_publish(
        &self,
        subject: &str,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyDict>,
    ) -> PyResult<Option<u64>> {
        let data = payload(data)?;
        let publish = Publish::new(subject, &data);
        if options.is_empty() {
            self.offer(publish)
        } else {
            self.offer(Outgoing::without_data(options)?.apply(publish))
        }
    }

    /// Publishes from the index `start`, and returns the index of the first payload that has to wait.
    fn try_publish_batch(
        &self,
        subject: &str,
        payloads: &Bound<'_, PyList>,
        start: usize,
        options: &Bound<'_, PyDict>,
    ) -> PyResult<usize> {
        let options = Outgoing::without_data(options)?;
        for (index, data) in payloads.iter().enumerate().skip(start) {
            if self.offer(options.apply(Publish::new(subject, &payload(&data)?)))?.is_none() {
                return Ok(index);
            }
        }
        Ok(payloads.len())
    }

    fn publish(
        &self,
        subject: String,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyDict>,
    ) -> PyResult<Operation> {
        let outgoing = Outgoing::new(data, options)?;
        Operation::on(&self.0, |client| async move { client.send(outgoing.to(&subject)).await })
    }

    fn request(
        &self,
        subject: String,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyDict>,
        timeout: Option<f64>,
    ) -> PyResult<Operation> {
        let (outgoing, timeout) = (Outgoing::new(data, options)?, self.timeout(timeout)?);
        Operation::on(&self.0, |client| async move {
            client.send_request(outgoing.to(&subject), timeout).await.map(Message::new)
        })
    }

    fn gather(
        &self,
        subject: String,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyDict>,
        count: u32,
        timeout: Option<f64>,
    ) -> PyResult<Operation> {
        let (outgoing, timeout) = (Outgoing::new(data, options)?, self.timeout(timeout)?);
        Operation::on(&self.0, |client| async move {
            client.gather(outgoing.to(&subject), count, timeout).await.map(Message::list)
        })
    }

    fn respond(
        &self,
        request: &Message,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyDict>,
    ) -> PyResult<Operation> {
        let (request, outgoing) = (request.0.message.clone(), Outgoing::new(data, options)?);
        Operation::on(&self.0, |client| async move {
            client.send(outgoing.apply(request.view().response(&outgoing.data)?)).await
        })
    }

    fn ack(&self, message: &Message, kind: &str) -> PyResult<Operation> {
        let kinds = [("ack", Ack::Ack), ("progress", Ack::Progress)];
        let (message, ack) = (message.0.message.clone(), choose("kind", kind, &kinds).map_err(raise)?);
        Operation::on(&self.0, |client| async move { client.ack(&message, ack).await })
    }

    fn nak(&self, message: &Message, delay: Option<f64>, reason: String) -> PyResult<Operation> {
        let (message, delay) =
            (message.0.message.clone(), delay.map(|delay| seconds("delay", delay)).transpose()?);
        Operation::on(&self.0, |client| async move { client.nak(&message, delay, &reason).await })
    }

    fn term(&self, message: &Message, reason: String) -> PyResult<Operation> {
        let message = message.0.message.clone();
        Operation::on(&self.0, |client| async move { client.term(&message, &reason).await })
    }

    fn ack_sync(&self, message: &Message) -> PyResult<Operation> {
        let message = message.0.message.clone();
        Operation::on(&self.0, |client| async move { client.double_ack(&message).await })
    }

    fn subscribe(
        &self,
        pattern: &str,
        queue: Option<&str>,
        slow_consumer: Option<&str>,
    ) -> PyResult<Operation> {
        let subscribe = subscription(pattern, queue, slow_consumer).map_err(raise)?;
        Operation::on(&self.0, |client| async move { client.subscribe(subscribe).await.map(Source::new) })
    }

    fn connected(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |client| async move { client.connected().await })
    }

    fn flush(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |client| async move { client.flush().await })
    }

    fn drain(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |client| async move { client.drain().await })
    }

    fn close(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |client| async move { client.close().await })
    }

    fn abort(&self) -> PyResult<()> {
        self.0.get()?.abort().map_err(raise)
    }

    fn next_event(&self) -> PyResult<Operation> {
        Operation::on(
            &self.0,
            |client| async move { client.next_event().await.map(PyEvent).ok_or(Error::Closed) },
        )
    }

    fn is_connected(&self) -> PyResult<bool> {
        Ok(self.0.get()?.is_connected())
    }

    fn new_inbox(&self) -> PyResult<String> {
        Ok(self.0.get()?.new_inbox())
    }

    fn server_info(&self) -> PyResult<String> {
        json::server_info(self.0.get()?).map_err(raise)
    }

    fn statistics(&self) -> PyResult<String> {
        json::statistics(self.0.get()?).map_err(raise)
    }

    fn streams(&self) -> PyResult<Streams> {
        Ok(Streams(ProcessLocal::new(self.0.get()?.streams())))
    }

    fn tasks(&self) -> PyResult<Tasks> {
        Ok(Tasks(ProcessLocal::new(self.0.get()?.tasks())))
    }

    fn transfers(&self) -> PyResult<Transfers> {
        Ok(Transfers(ProcessLocal::new(self.0.get()?.clone())))
    }

    fn register(&self, registration: String) -> PyResult<Operation> {
        Operation::on(&self.0, |client| async move {
            client.registry().register(json::parse(&registration)?).await.map(Source::new)
        })
    }

    fn find_agents(&self, query: String) -> PyResult<Operation> {
        Operation::on(&self.0, |client| async move {
            json::print(client.registry().find(&json::parse(&query)?).await?)
        })
    }

    fn list_agents(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |client| async move { json::print(client.registry().list().await?) })
    }

    fn get_agent(&self, id: String) -> PyResult<Operation> {
        Operation::on(&self.0, |client| async move { json::print(client.registry().get(&id).await?) })
    }

    fn watch_agents(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |client| async move { client.registry().watch().await.map(Source::new) })
    }
}
