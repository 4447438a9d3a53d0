//! Received messages, and messages to send with their keyword options.

use crate::convert::{payload, raise, seconds};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::{PyBytes, PyDict, PyMapping, PySequence, PyString};
use ringbolt_bindings::{Received, choose};
use ringbolt_client::{Compression, Error, Headers, Priority, Publish, kv};
use std::time::SystemTime;

pub const PRIORITIES: [(&str, Priority); 5] = [
    ("normal", Priority::Normal),
    ("critical", Priority::Critical),
    ("high", Priority::High),
    ("low", Priority::Low),
    ("background", Priority::Background),
];
const COMPRESSIONS: [(&str, Compression); 3] =
    [("none", Compression::None), ("lz4", Compression::Lz4), ("zstd", Compression::Zstd)];

/// Above this size, `data` keeps its `bytes` object. Below it, another copy is cheaper.
const KEPT_DATA_BYTES_MIN: usize = 4096;

/// A received message.
#[pyclass(frozen, module = "ringbolt")]
pub struct Message(pub Received, PyOnceLock<Py<PyBytes>>);

impl Message {
    pub fn new(received: impl Into<Received>) -> Self {
        Self(received.into(), PyOnceLock::new())
    }

    pub fn list(received: Vec<impl Into<Received>>) -> Vec<Self> {
        received.into_iter().map(Self::new).collect()
    }
}

#[pymethods]
impl Message {
    #[getter]
    fn subject(&self) -> &str {
        &self.0.message.subject
    }

    #[getter]
    fn reply(&self) -> Option<&str> {
        self.0.message.reply.as_deref()
    }

    #[getter]
    fn data(&self, py: Python<'_>) -> Py<PyBytes> {
        let data = &self.0.message.payload;
        let copy = || PyBytes::new(py, data).unbind();
        if data.len() < KEPT_DATA_BYTES_MIN { copy() } else { self.1.get_or_init(py, copy).clone_ref(py) }
    }

    #[getter]
    fn headers<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let headers = PyDict::new(py);
        for (name, value) in self.0.message.headers.iter() {
            if !headers.contains(name)? {
                headers.set_item(name, value)?;
            }
        }
        Ok(headers)
    }

    #[getter]
    fn header_list(&self) -> Vec<(&str, &str)> {
        self.0.message.headers.iter().collect()
    }

    /// The code of a status message, such as 503 for "no responders". An ordinary message has None.
    #[getter]
    fn status(&self) -> Option<u16> {
        self.0.message.headers.status().map(|(code, _)| code)
    }

    /// The description that follows the code of a status message. It can be empty.
    #[getter]
    fn status_text(&self) -> Option<&str> {
        self.0.message.headers.status().map(|(_, text)| text)
    }

    #[getter]
    fn priority(&self) -> &str {
        PRIORITIES[self.0.message.priority as usize].0
    }

    #[getter]
    fn compression(&self) -> &str {
        COMPRESSIONS[self.0.message.compression as usize].0
    }

    #[getter]
    fn correlation_id(&self) -> u64 {
        self.0.message.correlation_id
    }

    #[getter]
    fn timestamp_ns(&self) -> u64 {
        self.0.message.timestamp_nanos
    }

    #[getter]
    fn deadline(&self) -> Option<f64> {
        self.0.deadline_nanos().map(|nanos| nanos as f64 / 1e9)
    }

    #[getter]
    fn sequence(&self) -> u64 {
        self.0.sequence
    }

    #[getter]
    fn stored_ns(&self) -> u64 {
        self.0.stored_nanos
    }

    #[getter]
    fn deliveries(&self) -> u64 {
        self.0.deliveries
    }

    #[getter]
    fn pending(&self) -> u64 {
        self.0.pending
    }

    #[getter]
    fn _operation(&self) -> &str {
        match self.0.operation {
            kv::Operation::Put => "put",
            kv::Operation::Delete => "delete",
            kv::Operation::Purge => "purge",
        }
    }

    fn __repr__(&self) -> String {
        let status = self.status().map(|code| format!(", status {code}")).unwrap_or_default();
        format!("<Message on {:?}{status}, {} bytes>", self.subject(), self.0.message.payload.len())
    }
}

