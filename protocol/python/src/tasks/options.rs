//! Reads the options of requests from the objects of `ringbolt._requests`, and from a `Suspension`.

use crate::convert::{optional_seconds, raise};
use crate::message::{PRIORITIES, headers};
use pyo3::exceptions::PyTypeError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::PyString;
use ringbolt_bindings::choose;
use ringbolt_client::Error;
use ringbolt_client::tasks::{Deletion, Filter, Limits, Rate, Recurrence, TaskOptions, Wake};
use std::time::{Duration, SystemTime};

type Object<'py> = Bound<'py, PyAny>;
type Name<'py> = Bound<'py, PyString>;

pub fn submission(object: &Object<'_>) -> PyResult<TaskOptions> {
    let py = object.py();
    let mut options = TaskOptions::new();
    options.id = field(object, intern!(py, "id"))?;
    options.key = field(object, intern!(py, "key"))?;
    options.deadline = duration(object, intern!(py, "deadline"))?;
    options.timeout = duration(object, intern!(py, "attempt_timeout"))?;
    options.headers = headers(object.getattr(intern!(py, "headers"))?)?;
    options.tenant = field(object, intern!(py, "tenant"))?;
    options.delay = duration(object, intern!(py, "delay"))?;
    options.start = time(object, intern!(py, "start_time"))?;
    match field::<Option<String>>(object, intern!(py, "priority"))? {
        Some(name) => Ok(options.priority(choose("priority", name.as_str(), &PRIORITIES).map_err(raise)?)),
        None => Ok(options),
    }
}

pub fn filter(object: &Object<'_>) -> PyResult<Filter> {
    let py = object.py();
    let mut filter = Filter::new();
    filter.capability = field(object, intern!(py, "capability"))?;
    filter.tenant = field(object, intern!(py, "tenant"))?;
    filter.parent = field(object, intern!(py, "parent"))?;
    filter.id_prefix = field(object, intern!(py, "id_prefix"))?;
    filter.error = field(object, intern!(py, "error"))?;
    filter.since = time(object, intern!(py, "since_time"))?;
    match field::<Option<String>>(object, intern!(py, "state"))? {
        Some(state) => filter.label(&state).map_err(raise),
        None => Ok(filter),
    }
}

pub fn limits(object: &Object<'_>) -> PyResult<Limits> {
    let py = object.py();
    let mut limits = Limits::new();
    limits.rate = rate(object, intern!(py, "rate"))?;
    limits.concurrency = field(object, intern!(py, "concurrency"))?;
    limits.pause = duration(object, intern!(py, "pause"))?;
    limits.tenant = field(object, intern!(py, "tenant"))?;
    limits.tenant_rate = rate(object, intern!(py, "tenant_rate"))?;
    limits.tenant_concurrency = field(object, intern!(py, "tenant_concurrency"))?;
    limits.tenant_tasks = field(object, intern!(py, "tenant_tasks"))?;
    limits.keep = field(object, intern!(py, "keep"))?;
    Ok(limits)
}

pub fn recurrence(object: &Object<'_>) -> PyResult<Recurrence> {
    let py = object.py();
    let name: String = field(object, intern!(py, "name"))?;
    let cron: String = field(object, intern!(py, "cron"))?;
    let mut recurrence = Recurrence::new(&name, &cron);
    recurrence.time_zone = field(object, intern!(py, "time_zone"))?;
    recurrence.overlap = field::<String>(object, intern!(py, "overlap"))?.parse().map_err(raise)?;
    Ok(recurrence)
}

pub fn deletion(object: &Object<'_>) -> PyResult<Deletion> {
    let py = object.py();
    let mut deletion = Deletion::new();
    deletion.cancel = field(object, intern!(py, "cancel"))?;
    deletion.erase = field(object, intern!(py, "erase"))?;
    deletion.timeout = duration(object, intern!(py, "timeout"))?;
    Ok(deletion)
}

pub fn wake(object: &Object<'_>) -> PyResult<Wake> {
    let py = object.py();
    let mut wake = Wake::new();
    wake.signal = field(object, intern!(py, "signal"))?;
    wake.children = field(object, intern!(py, "children"))?;
    wake.timeout = duration(object, intern!(py, "timeout"))?;
    wake.until = time(object, intern!(py, "until"))?;
    wake.note = field(object, intern!(py, "note"))?;
    wake.check().map_err(raise)?;
    Ok(wake)
}

/// Reads an attribute. An error names it.
fn field<'py, T: FromPyObjectOwned<'py>>(object: &Object<'py>, name: &Name<'py>) -> PyResult<T> {
    object.getattr(name)?.extract::<T>().map_err(|error| {
        let error: PyErr = error.into();
        let text = format!("{name}: {}", error.value(object.py()));
        if error.is_instance_of::<PyTypeError>(object.py()) {
            PyTypeError::new_err(text)
        } else {
            raise(Error::Invalid(text))
        }
    })
}

fn duration<'py>(object: &Object<'py>, name: &Name<'py>) -> PyResult<Option<Duration>> {
    optional_seconds(name.to_str()?, field(object, name)?)
}

fn time<'py>(object: &Object<'py>, name: &Name<'py>) -> PyResult<Option<SystemTime>> {
    let Some(elapsed) = optional_seconds(name.to_str()?, field(object, name)?)? else { return Ok(None) };
    let time = SystemTime::UNIX_EPOCH.checked_add(elapsed);
    time.map(Some).ok_or_else(|| raise(Error::Invalid(format!("{name} is too far in the future"))))
}

fn rate<'py>(object: &Object<'py>, name: &Name<'py>) -> PyResult<Option<Rate>> {
    field::<Option<String>>(object, name)?.map(|text| text.parse().map_err(raise)).transpose()
}
