//! Object stores. Descriptions of objects are JSON text.

use crate::convert::payload;
use crate::exclusive::Exclusive;
use crate::fork::ProcessLocal;
use crate::operation::Operation;
use crate::source::Source;
use pyo3::prelude::*;
use ringbolt_bindings::json;
use ringbolt_client::objects::{self, Meta, Store};

#[pyclass(frozen, module = "ringbolt._native")]
pub struct ObjectStore(ProcessLocal<Store>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Upload(ProcessLocal<Exclusive<objects::Upload>>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Download(ProcessLocal<Exclusive<objects::Download>>);

impl ObjectStore {
    pub fn new(store: Store) -> Self {
        Self(ProcessLocal::new(store))
    }
}

#[pymethods]
impl ObjectStore {
    fn upload(&self, meta: String) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move {
            let upload = store.upload(json::parse::<Meta>(&meta)?).await?;
            Ok(Upload(ProcessLocal::new(Exclusive::new(upload))))
        })
    }

    fn download(&self, name: String) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move {
            let Some(download) = store.download(&name).await? else { return Ok(None) };
            let info = json::print(download.info())?;
            Ok(Some((Download(ProcessLocal::new(Exclusive::new(download))), info)))
        })
    }

    fn info(&self, name: String) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { json::print(store.info(&name).await?) })
    }

    fn list_objects(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { json::print(store.list().await?) })
    }

    fn delete(&self, name: String) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { store.delete(&name).await })
    }

    fn link(&self, name: String, target: String) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move {
            json::print(store.link(&name, &json::parse(&target)?).await?)
        })
    }

    fn watch(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { store.watch().await.map(Source::new) })
    }

    fn seal(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { store.seal().await })
    }

    fn status(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { json::print(store.status().await?) })
    }

    fn destroy(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |store| async move { store.destroy().await })
    }
}

#[pymethods]
impl Upload {
    fn write(&self, data: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let data = payload(data)?.into_owned();
        Operation::on(&self.0, |upload| async move { upload.lock().await?.write(&data).await })
    }

    fn finish(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |upload| async move { json::print(upload.take().await?.finish().await?) })
    }

    fn abort(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |upload| async move { upload.take().await?.abort().await })
    }
}

#[pymethods]
impl Download {
    fn next_chunk(&self) -> PyResult<Operation> {
        Operation::on(&self.0, |download| async move {
            Ok(download.lock().await?.next_chunk().await?.map(Vec::from))
        })
    }
}
