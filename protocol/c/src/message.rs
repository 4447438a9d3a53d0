//! Received messages in a form that C can read.

use crate::pointers::{Text, c_string, check_array, export, required};
use crate::status::guard_value;
use ringbolt_bindings::Received;
use ringbolt_client::{Result, kv};
use std::ffi::{CString, c_char};
use std::ptr::null;

pub const RINGBOLT_KV_PUT: u32 = 0;
pub const RINGBOLT_KV_DELETE: u32 = 1;
pub const RINGBOLT_KV_PURGE: u32 = 2;

/// Header names are case-sensitive and may repeat.
#[repr(C)]
pub struct Header {
    pub name: *const c_char,
    pub value: *const c_char,
}

/// A received message, or an entry of a bucket. Only the library creates one: do not pass it a copy.
/// Times are nanoseconds since the Unix epoch. Fields that do not apply are NULL or 0.
#[repr(C)]
pub struct Message {
    /// The subject, or the key of an entry.
    subject: *const c_char,
    reply: *const c_char,
    /// The payload, which does not end in NUL.
    data: *const c_char,
    size: usize,
    headers: *const Header,
    header_count: usize,
    priority: u32,
    /// How the publisher compressed the payload. The library does not decompress it.
    compression: u32,
    correlation_id: u64,
    timestamp_ns: u64,
    deadline_ns: u64,
    /// The position in the stream, or the revision of an entry.
    sequence: u64,
    stored_ns: u64,
    /// How often a consumer or an ack group has delivered the message, including this time.
    deliveries: u64,
    /// How many stored messages follow.
    pending: u64,
    /// For an entry: RINGBOLT_KV_PUT, RINGBOLT_KV_DELETE or RINGBOLT_KV_PURGE.
    operation: u32,
}

/// The allocation behind each `Message` pointer.
#[repr(C)]
struct Owned {
    view: Message,
    message: ringbolt_client::Message,
    _subjects: (CString, Option<CString>),
    _strings: Vec<CString>,
    headers: Vec<Header>,
}

pub fn export_message(received: impl Into<Received>) -> *mut Message {
    let received = received.into();
    let (deadline_ns, message) = (received.deadline_nanos().unwrap_or(0), received.message);
    let strings: Vec<_> = message.headers.iter().flat_map(<[&str; 2]>::from).map(c_string).collect();
    let (subject, reply) = (c_string(&message.subject), message.reply.as_deref().map(c_string));
    let header = |pair: &[CString]| Header { name: pair[0].as_ptr(), value: pair[1].as_ptr() };
    let headers: Vec<_> = strings.chunks(2).map(header).collect();
    let view = Message {
        subject: subject.as_ptr(),
        reply: reply.as_ref().map_or(null(), |reply| reply.as_ptr()),
        data: if message.payload.is_empty() { c"".as_ptr() } else { message.payload.as_ptr().cast() },
        size: message.payload.len(),
        headers: if headers.is_empty() { null() } else { headers.as_ptr() },
        header_count: headers.len(),
        priority: message.priority as u32,
        compression: message.compression as u32,
        correlation_id: message.correlation_id,
        timestamp_ns: message.timestamp_nanos,
        deadline_ns,
        sequence: received.sequence,
        stored_ns: received.stored_nanos,
        deliveries: received.deliveries,
        pending: received.pending,
        operation: match received.operation {
            kv::Operation::Put => RINGBOLT_KV_PUT,
            kv::Operation::Delete => RINGBOLT_KV_DELETE,
            kv::Operation::Purge => RINGBOLT_KV_PURGE,
        },
    };
    export(Owned { view, message, _subjects: (subject, reply), _strings: strings, headers }).cast()
}

/// Fills the caller's array and returns the count. `receive` runs only if there is an array to fill.
///
/// # Safety
/// `out` is NULL or has room for `capacity` pointers.
pub unsafe fn export_messages<T: Into<Received>>(
    out: *mut *mut Message,
    capacity: usize,
    receive: impl FnOnce() -> Result<Vec<T>>,
) -> Result<usize> {
    check_array(out, capacity, "messages")?;
    let messages = receive()?;
    let count = messages.len();
    assert!(count <= capacity);
    for (index, message) in messages.into_iter().enumerate() {
        // SAFETY: The index is below the capacity.
        unsafe { out.add(index).write(export_message(message)) };
    }
    Ok(count)
}

/// # Safety
/// `message` is NULL or came from `export_message`, and lasts for `'a`.
pub unsafe fn original<'a>(message: *const Message) -> Result<&'a ringbolt_client::Message> {
    // SAFETY: The pointer was cast from an `Owned`.
    required(unsafe { message.cast::<Owned>().as_ref() }, "message").map(|owned| &owned.message)
}

/// The first value of a header, or NULL. It is valid as long as the message.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_message_header(message: *const Message, name: Text) -> *const c_char {
    let value = guard_value(|| {
        // SAFETY: The message came from `export_message`.
        let (owned, name) = (unsafe { message.cast::<Owned>().as_ref() }?, name.get("name").ok()?);
        Some(owned.headers[owned.message.headers.iter().position(|(own, _)| own == name)?].value)
    });
    value.unwrap_or(null())
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_message_free(message: *mut Message) {
    if !message.is_null() {
        // SAFETY: The message came from `export_message`, and the caller gives it up.
        guard_value(|| drop(unsafe { Box::from_raw(message.cast::<Owned>()) }));
    }
}
