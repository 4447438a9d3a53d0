//! Workers and their jobs.

use crate::client::Client;
use crate::heartbeat::{Heartbeat, Running};
use crate::pointers::{Text, c_string, export, required, slice};
use crate::status::{Status, guard, guard_value, produce};
use crate::subscription::poll_until_stalled;
use ringbolt_bindings::{tasks::worker_options, unix_nanos};
use ringbolt_client::tasks::{self, Failure};
use ringbolt_client::{Error, Result};
use std::ffi::{CString, c_char, c_void};
use std::mem::MaybeUninit;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

/// Receives the jobs of one capability, across reconnects.
pub struct Worker {
    inner: tasks::Worker,
    heartbeat: Arc<Heartbeat>,
    client: Client,
}

/// One attempt at a task. Only the library creates one: do not pass it a copy.
#[repr(C)]
pub struct Job {
    /// The id of the task.
    id: *const c_char,
    /// NULL if the task has none.
    key: *const c_char,
    /// The input, which does not end in NUL.
    data: *const c_char,
    size: usize,
    /// Counts from 1. An earlier attempt may have done some or all of the work.
    attempt: u64,
    /// In nanoseconds since the Unix epoch, or 0.
    deadline_ns: u64,
}

/// The allocation behind each `Job` pointer.
#[repr(C)]
struct OwnedJob {
    view: Job,
    inner: tasks::Job,
    _strings: (CString, Option<CString>),
    header_values: Vec<CString>,
    _running: Running,
    client: Client,
}

impl Worker {
    fn export_job(&self, next: Option<tasks::Job>) -> Result<*mut Job> {
        let inner = next.ok_or(Error::Closed)?;
        let (id, key) = (c_string(inner.id()), inner.key().map(c_string));
        let view = Job {
            id: id.as_ptr(),
            key: key.as_ref().map_or(std::ptr::null(), |key| key.as_ptr()),
            data: if inner.data().is_empty() { c"".as_ptr() } else { inner.data().as_ptr().cast() },
            size: inner.data().len(),
            attempt: inner.attempt(),
            deadline_ns: inner.deadline().map_or(0, unix_nanos),
        };
        let header_values = inner.headers().iter().map(|(_, value)| c_string(value)).collect();
        let (_running, client) = (self.heartbeat.begin_job(), self.client.clone());
        Ok(export(OwnedJob { view, inner, _strings: (id, key), header_values, _running, client }).cast())
    }
}

/// # Safety
/// `job` is NULL or came from `export_job`, and lasts for `'a`.
unsafe fn owned<'a>(job: *const Job) -> Result<&'a OwnedJob> {
    // SAFETY: The pointer was cast from an `OwnedJob`.
    required(unsafe { job.cast::<OwnedJob>().as_ref() }, "job")
}

/// Joins the queue of a capability. `options_json` is optional, as are its fields:
/// {"name":"scanner","concurrency":4,"attempts":5,"wait":"30s","backoff":["1s","5m"],"timeout":"10m"}.
/// The last four apply to the whole queue. The backoff doubles within its range, or is one duration. The
/// worker has a thread that does the client's I/O while the program holds a job, so a job needs no calls.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_worker_start(
    client: Option<&Client>,
    capability: Text,
    options_json: Text,
    out_worker: Option<&mut MaybeUninit<*mut Worker>>,
) -> Status {
    produce(out_worker, || {
        let client = required(client, "client")?;
        let (options, queue) = worker_options(options_json.optional("options_json")?.unwrap_or("{}"))?;
        let heartbeat = Heartbeat::start(client.clone())?;
        let inner = client.wait(client.tasks.worker_with(capability.get("capability")?, &options, &queue))?;
        Ok(export(Worker { inner, heartbeat, client: client.clone() }))
    })
}

/// Waits for a free slot and a job. A timeout loses nothing.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_worker_next(
    worker: Option<&Worker>,
    timeout_ms: i32,
    out_job: Option<&mut MaybeUninit<*mut Job>>,
) -> Status {
    produce(out_job, || {
        let worker = required(worker, "worker")?;
        worker.export_job(worker.client.wait_for(timeout_ms, worker.inner.next())?)
    })
}

/// For event loops: takes a job that is ready, or succeeds with NULL.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_worker_try_next(
    worker: Option<&Worker>,
    out_job: Option<&mut MaybeUninit<*mut Job>>,
) -> Status {
    produce(out_job, || {
        let worker = required(worker, "worker")?;
        match poll_until_stalled(worker.inner.next()) {
            Poll::Ready(next) => worker.export_job(next?),
            Poll::Pending => Ok(std::ptr::null_mut()),
        }
    })
}

