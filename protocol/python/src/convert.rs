//! Converts payloads, times, errors and events between Rust and Python.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyMemoryView, PyRange, PyString};
use ringbolt_client::{Error, Event};
use std::borrow::Cow;
use std::time::Duration;

/// Borrows `bytes` and `str`, and copies other buffers, which another thread could change.
pub fn payload<'a>(data: &'a Bound<'_, PyAny>) -> PyResult<Cow<'a, [u8]>> {
    if let Ok(bytes) = data.cast_exact::<PyBytes>() {
        return Ok(bytes.as_bytes().into());
    } else if let Ok(text) = data.cast::<PyString>() {
        return Ok(text.to_str()?.as_bytes().into());
    }
    let Ok(view) = PyMemoryView::from(data) else {
        let kind = data.get_type().name()?;
        return Err(PyTypeError::new_err(format!("a payload must be bytes-like or str, not {kind}")));
    };
    // The names of a structure's fields stand between colons.
    let format: String = view.getattr("format")?.extract()?;
    if format.split(':').step_by(2).any(|codes| codes.contains('O')) {
        return Err(PyTypeError::new_err(
            "an array of objects holds only their addresses; send it as a list",
        ));
    }
    Ok(view.call_method0("tobytes")?.cast::<PyBytes>()?.as_bytes().to_vec().into())
}

pub fn seconds(name: &str, value: f64) -> PyResult<Duration> {
    if value >= 0.0 {
        return Ok(Duration::try_from_secs_f64(value).unwrap_or(Duration::MAX));
    }
    Err(raise(Error::Invalid(format!("{name} must be 0 or more seconds, not {value}"))))
}

pub fn optional_seconds(name: &str, value: Option<f64>) -> PyResult<Option<Duration>> {
    value.map(|value| seconds(name, value)).transpose()
}

#[cold]
pub fn raise(error: Error) -> PyErr {
    Python::attach(|py| exception(py, &error).map_or_else(|failure| failure, PyErr::from_value))
}

pub fn exception<'py>(py: Python<'py>, error: &Error) -> PyResult<Bound<'py, PyAny>> {
    let (errors, text) = (py.import("ringbolt.errors")?, error.to_string());
    let class = match *error {
        Error::Invalid(_) => "InvalidError",
        Error::Connect(_) => "ConnectError",
        Error::Unauthorized(_) => "UnauthorizedError",
        Error::Disconnected(_) => "DisconnectedError",
        Error::Protocol(_) => "ProtocolError",
        Error::Closed => "ClosedError",
        Error::TimedOut => "TimedOutError",
        Error::NoResponders => "NoRespondersError",
        Error::BufferFull => "BufferFullError",
        Error::Uncertain(_) => "UncertainError",
        Error::TaskCanceled => "TaskCanceledError",
        Error::TaskFailed { ref reason, ref error } => {
            return errors.call_method1("TaskFailedError", (text, reason, error));
        }
        Error::StaleAnswer(_) => return errors.call_method1("StaleAnswerError", (text, 412)),
        Error::Refused { code, .. } => {
            // The Rust client's advice names the flag of the command.
            let text = text.replace("with --capability", "with capability=");
            return errors.call_method1("RefusedError", (text, format!("{code:?}")));
        }
        Error::SlowConsumer { dropped } => return errors.call_method1("SlowConsumerError", (text, dropped)),
        Error::Api { code, error_code, .. } => {
            let class = match (code, error_code) {
                (404, _) => "NotFoundError",
                (_, ringbolt_client::kv::WRONG_REVISION) => "WrongRevisionError",
                _ => "ApiError",
            };
            return errors.call_method1(class, (text, code, error_code));
        }
        _ => "Error",
    };
    errors.call_method1(class, (text,))
}

/// Becomes a `ringbolt.Event`.
pub struct PyEvent(pub Event);

impl<'py> IntoPyObject<'py> for PyEvent {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        let description = self.0.to_string();
        let (kind, error, publishes, subscription) = match self.0 {
            Event::Connected => ("connected", None, 0..0, None),
            Event::Disconnected(error) => ("disconnected", Some(error), 0..0, None),
            Event::LameDuck => ("lame_duck", None, 0..0, None),
            Event::Flow { paused } => (if paused { "paused" } else { "resumed" }, None, 0..0, None),
            Event::Refused { publishes, error } => ("refused", Some(error), publishes, None),
            Event::Uncertain { publishes } => ("uncertain", None, publishes, None),
            Event::SlowConsumer { subscription, dropped } => {
                ("slow_consumer", Some(Error::SlowConsumer { dropped }), 0..0, Some(subscription))
            }
            Event::SubscriptionEnded { subscription, error } => {
                ("subscription_ended", Some(error), 0..0, Some(subscription))
            }
            Event::Closed(error) => ("closed", Some(error), 0..0, None),
            _ => ("other", None, 0..0, None),
        };
        let error = error.map(|error| exception(py, &error)).transpose()?;
        let publishes = PyRange::new(py, publishes.start.try_into()?, publishes.end.try_into()?)?;
        py.import("ringbolt.types")?
            .call_method1("Event", (kind, description, error, publishes, subscription))
    }
}
