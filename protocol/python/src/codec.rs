//! Envelopes: compression, checksums and signatures.

use crate::convert::{payload, raise};
use crate::typed;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use ringbolt_bindings::choose;
use ringbolt_messages::{Compression, Error};

const COMPRESSIONS: [(&str, Option<Compression>); 4] = [
    ("none", Some(Compression::None)),
    ("lz4", Some(Compression::Lz4)),
    ("zstd", Some(Compression::Zstd)),
    ("auto", None),
];

/// For less data, getting the GIL back from another thread takes longer than the work.
const DETACHED_BYTES_MIN: usize = 16 << 10;

#[pyclass(frozen, module = "ringbolt._native")]
pub struct Codec(pub ringbolt_messages::Codec);

#[pymethods]
impl Codec {
    #[new]
    fn new(compression: &str, bytes_max: u32, seed: Option<&str>, trusted: Vec<String>) -> PyResult<Self> {
        let mut codec = ringbolt_messages::Codec::new().bytes_max(bytes_max);
        if let Some(method) = choose("compression", compression, &COMPRESSIONS).map_err(raise)? {
            codec = codec.compression(method);
        }
        if let Some(seed) = seed {
            codec = codec.sign_with(seed).map_err(raise_codec)?;
        }
        trusted.iter().try_fold(codec, |codec, key| codec.trust(key)).map(Self).map_err(raise_codec)
    }

    fn public_key(&self) -> Option<String> {
        self.0.public_key()
    }

    fn encode(&self, py: Python<'_>, subject: &str, message: &Bound<'_, PyAny>) -> PyResult<Vec<u8>> {
        let data = typed::from_python(message)?.to_flatbuffer().map_err(raise_codec)?;
        compute(py, data.len(), || self.0.seal(subject, &data))
    }

    fn decode<'py>(&self, subject: &str, data: &Bound<'py, PyAny>) -> PyResult<Bound<'py, PyAny>> {
        let (py, data) = (data.py(), payload(data)?);
        let message = compute(py, data.len(), || self.0.decode(subject, &data))?;
        typed::to_python(&py.import("ringbolt.messages")?, message)
    }

    fn seal(&self, py: Python<'_>, subject: &str, data: &Bound<'_, PyAny>) -> PyResult<Vec<u8>> {
        let data = payload(data)?;
        compute(py, data.len(), || self.0.seal(subject, &data))
    }

    fn open(&self, subject: &str, data: &Bound<'_, PyAny>) -> PyResult<(Py<PyBytes>, &str, Option<String>)> {
        let (py, data) = (data.py(), payload(data)?);
        let opened = compute(py, data.len(), || self.0.open(subject, &data))?;
        let compression = COMPRESSIONS[opened.compression as usize].0;
        Ok((PyBytes::new(py, &opened.data).unbind(), compression, opened.signer))
    }

    #[staticmethod]
    fn to_json(message: &Bound<'_, PyAny>) -> PyResult<Vec<u8>> {
        typed::from_python(message)?.to_json().map_err(raise_codec)
    }
}

fn compute<T: Send>(
    py: Python<'_>,
    bytes: usize,
    work: impl FnOnce() -> Result<T, Error> + Send,
) -> PyResult<T> {
    let result = if bytes < DETACHED_BYTES_MIN { work() } else { py.detach(work) };
    result.map_err(raise_codec)
}

#[cold]
pub fn raise_codec(error: Error) -> PyErr {
    let class = match error {
        Error::Key(_) => "InvalidError",
        Error::TooLarge { .. } => "TooLargeError",
        Error::Checksum => "ChecksumError",
        Error::Unsigned | Error::UntrustedSigner(_) | Error::Signature => "SignatureError",
        _ => "CodecError",
    };
    Python::attach(|py| {
        let errors = py.import("ringbolt.errors")?;
        errors.call_method1(class, (error.to_string(),)).map(PyErr::from_value)
    })
    .unwrap_or_else(|failure| failure)
}
