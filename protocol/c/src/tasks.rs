//! Submitting tasks and following them.

use crate::client::Client;
use crate::message::{Message, export_message};
use crate::pointers::{Text, c_string, export, export_string, required, slice};
use crate::status::{Status, guard, guard_value, produce, reword_last_error};
use crate::subscription::{Subscription, poll_until_stalled};
use ringbolt_bindings::{Received, json, tasks as documents};
use ringbolt_client::{Bytes, Error, Result, tasks};
use std::ffi::{CString, c_char, c_void};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::Poll;

/// cbindgen:ignore
type Waiting = Pin<Box<dyn Future<Output = Result<Bytes>> + Send>>;

/// cbindgen:ignore
/// A shorter timeout is taken for polling, which a request for the cause would slow down.
const EXPLAINED_MILLIS_MIN: i32 = 1000;

/// A handle to a stored task. Freeing it does not cancel the task.
pub struct Task {
    inner: tasks::Task,
    id: CString,
    existing_state: Option<CString>,
    /// A wait outlives the call that started it, so that calls with short timeouts still reach the result.
    waiting: Mutex<Option<Waiting>>,
    client: Client,
}

impl Task {
    fn start(client: &Client, start: impl Future<Output = Result<tasks::Task>>) -> Result<*mut Task> {
        let inner = client.wait(start)?;
        Ok(export(Task {
            id: c_string(inner.id()),
            existing_state: inner.existing_state().map(|state| c_string(&state.to_string())),
            inner,
            waiting: Mutex::default(),
            client: client.clone(),
        }))
    }

    /// Continues the wait for the result. If `advance` fails, the wait is kept for the next call.
    fn result(&self, advance: impl FnOnce(&mut Waiting) -> Result<Result<Bytes>>) -> Result<*mut Message> {
        let kept = || self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let mut waiting = kept().take().unwrap_or_else(|| {
            let task = self.inner.clone();
            Box::pin(async move { task.result().await })
        });
        let outcome = advance(&mut waiting).inspect_err(|_| *kept() = Some(waiting))?;
        Ok(export_message(Received::new(self.inner.id().into(), outcome?)))
    }
}

/// Adds to the error of a wait that has timed out why its task does not run.
fn explained(status: Status, timeout_ms: i32, task: Option<(&Client, &tasks::Task)>) -> Status {
    if let Some((client, task)) = task
        && status == Status::RINGBOLT_TIMED_OUT
        && timeout_ms >= EXPLAINED_MILLIS_MIN
        && let Some(text) =
            guard_value(|| client.wait(async { Ok(task.explain(&Error::TimedOut).await) }).ok())
    {
        reword_last_error(&text);
    }
    status
}

/// Creates or changes the storage of tasks, as in {"replicas":1,"max_age":"2d"}. Without this call, the first
/// submitter or worker creates it with the defaults. In the JSON of tasks, a duration may also be in seconds.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_setup(client: Option<&Client>, config_json: Text) -> Status {
    guard(|| {
        let client = required(client, "client")?;
        let config = documents::config(config_json.get("config_json")?)?;
        client.wait(client.tasks.setup(&config)).map(drop)
    })
}

/// Stores a task for a worker of the capability. `options_json` is optional, as are its fields:
/// {"id":"a-7","key":"a","priority":"high","deadline":"10m","timeout":"1m","headers":{"traceparent":"..."}}.
/// The timeout applies to each attempt. Submitting an id again gives the same task.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_task_submit(
    client: Option<&Client>,
    capability: Text,
    data: *const c_void,
    size: usize,
    options_json: Text,
    out_task: Option<&mut MaybeUninit<*mut Task>>,
) -> Status {
    produce(out_task, || {
        let client = required(client, "client")?;
        let options = documents::submission(options_json.optional("options_json")?.unwrap_or("{}"))?;
        // SAFETY: `data` has `size` bytes.
        let data: &[u8] = unsafe { slice(data.cast(), size, "data") }?;
        Task::start(client, client.tasks.submit_with(capability.get("capability")?, data, &options))
    })
}

/// Does ringbolt_task_submit() and ringbolt_task_result() with one request. After a timeout the task may
/// exist: give it an id to find it again. A timeout is explained as by ringbolt_task_result().
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_task_call(
    client: Option<&Client>,
    capability: Text,
    data: *const c_void,
    size: usize,
    options_json: Text,
    timeout_ms: i32,
    out_result: Option<&mut MaybeUninit<*mut Message>>,
) -> Status {
    let mut task = None;
    let status = produce(out_result, || {
        let client = required(client, "client")?;
        let mut options = documents::submission(options_json.optional("options_json")?.unwrap_or("{}"))?;
        // SAFETY: `data` has `size` bytes.
        let data: &[u8] = unsafe { slice(data.cast(), size, "data") }?;
        let (capability, subject) = (capability.get("capability")?, options.id.clone().unwrap_or_default());
        // Explaining a timeout needs the id.
        let random = || client.inner.new_inbox().rsplit('.').next().unwrap_or_default().to_owned();
        task = client.tasks.task(options.id.get_or_insert_with(random), Some(capability)).ok();
        let result = client.wait_for(timeout_ms, client.tasks.call(capability, data, &options))?;
        Ok(export_message(Received::new(subject, result)))
    });
    explained(status, timeout_ms, client.zip(task.as_ref()))
}

/// Makes a handle to a task that may not exist, without a request. With the optional `capability`, the handle
/// needs only the permissions for that capability.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_open(
    client: Option<&Client>,
    id: Text,
    capability: Text,
    out_task: Option<&mut MaybeUninit<*mut Task>>,
) -> Status {
    produce(out_task, || {
        let client = required(client, "client")?;
        let task = client.tasks.task(id.get("id")?, capability.optional("capability")?);
        Task::start(client, std::future::ready(task))
    })
}

