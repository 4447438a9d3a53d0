//! Publishing, requests, replies and acknowledgements.

use crate::client::Client;
use crate::message::{Header, Message, export_message, export_messages, original};
use crate::pointers::{Text, required, slice, string, timeout};
use crate::status::{Status, guard, produce, produce_number};
use ringbolt_bindings::choose;
use ringbolt_client::{Ack, Compression, Error, Headers, Priority, Publish, Result};
use std::ffi::c_void;
use std::mem::MaybeUninit;
use std::time::{Duration, SystemTime};

pub const RINGBOLT_PRIORITY_NORMAL: u32 = 0;
pub const RINGBOLT_PRIORITY_CRITICAL: u32 = 1;
pub const RINGBOLT_PRIORITY_HIGH: u32 = 2;
pub const RINGBOLT_PRIORITY_LOW: u32 = 3;
pub const RINGBOLT_PRIORITY_BACKGROUND: u32 = 4;
pub const RINGBOLT_COMPRESSION_NONE: u32 = 0;
pub const RINGBOLT_COMPRESSION_LZ4: u32 = 1;
pub const RINGBOLT_COMPRESSION_ZSTD: u32 = 2;

/// cbindgen:ignore
const PRIORITIES: [(u32, Priority); 5] = [
    (RINGBOLT_PRIORITY_NORMAL, Priority::Normal),
    (RINGBOLT_PRIORITY_CRITICAL, Priority::Critical),
    (RINGBOLT_PRIORITY_HIGH, Priority::High),
    (RINGBOLT_PRIORITY_LOW, Priority::Low),
    (RINGBOLT_PRIORITY_BACKGROUND, Priority::Background),
];
/// cbindgen:ignore
const COMPRESSIONS: [(u32, Compression); 3] = [
    (RINGBOLT_COMPRESSION_NONE, Compression::None),
    (RINGBOLT_COMPRESSION_LZ4, Compression::Lz4),
    (RINGBOLT_COMPRESSION_ZSTD, Compression::Zstd),
];

/// The options of one message, which are optional wherever they appear. NULL or 0 selects a field's default.
#[repr(C)]
pub struct PublishOptions {
    /// Must be sizeof(ringbolt_publish_options_t), so that later versions can add fields.
    struct_size: usize,
    reply: Text,
    headers: *const Header,
    header_count: usize,
    /// A RINGBOLT_PRIORITY_ value.
    priority: u32,
    /// A RINGBOLT_COMPRESSION_ value that declares how the payload is already compressed.
    compression: u32,
    /// Matches the reply to a request by correlation id. This is faster, but NATS clients cannot answer.
    correlated: bool,
    correlation_id: u64,
    /// The publisher's time, in nanoseconds since the Unix epoch.
    timestamp_ns: u64,
    /// When the server may drop the undelivered message, in nanoseconds since the Unix epoch.
    deadline_ns: u64,
}

/// Calls `send` with the options applied to the message.
pub fn with_options<T>(
    publish: Publish<'_>,
    options: Option<&PublishOptions>,
    send: impl FnOnce(Publish<'_>) -> Result<T>,
) -> Result<T> {
    let Some(options) = options else { return send(publish) };
    if options.struct_size != size_of::<PublishOptions>() {
        return Err(Error::Invalid("struct_size must be sizeof(ringbolt_publish_options_t)".into()));
    }
    let mut headers = Headers::new();
    // SAFETY: Only C constructs options, with this many headers.
    for header in unsafe { slice(options.headers, options.header_count, "headers") }? {
        // SAFETY: The fields of a header are strings.
        let text = |field, name| required(unsafe { string(field, name) }?, name);
        headers.append(text(header.name, "a header name")?, text(header.value, "a header value")?)?;
    }
    let mut publish = publish.headers(&headers).timestamp_nanos(options.timestamp_ns);
    publish = publish.compression(choose("compression", options.compression, &COMPRESSIONS)?);
    if let Some(reply) = options.reply.optional("reply")? {
        publish = publish.reply(reply);
    }
    // A response already has the priority and the correlation id of its request.
    if options.priority != 0 {
        publish = publish.priority(choose("priority", options.priority, &PRIORITIES)?);
    }
    if options.correlation_id != 0 {
        publish = publish.correlation_id(options.correlation_id);
    }
    if options.deadline_ns != 0 {
        publish = publish.deadline(SystemTime::UNIX_EPOCH + Duration::from_nanos(options.deadline_ns));
    }
    send(if options.correlated { publish.correlated() } else { publish })
}

/// Queues a message, waiting only for room in the send buffer. An occasional message is sent at once, but a
/// burst is batched: end it with ringbolt_flush(), ringbolt_drive() or any call that waits. The optional
/// `out_number` identifies the message in events.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_publish(
    client: Option<&Client>,
    subject: Text,
    data: *const c_void,
    size: usize,
    options: Option<&PublishOptions>,
    out_number: Option<&mut MaybeUninit<u64>>,
) -> Status {
    produce_number(out_number, || {
        let client = required(client, "client")?;
        // SAFETY: `data` has `size` bytes.
        let publish = Publish::new(subject.get("subject")?, unsafe { slice(data.cast(), size, "data") }?);
        with_options(publish, options, |publish| client.send(client.inner.send(publish)))
    })
}

