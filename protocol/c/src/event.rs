//! Connection events in a form that C can read.

use crate::client::Client;
use crate::pointers::{export, export_string, required, ringbolt_string_free};
use crate::status::{Status, classify, produce};
use ringbolt_client::{Error, Event as Inner};
use std::ffi::c_char;
use std::mem::MaybeUninit;

/// Later versions may add kinds.
#[repr(C)]
#[allow(non_camel_case_types)]
pub enum EventKind {
    RINGBOLT_EVENT_OTHER = 0,
    RINGBOLT_EVENT_CONNECTED = 1,
    /// Subscriptions miss what is published until the next RINGBOLT_EVENT_CONNECTED.
    RINGBOLT_EVENT_DISCONNECTED = 2,
    /// The server will shut down.
    RINGBOLT_EVENT_LAME_DUCK = 3,
    /// The server has paused reading from this client.
    RINGBOLT_EVENT_PAUSED = 4,
    RINGBOLT_EVENT_RESUMED = 5,
    /// `count` publishes from `first_publish` reached no subscriber.
    RINGBOLT_EVENT_REFUSED = 6,
    /// `count` publishes from `first_publish` may have been lost. The client does not repeat them.
    RINGBOLT_EVENT_UNCERTAIN = 7,
    /// `subscription` dropped `count` messages.
    RINGBOLT_EVENT_SLOW_CONSUMER = 8,
    /// The server ended `subscription`.
    RINGBOLT_EVENT_SUBSCRIPTION_ENDED = 9,
    /// The last event.
    RINGBOLT_EVENT_CLOSED = 10,
}

/// Fields that do not apply are 0.
#[repr(C)]
pub struct Event {
    kind: EventKind,
    cause: Status,
    description: *const c_char,
    first_publish: u64,
    count: u64,
    subscription: u32,
}

fn export_event(event: Inner) -> *mut Event {
    use EventKind::*;
    let description = export_string(event.to_string());
    let (kind, error, range, subscription) = match event {
        Inner::Connected => (RINGBOLT_EVENT_CONNECTED, None, 0..0, 0),
        Inner::Disconnected(error) => (RINGBOLT_EVENT_DISCONNECTED, Some(error), 0..0, 0),
        Inner::LameDuck => (RINGBOLT_EVENT_LAME_DUCK, None, 0..0, 0),
        Inner::Flow { paused: true } => (RINGBOLT_EVENT_PAUSED, None, 0..0, 0),
        Inner::Flow { paused: false } => (RINGBOLT_EVENT_RESUMED, None, 0..0, 0),
        Inner::Refused { publishes, error } => (RINGBOLT_EVENT_REFUSED, Some(error), publishes, 0),
        Inner::Uncertain { publishes } => (RINGBOLT_EVENT_UNCERTAIN, None, publishes, 0),
        Inner::SlowConsumer { subscription, dropped } => {
            (RINGBOLT_EVENT_SLOW_CONSUMER, None, 0..dropped, subscription)
        }
        Inner::SubscriptionEnded { subscription, error } => {
            (RINGBOLT_EVENT_SUBSCRIPTION_ENDED, Some(error), 0..0, subscription)
        }
        Inner::Closed(error) => (RINGBOLT_EVENT_CLOSED, Some(error), 0..0, 0),
        _ => (RINGBOLT_EVENT_OTHER, None, 0..0, 0),
    };
    let cause = error.map_or(Status::RINGBOLT_OK, |error| classify(&error).0);
    let (first_publish, count) = (range.start, range.end - range.start);
    export(Event { kind, cause, description, first_publish, count, subscription })
}

/// Waits for the next event. Reading events is optional.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_next_event(
    client: Option<&Client>,
    timeout_ms: i32,
    out_event: Option<&mut MaybeUninit<*mut Event>>,
) -> Status {
    produce(out_event, || {
        let client = required(client, "client")?;
        let next = async { client.inner.next_event().await.ok_or(Error::Closed) };
        client.wait_for(timeout_ms, next).map(export_event)
    })
}

/// For event loops: takes an event that has already happened, or succeeds with NULL. It does no I/O.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_try_next_event(
    client: Option<&Client>,
    out_event: Option<&mut MaybeUninit<*mut Event>>,
) -> Status {
    produce(out_event, || {
        Ok(required(client, "client")?.inner.try_next_event().map(export_event).unwrap_or_default())
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_event_free(event: Option<Box<Event>>) {
    if let Some(event) = event {
        // SAFETY: The description came from `export_string`.
        unsafe { ringbolt_string_free(event.description.cast_mut()) };
    }
}
