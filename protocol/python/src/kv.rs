//! Key-value buckets. Entries cross to Python as messages.

use crate::convert::{optional_seconds, payload};
use crate::fork::ProcessLocal;
use crate::message::Message;
use crate::operation::Operation;
use crate::source::Source;
use pyo3::prelude::*;
use ringbolt_bindings::json;
use ringbolt_client::kv::Store;

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Bucket(ProcessLocal<Store>);

impl Bucket {
    pub fn new(store: Store) -> Self {
        Self(ProcessLocal::new(store))
    }
}

#[pymethods]
impl Bucket {
    fn put(&self, key: String, data: &Bound<'_, PyAny>, ttl: Option<f64>) -> PyResult<Operation> {
        let value = payload(data)?.into_owned();
        let ttl = optional_seconds("ttl", ttl)?;
        Operation::on(&self.0, |store| async move {
            match ttl {
                Some(ttl) => store.put_with_ttl(&key, value, ttl).await,
                None => store.put(&key, value).await,
            }
        })
    }

    fn create(&self, key: String, data: &Bound<'_, PyAny>, ttl: Option<f64>) -> PyResult<Operation> {
        let value = payload(data)?.into_owned();
        let ttl = optional_seconds("ttl", ttl)?;
        Operation::on(&self.0, |store| async move {
            match ttl {
                Some(ttl) => store.create_key_with_ttl(&key, value, ttl).await,
                None => store.create_key(&key, value).await,
            }
        })
    }

    fn update(
        &self,
        key: String,
        data: &Bound<'_, PyAny>,
        revision: u64,
        ttl: Option<f64>,
    ) -> PyResult<Operation> {
        let value = payload(data)?.into_owned();
        let ttl = optional_seconds("ttl", ttl)?;
        Operation::on(&self.0, |store| async move {
            match ttl {
                Some(ttl) => store.update_with_ttl(&key, value, revision, ttl).await,
                None => store.update(&key, value, revision).await,
            }
        })
    }

    fn entry(&self, key: String) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { Ok(store.entry(&key).await?.map(Message::new)) })
    }

    fn delete(&self, key: String) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { store.delete(&key).await })
    }

    fn purge(&self, key: String, ttl: Option<f64>) -> PyResult<Operation> {
        let ttl = optional_seconds("ttl", ttl)?;
        Operation::on(&self.0, |store| async move {
            match ttl {
                Some(ttl) => store.purge_with_ttl(&key, ttl).await,
                None => store.purge(&key).await,
            }
        })
    }

    fn keys(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { store.keys().await })
    }

    fn history(&self, key: String) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { store.history(&key).await.map(Message::list) })
    }

    fn watch(&self, pattern: String) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { store.watch(&pattern).await.map(Source::new) })
    }

    fn status(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { json::print(store.status().await?) })
    }

    fn destroy(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { store.destroy().await })
    }
}
