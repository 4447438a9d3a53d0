//! Connecting, driving and closing a client.

use crate::pointers::{Text, export, export_string, required, timeout};
use crate::status::{Status, guard, guard_value, produce};
use ringbolt_bindings::{Options, json};
use ringbolt_client::tasks::Tasks;
use ringbolt_client::{Driver, Error, Result};
use std::ffi::{c_char, c_int};
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Up to this many calls per period do I/O without having to wait. Faster callers get batching instead.
const EAGER_CALLS_MAX: u64 = 16;
const EAGER_PERIOD: Duration = Duration::from_millis(10);
/// A longer wait completes a reconnect by itself.
const LOGIN_TIME: Duration = Duration::from_millis(100);
const CATCH_UP_TURNS_MAX: usize = 64;

/// A connection that reconnects by itself.
#[derive(Clone)]
pub struct Client {
    pub inner: ringbolt_client::Client,
    pub tasks: Tasks,
    driver: Arc<Driver>,
    /// The start of the current period, and its calls so far.
    eager: Arc<Mutex<(Instant, u64)>>,
    /// The program has asked for the descriptor, so its loop completes reconnects.
    has_event_loop: Arc<AtomicBool>,
}

impl Client {
    fn open(addresses: &Text, options: Option<&Options>) -> Result<Client> {
        let options = options.cloned().unwrap_or_default().build()?;
        let (inner, driver) = options.open(addresses.get("addresses")?)?;
        Ok(Client {
            tasks: inner.tasks(),
            inner,
            driver: Arc::new(driver),
            eager: Arc::new(Mutex::new((Instant::now(), 0))),
            has_event_loop: Arc::default(),
        })
    }

    pub fn wait<T>(&self, future: impl Future<Output = Result<T>>) -> Result<T> {
        self.driver.block_on(future, None).ok_or(Error::TimedOut)?
    }

    pub fn wait_for<T>(&self, millis: i32, future: impl Future<Output = Result<T>>) -> Result<T> {
        let time = timeout(millis)?;
        self.keep_up(time < LOGIN_TIME);
        self.driver.block_on(future, Some(time)).ok_or(Error::TimedOut)?
    }

    /// Like `wait`, for a future that only queues a message.
    pub fn send<T>(&self, future: impl Future<Output = Result<T>>) -> Result<T> {
        self.wait(future).inspect(|_| self.keep_up(true))
    }

    /// Does the I/O and the background work that need no waiting.
    pub fn catch_up(&self) {
        for _ in 0..CATCH_UP_TURNS_MAX {
            if self.driver.drive() != Some(Duration::ZERO) {
                break;
            }
        }
        self.turn();
    }

    /// Unlike `drive`, this leaves the descriptor readable, so an event loop sees what arrived.
    fn turn(&self) {
        self.driver.block_on(std::future::pending::<()>(), Some(Duration::ZERO));
    }

    /// A worker with a backlog never waits, but its replies, acknowledgements and pongs must still go out.
    fn keep_up(&self, may_wait: bool) {
        let (now, mut eager) = (Instant::now(), self.eager.lock().unwrap_or_else(PoisonError::into_inner));
        *eager = if now - eager.0 < EAGER_PERIOD { (eager.0, eager.1 + 1) } else { (now, 1) };
        if eager.1 <= EAGER_CALLS_MAX {
            drop(eager);
            if may_wait && !self.has_event_loop.load(Relaxed) {
                self.driver.finish_reconnect();
            }
            self.turn();
        }
    }
}

/// Creates options with the defaults.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_options_new() -> *mut Options {
    guard_value(|| export(Options::default()))
}

/// Sets an option, such as "request_timeout" to "2s". docs/reference/clients.md lists them.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_options_set(options: Option<&mut Options>, name: Text, value: Text) -> Status {
    guard(|| required(options, "options")?.set(name.get("name")?, value.get("value")?))
}

#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_options_free(options: Option<Box<Options>>) {
    guard_value(|| drop(options));
}

/// Connects to one of the comma-separated addresses: HOST:PORT, tls://HOST:PORT, unix://PATH or shm://PATH.
/// `options` is optional.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_connect(
    addresses: Text,
    options: Option<&Options>,
    out_client: Option<&mut MaybeUninit<*mut Client>>,
) -> Status {
    produce(out_client, || {
        let client = Client::open(&addresses, options)?;
        client.wait(client.inner.connected())?;
        Ok(export(client))
    })
}

/// Like ringbolt_connect(), without waiting. RINGBOLT_EVENT_CONNECTED or RINGBOLT_EVENT_CLOSED follows.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_open(
    addresses: Text,
    options: Option<&Options>,
    out_client: Option<&mut MaybeUninit<*mut Client>>,
) -> Status {
    produce(out_client, || Client::open(&addresses, options).map(export))
}

/// A descriptor that is readable when ringbolt_drive() has work. It stays the same across reconnects.
/// Do not read or close it.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_fd(client: Option<&Client>) -> c_int {
    client.map_or(-1, |client| {
        client.has_event_loop.store(true, Relaxed);
        client.driver.as_raw_fd()
    })
}

/// Sends and receives without waiting. Call it again when ringbolt_fd() is readable or after the timeout,
/// whose out parameter is optional.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_drive(
    client: Option<&Client>,
    out_timeout_ms: Option<&mut MaybeUninit<i32>>,
) -> Status {
    produce(out_timeout_ms.or(Some(&mut MaybeUninit::uninit())), || {
        let time = required(client, "client")?.driver.drive().ok_or(Error::Closed)?;
        Ok(time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(i32::MAX))
    })
}

/// Waits until the server has processed all publishes. Fails if one since the previous flush was refused or
/// is uncertain.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_flush(client: Option<&Client>) -> Status {
    guard(|| required(client, "client").and_then(|client| client.wait(client.inner.flush())))
}

/// Flushes and disconnects. Calls that wait in other threads return.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_close(client: Option<&Client>) -> Status {
    guard(|| required(client, "client").and_then(|client| client.wait(client.inner.close())))
}

/// Like ringbolt_close(), but first receives the messages in transit, which subscriptions can still read.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_drain(client: Option<&Client>) -> Status {
    guard(|| required(client, "client").and_then(|client| client.wait(client.inner.drain())))
}

/// Closes the client and frees it. Call ringbolt_close() first to learn whether its publishes arrived.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_client_free(client: Option<Box<Client>>) {
    guard_value(|| client.map(|client| client.wait(client.inner.close())));
}

#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_is_connected(client: Option<&Client>) -> bool {
    guard_value(|| client.is_some_and(|client| client.inner.is_connected()))
}

/// Describes the current or last server, including "transport" and "payload_bytes_max". The JSON is null
/// before the first connection.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_server_info(
    client: Option<&Client>,
    out_json: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_json, || json::server_info(&required(client, "client")?.inner).map(export_string))
}

/// Gives the counters "published", "accepted", "refused", "uncertain", "received", "dropped" and "connects".
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_statistics(
    client: Option<&Client>,
    out_json: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_json, || json::statistics(&required(client, "client")?.inner).map(export_string))
}

/// Makes a unique subject for replies.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_new_inbox(
    client: Option<&Client>,
    out_subject: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_subject, || Ok(export_string(required(client, "client")?.inner.new_inbox())))
}
