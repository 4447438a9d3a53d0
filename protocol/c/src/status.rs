//! Turns errors and panics into status codes.

use crate::pointers::{c_string, required};
use ringbolt_client::{Error, Result};
use std::cell::RefCell;
use std::ffi::{CString, c_char};
use std::mem::MaybeUninit;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The outcome of a call. Later versions may add failures.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Debug)]
#[allow(non_camel_case_types)]
pub enum Status {
    RINGBOLT_OK = 0,
    /// An argument is invalid. Nothing was sent.
    RINGBOLT_INVALID = 1,
    RINGBOLT_CONNECT_FAILED = 2,
    RINGBOLT_UNAUTHORIZED = 3,
    RINGBOLT_DISCONNECTED = 4,
    RINGBOLT_PROTOCOL_ERROR = 5,
    /// The client or the subscription has ended.
    RINGBOLT_CLOSED = 6,
    /// Nothing arrived in time. A request may still take effect.
    RINGBOLT_TIMED_OUT = 7,
    RINGBOLT_NO_RESPONDERS = 8,
    /// The message was not queued.
    RINGBOLT_BUFFER_FULL = 9,
    /// The server did not carry out the operation. The detail is the protocol's refusal code.
    RINGBOLT_REFUSED = 10,
    /// The operation may or may not have taken effect.
    RINGBOLT_UNCERTAIN = 11,
    /// Messages are missing here, and the subscription continues. The detail is their number.
    RINGBOLT_SLOW_CONSUMER = 12,
    /// A stream or the registry reported an error. The detail is JetStream's err_code, or else the status.
    RINGBOLT_API_ERROR = 13,
    /// The stream, consumer, message, bucket, key, agent or task does not exist.
    RINGBOLT_NOT_FOUND = 14,
    /// A bug in the library. Free the client.
    RINGBOLT_INTERNAL_ERROR = 15,
    /// The task has failed. ringbolt_last_error() has the reason and the text of its last worker.
    RINGBOLT_TASK_FAILED = 16,
    RINGBOLT_TASK_CANCELED = 17,
}

thread_local!(static LAST_ERROR: RefCell<(CString, u64)> = RefCell::default());

/// The library's version, as MAJOR.MINOR.PATCH.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_version() -> *const c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}

/// Describes this thread's last failure. The text is valid until its next failure.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_last_error() -> *const c_char {
    LAST_ERROR.try_with(|last| last.borrow().0.as_ptr()).unwrap_or(c"".as_ptr())
}

/// The number that goes with this thread's last failure, or 0. See ringbolt_status_t.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_last_error_detail() -> u64 {
    LAST_ERROR.try_with(|last| last.borrow().1).unwrap_or(0)
}

/// Runs the body of an exported function.
pub fn guard(body: impl FnOnce() -> Result<()>) -> Status {
    let ((status, detail), text) = match catch_unwind(AssertUnwindSafe(body)) {
        Ok(Ok(())) => return Status::RINGBOLT_OK,
        Ok(Err(error)) => (classify(&error), error.to_string()),
        Err(panic) => {
            let text = panic.downcast_ref().map(String::as_str).or(panic.downcast_ref().copied());
            ((Status::RINGBOLT_INTERNAL_ERROR, 0), format!("internal error: {}", text.unwrap_or("panic")))
        }
    };
    // Thread-local storage is already gone in an exit handler.
    LAST_ERROR.try_with(|last| last.replace((c_string(&text), detail))).ok();
    status
}

/// Replaces the text of this thread's last failure.
pub fn reword_last_error(text: &str) {
    LAST_ERROR.try_with(|last| last.borrow_mut().0 = c_string(text)).ok();
}

/// Like `guard`, for a function with a required out parameter.
pub fn produce<T: Default>(out: Option<&mut MaybeUninit<T>>, body: impl FnOnce() -> Result<T>) -> Status {
    guard(|| {
        let out = required(out, "the out parameter")?.write(T::default());
        body().map(|value| *out = value)
    })
}

/// Like `guard`, for a function that gives a number through an optional out parameter.
pub fn produce_number(out: Option<&mut MaybeUninit<u64>>, body: impl FnOnce() -> Result<u64>) -> Status {
    produce(out.or(Some(&mut MaybeUninit::uninit())), body)
}

/// Like `guard`, for a function without a status.
pub fn guard_value<T: Default>(body: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_default()
}

pub fn classify(error: &Error) -> (Status, u64) {
    use Status::*;
    match *error {
        Error::Invalid(_) => (RINGBOLT_INVALID, 0),
        Error::Connect(_) => (RINGBOLT_CONNECT_FAILED, 0),
        Error::Unauthorized(_) => (RINGBOLT_UNAUTHORIZED, 0),
        Error::Disconnected(_) => (RINGBOLT_DISCONNECTED, 0),
        Error::Protocol(_) => (RINGBOLT_PROTOCOL_ERROR, 0),
        Error::Closed => (RINGBOLT_CLOSED, 0),
        Error::TimedOut => (RINGBOLT_TIMED_OUT, 0),
        Error::NoResponders => (RINGBOLT_NO_RESPONDERS, 0),
        Error::BufferFull => (RINGBOLT_BUFFER_FULL, 0),
        Error::Refused { code, .. } => (RINGBOLT_REFUSED, code as u64),
        Error::Uncertain(_) => (RINGBOLT_UNCERTAIN, 0),
        Error::SlowConsumer { dropped } => (RINGBOLT_SLOW_CONSUMER, dropped),
        Error::Api { code, error_code, .. } => (
            if code == 404 { RINGBOLT_NOT_FOUND } else { RINGBOLT_API_ERROR },
            if error_code == 0 { code.into() } else { error_code.into() },
        ),
        Error::TaskFailed { .. } => (RINGBOLT_TASK_FAILED, 0),
        Error::TaskCanceled => (RINGBOLT_TASK_CANCELED, 0),
        _ => (RINGBOLT_INTERNAL_ERROR, 0),
    }
}

pub fn found<T>(value: Option<T>, kind: &str) -> Result<T> {
    value.ok_or_else(|| Error::Api { code: 404, error_code: 0, description: format!("{kind} not found") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_becomes_a_status() {
        assert_eq!(guard(|| panic!("broken")), Status::RINGBOLT_INTERNAL_ERROR);
        LAST_ERROR.with_borrow(|(text, _)| assert_eq!(text.as_c_str(), c"internal error: broken"));
        assert_eq!(guard_value::<u64>(|| panic!("broken")), 0);
    }
}