/// A payload and its options, owned so that a future can hold them.
#[derive(Default)]
pub struct Outgoing {
    pub data: Vec<u8>,
    reply: Option<String>,
    headers: Headers,
    priority: Option<Priority>,
    compression: Option<Compression>,
    correlation_id: Option<u64>,
    timestamp_nanos: u64,
    deadline: Option<SystemTime>,
    is_correlated: bool,
}

impl Outgoing {
    pub fn new(data: &Bound<'_, PyAny>, options: &Bound<'_, PyDict>) -> PyResult<Self> {
        Ok(Self { data: payload(data)?.into_owned(), ..Self::without_data(options)? })
    }

    pub fn without_data(options: &Bound<'_, PyDict>) -> PyResult<Self> {
        let mut this = Self::default();
        for (name, value) in options {
            match name.extract::<&str>()? {
                "reply" => this.reply = value.extract()?,
                "headers" => this.headers = headers(value)?,
                name @ "priority" => {
                    this.priority = Some(choose(name, value.extract()?, &PRIORITIES).map_err(raise)?);
                }
                name @ "compression" => {
                    this.compression = Some(choose(name, value.extract()?, &COMPRESSIONS).map_err(raise)?);
                }
                "correlation_id" => this.correlation_id = value.extract()?,
                "timestamp_ns" => this.timestamp_nanos = value.extract()?,
                "deadline" => this.deadline = value.extract::<Option<f64>>()?.map(deadline).transpose()?,
                "correlated" => this.is_correlated = value.extract()?,
                name => return Err(PyTypeError::new_err(format!("unexpected keyword argument '{name}'"))),
            }
        }
        Ok(this)
    }

    pub fn to<'a>(&'a self, subject: &'a str) -> Publish<'a> {
        self.apply(Publish::new(subject, &self.data))
    }

    pub fn apply<'a>(&'a self, publish: Publish<'a>) -> Publish<'a> {
        let mut publish = publish.headers(&self.headers).timestamp_nanos(self.timestamp_nanos);
        publish = self.reply.as_ref().map_or(publish, |reply| publish.reply(reply));
        publish = self.priority.map_or(publish, |priority| publish.priority(priority));
        publish = self.compression.map_or(publish, |compression| publish.compression(compression));
        publish = self.correlation_id.map_or(publish, |id| publish.correlation_id(id));
        publish = self.deadline.map_or(publish, |deadline| publish.deadline(deadline));
        if self.is_correlated { publish.correlated() } else { publish }
    }
}

/// Reads `None`, a mapping or pairs.
pub fn headers(value: Bound<'_, PyAny>) -> PyResult<Headers> {
    let mut headers = Headers::new();
    if !value.is_none() {
        let pairs =
            if let Ok(mapping) = value.cast::<PyMapping>() { mapping.items()?.into_any() } else { value };
        // Options may be read twice, which would exhaust an iterator.
        for pair in pairs.cast::<PySequence>()?.try_iter()? {
            let (name, value): (Bound<'_, PyString>, Bound<'_, PyString>) = pair?.extract()?;
            headers.append(name.to_str()?, value.to_str()?).map_err(raise)?;
        }
    }
    Ok(headers)
}

/// Rejects a duration given by mistake, which would silently expire every message.
fn deadline(time: f64) -> PyResult<SystemTime> {
    if !(1e9..1e10).contains(&time) {
        return Err(raise(Error::Invalid(format!(
            "deadline must be a time like time.time() + 5, not {time}"
        ))));
    }
    Ok(SystemTime::UNIX_EPOCH + seconds("deadline", time)?)
}
