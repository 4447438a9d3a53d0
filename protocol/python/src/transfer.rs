//! The two ends of a large transfer.

use crate::codec::{Codec, raise_codec};
use crate::convert::{payload, raise, seconds};
use crate::exclusive::Exclusive;
use crate::fork::ProcessLocal;
use crate::message::Message;
use crate::operation::Operation;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use ringbolt_client::{Client, Error};
use ringbolt_messages::transfer::{self, Options, TransferError};

pyo3::import_exception!(ringbolt.errors, TransferAbortedError);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Transfers(pub ProcessLocal<Client>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Sender(ProcessLocal<Exclusive<transfer::Sender>>);

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Receiver(ProcessLocal<Exclusive<transfer::Receiver>>);

#[pymethods]
impl Transfers {
    fn offer(
        &self,
        subject: String,
        name: String,
        size: Option<u64>,
        options: &Bound<'_, PyDict>,
    ) -> PyResult<Operation> {
        let options = parse_options(options)?;
        Operation::raising(raise_transfer, &self.0, |client| async move {
            let sender = transfer::Sender::offer(&client, &subject, &name, size, &options).await?;
            Ok(Sender(ProcessLocal::new(Exclusive::new(sender))))
        })
    }

    fn accept(&self, offer: &Message, options: &Bound<'_, PyDict>) -> PyResult<Operation> {
        let (offer, options) = (offer.0.message.clone(), parse_options(options)?);
        Operation::raising(raise_transfer, &self.0, |client| async move {
            let receiver = transfer::Receiver::accept(&client, &offer, &options).await?;
            let (name, size) = (receiver.name().to_owned(), receiver.size());
            let signer = receiver.signer().map(str::to_owned);
            Ok((Receiver(ProcessLocal::new(Exclusive::new(receiver))), name, size, signer))
        })
    }
}

#[pymethods]
impl Sender {
    fn write(&self, data: &Bound<'_, PyAny>) -> PyResult<Operation> {
        let data = payload(data)?.into_owned();
        Operation::raising(raise_transfer, &self.0, |end| async move { end.lock().await?.write(&data).await })
    }

    fn finish(&self) -> PyResult<Operation> {
        Operation::raising(raise_transfer, &self.0, |end| async move { end.take().await?.finish().await })
    }

    fn abort(&self, reason: String) -> PyResult<Operation> {
        Operation::on(&self.0, |end| async move { end.take().await.map(|sender| sender.abort(&reason)) })
    }
}

#[pymethods]
impl Receiver {
    fn read(&self) -> PyResult<Operation> {
        Operation::raising(raise_transfer, &self.0, |end| async move { end.lock().await?.read().await })
    }

    fn confirm(&self) -> PyResult<Operation> {
        Operation::raising(raise_transfer, &self.0, |end| async move { end.take().await?.confirm().await })
    }

    fn abort(&self, reason: String) -> PyResult<Operation> {
        Operation::on(&self.0, |end| async move { end.take().await.map(|receiver| receiver.abort(&reason)) })
    }
}

fn parse_options(given: &Bound<'_, PyDict>) -> PyResult<Options> {
    let mut options = Options::default();
    for (name, value) in given {
        let invalid = |expected| raise(Error::Invalid(format!("{name} must be {expected}, not {value:?}")));
        let count = || value.extract::<usize>().map_err(|_| invalid("a whole number"));
        match name.extract::<&str>()? {
            "codec" => {
                let codec = value.getattr("_codec").map_err(|_| invalid("a ringbolt.messages.Codec"))?;
                options.codec = codec.cast::<Codec>()?.get().0.clone();
            }
            "bytes_max" => options.bytes_max = count()? as u64,
            "chunk_bytes" => options.chunk_bytes = count()?,
            "window" => options.window = count()?,
            "timeout" => options.timeout = seconds("timeout", value.extract()?)?,
            name => return Err(PyTypeError::new_err(format!("unexpected keyword argument '{name}'"))),
        }
    }
    Ok(options)
}

#[cold]
fn raise_transfer(error: TransferError) -> PyErr {
    let text = error.to_string();
    match error {
        TransferError::Client(error) => raise(error),
        TransferError::Message(error) => raise_codec(error),
        TransferError::Aborted(reason) => TransferAbortedError::new_err((text, reason)),
        _ => raise(Error::Protocol(text)),
    }
}
