//! Converts typed messages to and from the classes of `ringbolt.messages`.

use crate::convert::{payload, raise};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use ringbolt_bindings::{choose, json};
use ringbolt_client::Error;
use ringbolt_messages::{Coordination, Heartbeat, Message, Status, Task, TaskResult};

const STATUSES: [(&str, Status); 4] = [
    ("succeeded", Status::Succeeded),
    ("failed", Status::Failed),
    ("cancelled", Status::Cancelled),
    ("unknown", Status::Unknown),
];

pub fn from_python(message: &Bound<'_, PyAny>) -> PyResult<Message> {
    if kind(message)? != "batch" {
        return single(message);
    }
    let messages = message.getattr("messages")?.try_iter()?.map(|item| single(&item?));
    Ok(Message::Batch { messages: messages.collect::<PyResult<_>>()? })
}

/// `classes` is the module `ringbolt.messages`. The arguments are in the order of each class's fields.
pub fn to_python<'py>(classes: &Bound<'py, PyModule>, message: Message) -> PyResult<Bound<'py, PyAny>> {
    match message {
        Message::Task(Task { id, kind, input, capabilities, deadline_unix_millis }) => {
            classes.call_method1("Task", (id, kind, input, capabilities, deadline_unix_millis))
        }
        Message::TaskResult(TaskResult { task_id, status, output, error, duration_micros }) => {
            let status = STATUSES.iter().find(|known| known.1 == status).map_or("unknown", |known| known.0);
            classes.call_method1("TaskResult", (task_id, status, output, error, duration_micros))
        }
        Message::Coordination(Coordination { sender, action, topic, round, participants, data }) => {
            classes.call_method1("Coordination", (sender, action, topic, round, participants, data))
        }
        Message::Heartbeat(Heartbeat { agent, sequence, load, active_tasks, sent_unix_millis }) => {
            classes.call_method1("Heartbeat", (agent, sequence, load, active_tasks, sent_unix_millis))
        }
        Message::Batch { messages } => {
            let messages = messages.into_iter().map(|item| to_python(classes, item));
            classes.call_method1("Batch", (messages.collect::<PyResult<Vec<_>>>()?,))
        }
        Message::Json { value } => classes.getattr("Json")?.call_method1("_load", (value.to_string(),)),
        _ => classes.call_method0("Unknown"),
    }
}

fn single(message: &Bound<'_, PyAny>) -> PyResult<Message> {
    let bytes = |name| PyResult::Ok(payload(&message.getattr(name)?)?.into_owned());
    Ok(match kind(message)?.as_str() {
        "task" => Message::Task(Task {
            id: field(message, "id")?,
            kind: field(message, "kind")?,
            input: bytes("input")?,
            capabilities: field(message, "capabilities")?,
            deadline_unix_millis: field(message, "deadline_unix_millis")?,
        }),
        "task_result" => Message::TaskResult(TaskResult {
            task_id: field(message, "task_id")?,
            status: choose("status", field::<String>(message, "status")?.as_str(), &STATUSES)
                .map_err(raise)?,
            output: bytes("output")?,
            error: field(message, "error")?,
            duration_micros: field(message, "duration_micros")?,
        }),
        "coordination" => Message::Coordination(Coordination {
            sender: field(message, "sender")?,
            action: field(message, "action")?,
            topic: field(message, "topic")?,
            round: field(message, "round")?,
            participants: field(message, "participants")?,
            data: bytes("data")?,
        }),
        "heartbeat" => Message::Heartbeat(Heartbeat {
            agent: field(message, "agent")?,
            sequence: field(message, "sequence")?,
            load: field(message, "load")?,
            active_tasks: field(message, "active_tasks")?,
            sent_unix_millis: field(message, "sent_unix_millis")?,
        }),
        "json" => {
            Message::Json { value: json::parse(message.call_method0("_dump")?.extract()?).map_err(raise)? }
        }
        // The codec rejects a nested batch. Reading its items could recurse without end.
        "batch" => Message::Batch { messages: Vec::new() },
        _ => Message::Unknown,
    })
}

fn kind(message: &Bound<'_, PyAny>) -> PyResult<String> {
    let Ok(kind) = message.getattr("_type") else {
        let class = message.get_type().name()?;
        let reason = format!("expected a type of ringbolt.messages, such as Task or Json, not {class}");
        return Err(PyTypeError::new_err(reason));
    };
    kind.extract()
}

fn field<'py, T: FromPyObjectOwned<'py>>(message: &Bound<'py, PyAny>, name: &str) -> PyResult<T> {
    message.getattr(name)?.extract::<T>().map_err(|error| {
        let error: PyErr = error.into();
        raise(Error::Invalid(format!("invalid field {name}: {}", error.value(message.py()))))
    })
}
