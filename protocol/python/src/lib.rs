//! `ringbolt._native`, the private extension module of the Python package.
//!
//! A method that may wait returns an `Operation`, which the package runs either blocking or on asyncio.
//! Futures hold no Python objects, and no code takes the GIL while it holds a lock of the client.

#![cfg(feature = "extension")]

mod client;
mod codec;
mod convert;
mod driver;
mod exclusive;
mod fork;
mod kv;
mod message;
mod objects;
mod operation;
mod pipeline;
mod source;
mod streams;
mod tasks;
mod transfer;
mod typed;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use crate::{
        client::{Client, open},
        codec::Codec,
        driver::Driver,
        fork::after_fork,
        kv::Bucket,
        message::Message,
        objects::{Download, ObjectStore, Upload},
        operation::Operation,
        pipeline::{PendingAck, Pipeline},
        source::Source,
        streams::Streams,
        tasks::{Job, Task, TaskOutput, TaskWatch, Tasks, Worker},
        transfer::{Receiver, Sender, Transfers},
    };

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
}
