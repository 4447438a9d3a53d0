//! Streams and consumers, and the way to buckets and object stores. Configurations and infos are JSON text.

use crate::convert::{optional_seconds, raise};
use crate::exclusive::Exclusive;
use crate::fork::ProcessLocal;
use crate::kv::Bucket;
use crate::message::{Message, Outgoing};
use crate::objects::ObjectStore;
use crate::operation::Operation;
use crate::pipeline::{PendingAck, Pipeline};
use crate::source::Source;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use ringbolt_bindings::json;
use serde_json::Value;

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Streams(pub ProcessLocal<ringbolt_client::streams::Streams>);

#[pymethods]
impl Streams {
    fn in_domain(&self, domain: &str) -> PyResult<Self> {
        Ok(Self(ProcessLocal::new(self.0.get()?.in_domain(domain).map_err(raise)?)))
    }

    fn publish(
        &self,
        subject: String,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyDict>,
    ) -> PyResult<Operation> {
        let outgoing = Outgoing::new(data, options)?;
        Operation::on(&self.0, |streams| async move {
            streams.send(outgoing.to(&subject)).await.map(|ack| (ack.stream, ack.sequence, ack.duplicate))
        })
    }

    fn start_publish(
        &self,
        subject: String,
        data: &Bound<'_, PyAny>,
        options: &Bound<'_, PyDict>,
    ) -> PyResult<Operation> {
        let outgoing = Outgoing::new(data, options)?;
        Operation::on(&self.0, |streams| async move {
            let pending = streams.start_publish(outgoing.to(&subject)).await?;
            Ok(PendingAck(ProcessLocal::new(Exclusive::new(pending))))
        })
    }

    fn pipeline(&self, window: usize) -> PyResult<Pipeline> {
        let pipeline = self.0.get()?.pipeline(window).map_err(raise)?;
        Ok(Pipeline(ProcessLocal::new(Exclusive::new(pipeline))))
    }

    fn create(&self, config: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move {
            json::print(streams.create_stream(&json::parse(&config)?).await?)
        })
    }

    fn update(&self, config: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move {
            json::print(streams.update_stream(&json::parse(&config)?).await?)
        })
    }

    fn info(&self, stream: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move { json::print(streams.stream_info(&stream).await?) })
    }

    fn list_streams(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move { json::print(streams.list_streams().await?) })
    }

    fn delete(&self, stream: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move { streams.delete_stream(&stream).await })
    }

    fn purge(&self, stream: String, pattern: Option<String>) -> PyResult<Operation> {
        Operation::on(
            &self.0,
            |streams| async move { streams.purge_stream(&stream, pattern.as_deref()).await },
        )
    }

    fn get_message(&self, stream: String, sequence: u64) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move {
            Ok(streams.get_message(&stream, sequence).await?.map(Message::new))
        })
    }

    fn last_message(&self, stream: String, subject: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move {
            Ok(streams.last_message(&stream, &subject).await?.map(Message::new))
        })
    }

    fn delete_message(&self, stream: String, sequence: u64) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move { streams.delete_message(&stream, sequence).await })
    }

    fn read(&self, stream: String, config: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move {
            ringbolt_bindings::Source::read(&streams, &stream, &config).await.map(Source::new)
        })
    }

    fn create_consumer(&self, stream: String, config: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move {
            let consumer = streams.create_consumer(&stream, &json::parse(&config)?).await?;
            Ok((consumer.cached_info().name.clone(), Source::new(consumer)))
        })
    }

    fn open_consumer(&self, stream: String, name: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move {
            streams.get_consumer(&stream, &name).await.map(Source::new)
        })
    }

    fn consumer_info(&self, stream: String, name: String) -> PyResult<Operation> {
        Operation::on(
            &self.0,
            |streams| async move { json::print(streams.consumer_info(&stream, &name).await?) },
        )
    }

    fn list_consumers(&self, stream: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move { json::print(streams.list_consumers(&stream).await?) })
    }

    fn delete_consumer(&self, stream: String, name: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move { streams.delete_consumer(&stream, &name).await })
    }

    fn create_bucket(&self, config: String, marker_ttl: Option<f64>) -> PyResult<Operation> {
        let marker_ttl = optional_seconds("limit_marker_ttl", marker_ttl)?;
        Operation::on(&self.0, |streams| async move {
            let config = json::parse(&config)?;
            Ok(Bucket::new(match marker_ttl {
                Some(ttl) => streams.create_bucket_with_ttl(&config, ttl).await?,
                None => streams.create_bucket(&config).await?,
            }))
        })
    }

    fn open_bucket(&self, name: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move { streams.open_bucket(&name).await.map(Bucket::new) })
    }

    fn list_buckets(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move { streams.list_buckets().await })
    }

    fn create_object_store(&self, config: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move {
            streams.create_object_store(&json::parse(&config)?).await.map(ObjectStore::new)
        })
    }

    fn open_object_store(&self, name: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move {
            streams.open_object_store(&name).await.map(ObjectStore::new)
        })
    }

    fn list_object_stores(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move { streams.list_object_stores().await })
    }

    fn api(&self, operation: String, body: String) -> PyResult<Operation> {
        Operation::on(&self.0, |streams| async move {
            json::print(streams.api::<Value>(&operation, &json::parse::<Value>(&body)?).await?)
        })
    }
}