/// Leaves the queue. The worker yields the jobs in transit, and RINGBOLT_CLOSED once all jobs have ended.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_worker_stop(worker: Option<&Worker>) -> Status {
    guard(|| {
        let Worker { inner, client, .. } = required(worker, "worker")?;
        inner.stop();
        client.catch_up();
        Ok(())
    })
}

/// Stops the worker, and fails the attempts that it has not yielded. The other jobs continue.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_worker_free(worker: Option<Box<Worker>>) {
    let Some(worker) = worker else { return };
    guard_value(|| {
        drop(worker.inner);
        worker.client.catch_up();
    });
}

/// The first value of a header that the task was submitted with, or NULL. It is valid as long as the job.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_job_header(job: *const Job, name: Text) -> *const c_char {
    let value = guard_value(|| {
        // SAFETY: The job came from this library.
        let job = unsafe { owned(job) }.ok()?;
        let name = name.get("name").ok()?;
        let position = job.inner.headers().iter().position(|(own, _)| own == name)?;
        Some(job.header_values[position].as_ptr())
    });
    value.unwrap_or(std::ptr::null())
}

/// How long this attempt may run, or 0 if it has no timeout.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_job_timeout_ms(job: *const Job) -> u64 {
    // SAFETY: The job came from this library.
    let timeout = guard_value(|| unsafe { owned(job) }.ok()?.inner.timeout());
    timeout.map_or(0, |time| time.as_millis() as u64)
}

/// Sends a report to the task's current watchers.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_job_progress(job: *const Job, data: *const c_void, size: usize) -> Status {
    guard(|| {
        // SAFETY: The job came from this library, and `data` has `size` bytes.
        let (job, report) = unsafe { (owned(job)?, slice::<u8>(data.cast(), size, "data")?) };
        job.client.send(async { job.inner.progress(report) })
    })
}

/// Whether the program should stop and free the job, because its outcome no longer counts: the task was
/// canceled, has expired or has passed to another worker, the attempt has timed out, or the client has
/// closed.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_job_is_canceled(job: *const Job) -> bool {
    // SAFETY: The job came from this library.
    guard_value(|| unsafe { owned(job) }.is_ok_and(|job| job.inner.is_canceled()))
}

/// Ends the attempt with a result, and waits for the server's confirmation, across reconnects. Only the first
/// outcome of a job counts, and none once it is canceled.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_job_complete(job: *const Job, data: *const c_void, size: usize) -> Status {
    guard(|| {
        // SAFETY: The job came from this library, and `data` has `size` bytes.
        let (job, result) = unsafe { (owned(job)?, slice::<u8>(data.cast(), size, "data")?) };
        job.client.wait(job.inner.complete(result.to_vec()))
    })
}

/// Like ringbolt_job_complete(), without a result. The task runs again if it has attempts left.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_job_fail(job: *const Job, reason: Text) -> Status {
    guard(|| {
        // SAFETY: The job came from this library.
        let job = unsafe { owned(job) }?;
        job.client.wait(job.inner.fail(Failure::retry(reason.get("reason")?)))
    })
}

/// Like ringbolt_job_fail(), but the task fails now.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_job_reject(job: *const Job, reason: Text) -> Status {
    guard(|| {
        // SAFETY: The job came from this library.
        let job = unsafe { owned(job) }?;
        job.client.wait(job.inner.fail(Failure::reject(reason.get("reason")?)))
    })
}

/// Like ringbolt_job_fail(). The optional `detail`, such as a stack, is kept in the task's "errors". Unless
/// `delay_ms` is 0, it is the time until the next attempt, in place of the queue's backoff.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_job_fail_with(
    job: *const Job,
    reason: Text,
    detail: Text,
    delay_ms: u32,
) -> Status {
    guard(|| {
        // SAFETY: The job came from this library.
        let job = unsafe { owned(job) }?;
        let detail = detail.optional("detail")?.unwrap_or_default();
        let mut failure = Failure::retry(reason.get("reason")?).with_detail(detail);
        if delay_ms > 0 {
            failure = failure.after(Duration::from_millis(delay_ms.into()));
        }
        job.client.wait(job.inner.fail(failure))
    })
}

/// Like ringbolt_job_reject(), with an optional `detail`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_job_reject_with(job: *const Job, reason: Text, detail: Text) -> Status {
    guard(|| {
        // SAFETY: The job came from this library.
        let job = unsafe { owned(job) }?;
        let detail = detail.optional("detail")?.unwrap_or_default();
        job.client.wait(job.inner.fail(Failure::reject(reason.get("reason")?).with_detail(detail)))
    })
}

/// Frees the job. If it has no outcome, the attempt fails.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_job_free(job: *mut Job) {
    if job.is_null() {
        return;
    }
    guard_value(|| {
        // SAFETY: The job came from `export_job`, and the caller gives it up.
        let job = unsafe { Box::from_raw(job.cast::<OwnedJob>()) };
        drop(job.inner);
        job.client.catch_up();
    });
}