/// Like ringbolt_publish(), but leaves I/O to later calls, and returns RINGBOLT_BUFFER_FULL instead of
/// waiting.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_try_publish(
    client: Option<&Client>,
    subject: Text,
    data: *const c_void,
    size: usize,
    options: Option<&PublishOptions>,
    out_number: Option<&mut MaybeUninit<u64>>,
) -> Status {
    produce_number(out_number, || {
        // SAFETY: `data` has `size` bytes.
        let publish = Publish::new(subject.get("subject")?, unsafe { slice(data.cast(), size, "data") }?);
        with_options(publish, options, |publish| required(client, "client")?.inner.try_send(publish))
    })
}

/// Sends a request and waits for the first reply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_request(
    client: Option<&Client>,
    subject: Text,
    data: *const c_void,
    size: usize,
    options: Option<&PublishOptions>,
    timeout_ms: i32,
    out_reply: Option<&mut MaybeUninit<*mut Message>>,
) -> Status {
    produce(out_reply, || {
        let (client, time) = (required(client, "client")?, timeout(timeout_ms)?);
        // SAFETY: `data` has `size` bytes.
        let (subject, data) = (subject.get("subject")?, unsafe { slice(data.cast(), size, "data") }?);
        let capability = subject.strip_prefix("$REG.call.");
        with_options(Publish::new(capability.unwrap_or(subject), data), options, |publish| match capability {
            Some(_) => client.wait(client.inner.registry().send_call(publish, time)),
            None => client.wait(client.inner.send_request(publish, time)),
        })
        .map(export_message)
    })
}

/// Sends a request and collects `capacity` replies, or as many as arrive in time.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_gather(
    client: Option<&Client>,
    subject: Text,
    data: *const c_void,
    size: usize,
    options: Option<&PublishOptions>,
    timeout_ms: i32,
    messages: *mut *mut Message,
    capacity: usize,
    out_count: Option<&mut MaybeUninit<usize>>,
) -> Status {
    let gather = || {
        let (client, time) = (required(client, "client")?, timeout(timeout_ms)?);
        let count = capacity.try_into().unwrap_or(u32::MAX);
        // SAFETY: `data` has `size` bytes.
        let publish = Publish::new(subject.get("subject")?, unsafe { slice(data.cast(), size, "data") }?);
        with_options(publish, options, |publish| client.wait(client.inner.gather(publish, count, time)))
    };
    // SAFETY: The array has this capacity.
    produce(out_count, || unsafe { export_messages(messages, capacity, gather) })
}

/// Queues the reply to a request. For a job from an ack group, that is its result and acknowledges it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_respond(
    client: Option<&Client>,
    request: *const Message,
    data: *const c_void,
    size: usize,
    options: Option<&PublishOptions>,
) -> Status {
    guard(|| {
        let client = required(client, "client")?;
        // SAFETY: The request came from this library, and `data` has `size` bytes.
        let (request, data) = unsafe { (original(request)?, slice(data.cast(), size, "data")?) };
        let response = request.view().response(data)?;
        with_options(response, options, |response| client.send(client.inner.send(response))).map(drop)
    })
}

/// # Safety
/// `message` is NULL or came from this library.
unsafe fn answer(client: Option<&Client>, message: *const Message, ack: Ack) -> Status {
    guard(|| {
        // SAFETY: The caller guarantees it.
        let (client, message) = (required(client, "client")?, unsafe { original(message) }?);
        client.send(client.inner.ack(message, ack))
    })
}

/// Queues the acknowledgement of a message from a consumer or an ack group.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_ack(client: Option<&Client>, message: *const Message) -> Status {
    // SAFETY: The message came from this library.
    unsafe { answer(client, message, Ack::Ack) }
}

/// Like ringbolt_ack(), but waits for the server's confirmation.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_ack_sync(client: Option<&Client>, message: *const Message) -> Status {
    guard(|| {
        // SAFETY: The message came from this library.
        let (client, message) = (required(client, "client")?, unsafe { original(message) }?);
        client.wait(client.inner.double_ack(message))
    })
}

/// Asks for another delivery of the message after a delay, which may be 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_nak(
    client: Option<&Client>,
    message: *const Message,
    delay_ms: u32,
) -> Status {
    let delay = (delay_ms > 0).then(|| Duration::from_millis(delay_ms.into()));
    // SAFETY: The message came from this library.
    unsafe { answer(client, message, Ack::Nak(delay)) }
}

/// Like ringbolt_nak(). A dead letter has the first 200 characters of the last reason.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_nak_with_reason(
    client: Option<&Client>,
    message: *const Message,
    delay_ms: u32,
    reason: Text,
) -> Status {
    let delay = (delay_ms > 0).then(|| Duration::from_millis(delay_ms.into()));
    guard(|| {
        // SAFETY: The message came from this library.
        let (client, message) = (required(client, "client")?, unsafe { original(message) }?);
        client.send(client.inner.nak(message, delay, reason.get("reason")?))
    })
}

/// Restarts the message's acknowledgement timer.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_in_progress(client: Option<&Client>, message: *const Message) -> Status {
    // SAFETY: The message came from this library.
    unsafe { answer(client, message, Ack::Progress) }
}

/// Tells the server never to deliver the message again.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_term(client: Option<&Client>, message: *const Message) -> Status {
    // SAFETY: The message came from this library.
    unsafe { answer(client, message, Ack::Term) }
}

/// Like ringbolt_term(). The dead letter has the first 200 characters of the reason.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_term_with_reason(
    client: Option<&Client>,
    message: *const Message,
    reason: Text,
) -> Status {
    guard(|| {
        // SAFETY: The message came from this library.
        let (client, message) = (required(client, "client")?, unsafe { original(message) }?);
        client.send(client.inner.term(message, reason.get("reason")?))
    })
}
