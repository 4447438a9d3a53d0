//! Types and functions that the ring and its two backends share.

use crate::token::Kind;
use std::io;
use std::time::Duration;

/// How long [`crate::Ring::turn`] may take.
#[derive(Clone, Copy, Debug)]
pub enum Wait {
    /// Submit, collect available completions, and return.
    Poll,
    /// Sleep until an operation completes or the timeout expires.
    Block(Option<Duration>),
}

/// A completion as io_uring reports it. The epoll backend produces the same values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RawCompletion {
    pub kind: Kind,
    /// A slot, listener number or file ticket, depending on `kind`.
    pub index: u32,
    /// The system call's return value, or its negated error number.
    pub result: i32,
    /// The operation stays armed and will complete again.
    pub more: bool,
    pub buffer: Option<u16>,
}

impl RawCompletion {
    /// The final completion of an operation.
    pub fn last(kind: Kind, index: u32, result: i32) -> RawCompletion {
        RawCompletion { kind, index, result, more: false, buffer: None }
    }
}

pub(crate) fn negated(error: &io::Error) -> i32 {
    -error.raw_os_error().unwrap_or(libc::EIO)
}

/// Makes a system call, again if a signal interrupts it, and returns its result in io_uring's convention.
pub(crate) fn system_call(mut call: impl FnMut() -> isize) -> i32 {
    loop {
        let returned = call();
        let result = if returned < 0 { negated(&io::Error::last_os_error()) } else { returned as i32 };
        if result != -libc::EINTR {
            return result;
        }
    }
}

/// Converts a result in io_uring's convention.
pub(crate) fn checked(result: i32) -> io::Result<i32> {
    if result < 0 { Err(io::Error::from_raw_os_error(-result)) } else { Ok(result) }
}
