//! Reads arguments from C and writes results.

use ringbolt_client::{Error, Result};
use std::ffi::{CStr, CString, c_char};
use std::time::Duration;

/// A timeout that never ends.
pub const RINGBOLT_FOREVER: i32 = -1;

/// A `const char *` from the caller. Rust code cannot construct one.
#[repr(transparent)]
pub struct Text(*const c_char);

impl Text {
    pub fn get(&self, name: &str) -> Result<&str> {
        required(self.optional(name)?, name)
    }

    pub fn optional(&self, name: &str) -> Result<Option<&str>> {
        // SAFETY: The C caller passed NULL or a string that lasts for the call.
        unsafe { string(self.0, name) }
    }
}

/// # Safety
/// `start` is NULL or points to a NUL-terminated string that lasts for `'a`.
pub unsafe fn string<'a>(start: *const c_char, name: &str) -> Result<Option<&'a str>> {
    // SAFETY: The caller guarantees it.
    let text = (!start.is_null()).then(|| unsafe { CStr::from_ptr(start) }.to_str());
    text.transpose().map_err(|_| Error::Invalid(format!("{name} is not UTF-8")))
}

/// # Safety
/// `start` is NULL or points to `count` items that last for `'a`.
pub unsafe fn slice<'a, T>(start: *const T, count: usize, name: &str) -> Result<&'a [T]> {
    if count == 0 {
        return Ok(&[]);
    }
    check_array(start, count, name)?;
    // SAFETY: The caller guarantees it.
    Ok(unsafe { std::slice::from_raw_parts(start, count) })
}

pub fn check_array<T>(start: *const T, count: usize, name: &str) -> Result<()> {
    if std::alloc::Layout::array::<T>(count).is_err() {
        return Err(Error::Invalid(format!("{name} cannot have the size {count}")));
    }
    required((!start.is_null()).then_some(()), name)
}

pub fn required<T>(pointer: Option<T>, name: &str) -> Result<T> {
    pointer.ok_or_else(|| Error::Invalid(format!("{name} must not be NULL")))
}

pub fn timeout(millis: i32) -> Result<Duration> {
    match u64::try_from(millis) {
        Ok(millis) => Ok(Duration::from_millis(millis)),
        Err(_) if millis == RINGBOLT_FOREVER => Ok(Duration::MAX),
        Err(_) => Err(Error::Invalid(format!("a time must be 0 or more, or RINGBOLT_FOREVER, not {millis}"))),
    }
}

/// Replaces NUL, which would cut the text short.
pub fn c_string(text: &str) -> CString {
    CString::new(text).or_else(|_| CString::new(text.replace('\0', "\u{fffd}"))).unwrap_or_default()
}

/// Frees a string that came through an out parameter.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_string_free(string: *mut c_char) {
    if !string.is_null() {
        // SAFETY: The string came from `export_string`. `free` does not depend on its current length.
        unsafe { libc::free(string.cast()) };
    }
}

/// Copies to the C heap, so that the caller may shorten the string in place, as some JSON parsers do.
pub fn export_string(text: String) -> *mut c_char {
    let text = c_string(&text);
    // SAFETY: `text` ends in NUL.
    let copy = unsafe { libc::strdup(text.as_ptr()) };
    assert!(!copy.is_null(), "out of memory");
    copy
}

pub fn export<T>(value: T) -> *mut T {
    Box::into_raw(Box::new(value))
}