/// Finds a task by its id, or returns RINGBOLT_NOT_FOUND.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_get(
    client: Option<&Client>,
    id: Text,
    out_task: Option<&mut MaybeUninit<*mut Task>>,
) -> Status {
    produce(out_task, || {
        let client = required(client, "client")?;
        Task::start(client, client.tasks.get(id.get("id")?))
    })
}

/// Gives an array with the status of the latest tasks, up to `limit`.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_list(
    client: Option<&Client>,
    limit: usize,
    out_json: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_json, || list(required(client, "client")?, limit, &tasks::Filter::new()))
}

/// Like ringbolt_task_list(), for a state such as "failed" and a capability. Both are optional.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_list_with(
    client: Option<&Client>,
    limit: usize,
    state: Text,
    capability: Text,
    out_json: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_json, || {
        let filter = documents::filter(state.optional("state")?, capability.optional("capability")?)?;
        list(required(client, "client")?, limit, &filter)
    })
}

fn list(client: &Client, limit: usize, filter: &tasks::Filter) -> Result<*mut c_char> {
    let tasks = client.wait(client.tasks.list_with(limit, filter))?;
    json::print(tasks.iter().map(documents::status).collect::<Vec<_>>()).map(export_string)
}

/// The task's id, which is valid as long as the handle.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_id(task: Option<&Task>) -> *const c_char {
    task.map_or(std::ptr::null(), |task| task.id.as_ptr())
}

/// NULL, unless ringbolt_task_submit() found the id in use and so ignored the input. Then it is the state
/// that the task had, which is valid as long as the handle.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_existing_state(task: Option<&Task>) -> *const c_char {
    task.and_then(|task| task.existing_state.as_ref()).map_or(std::ptr::null(), |state| state.as_ptr())
}

/// Gives "id", "capability", "state", "generation", "attempt", "worker", "submitted_ns", "deadline_ns",
/// "finished_ns", and the "reason" and "error" of a failed task. Each of its "errors" is a failed attempt,
/// with "generation", "attempt", "worker", "time_ns", "cause", "error" and "detail". "waits_for" says why an
/// unfinished task does not run, with "cause", "text", "scope", "until_ns" and "similar". Fields that do not
/// apply are null.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_status(
    task: Option<&Task>,
    out_json: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_json, || {
        let Task { inner, client, .. } = required(task, "task")?;
        json::print(documents::status(&client.wait(inner.status())?)).map(export_string)
    })
}

/// Waits for the result, across reconnects. A task without one gives RINGBOLT_TASK_FAILED or
/// RINGBOLT_TASK_CANCELED. A timeout does not affect the task. After one of at least 1000 ms, the call takes
/// up to a second more to ask why the task does not run, and ringbolt_last_error() has the answer.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_result(
    task: Option<&Task>,
    timeout_ms: i32,
    out_result: Option<&mut MaybeUninit<*mut Message>>,
) -> Status {
    let status = produce(out_result, || {
        let task = required(task, "task")?;
        task.result(|waiting| task.client.wait_for(timeout_ms, async { Ok(waiting.await) }))
    });
    explained(status, timeout_ms, task.map(|task| (&task.client, &task.inner)))
}

/// For event loops: like ringbolt_task_result(), but succeeds with NULL instead of waiting.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_try_result(
    task: Option<&Task>,
    out_result: Option<&mut MaybeUninit<*mut Message>>,
) -> Status {
    let advance = |waiting: &mut Waiting| match poll_until_stalled(waiting) {
        Poll::Ready(outcome) => Ok(outcome),
        Poll::Pending => Err(Error::TimedOut),
    };
    produce(out_result, || match required(task, "task")?.result(advance) {
        Err(Error::TimedOut) => Ok(std::ptr::null_mut()),
        result => result,
    })
}

/// Follows a task from its current state. In each message, `subject` is a state, or "progress" with the
/// worker's report as `data`, and `deliveries` is the attempt. RINGBOLT_CLOSED follows the final state.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_watch(
    task: Option<&Task>,
    out_watch: Option<&mut MaybeUninit<*mut Subscription>>,
) -> Status {
    produce(out_watch, || {
        let Task { inner, client, .. } = required(task, "task")?;
        Subscription::start(client, inner.watch())
    })
}

/// Cancels the task unless it has ended. The optional `out_canceled` is false if it had completed or failed.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_cancel(
    task: Option<&Task>,
    out_canceled: Option<&mut MaybeUninit<bool>>,
) -> Status {
    produce(out_canceled.or(Some(&mut MaybeUninit::uninit())), || {
        let Task { inner, client, .. } = required(task, "task")?;
        Ok(client.wait(inner.cancel())?.state == tasks::State::Canceled)
    })
}

/// Starts a failed or canceled task again, with its id and its input. An unfinished task is unchanged, and a
/// completed one is an error. `options_json` is optional: {"deadline":"10m"}.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_retry(task: Option<&Task>, options_json: Text) -> Status {
    guard(|| {
        let Task { inner, client, waiting, .. } = required(task, "task")?;
        let deadline = documents::retry_options(options_json.optional("options_json")?.unwrap_or("{}"))?;
        // A kept wait may already have the outcome that this call replaces.
        *waiting.lock().unwrap_or_else(PoisonError::into_inner) = None;
        match deadline {
            Some(deadline) => client.wait(inner.retry_with_deadline(deadline)).map(drop),
            None => client.wait(inner.retry()).map(drop),
        }
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_task_free(task: Option<Box<Task>>) {
    guard_value(|| drop(task));
}
