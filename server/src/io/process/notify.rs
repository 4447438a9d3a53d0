//! Readiness and watchdog messages for systemd (`sd_notify(3)`). Inactive unless `NOTIFY_SOCKET` is set.

use crate::io::admin::AdminState;
use crate::io::telemetry::metrics::SharedCounters;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{env, io};

/// How often the thread checks the server. Shards tick at the same rate.
const POLL: Duration = Duration::from_millis(100);
/// Store recovery takes as long as the store is large, so the start timeout is extended repeatedly.
const EXTEND_TIMEOUT: &str = "EXTEND_TIMEOUT_USEC=30000000";
const EXTEND_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds how long a service manager that does not read its socket can delay shutdown.
const SEND_TIME_MAX: Duration = Duration::from_secs(1);

/// Owns the thread that sends the messages. Dropping it stops the thread.
pub(super) struct Notifier(Option<(Sender<Running>, JoinHandle<()>)>);

struct Running {
    admin: Arc<AdminState>,
    shards: Vec<Arc<SharedCounters>>,
}

impl Notifier {
    /// An unusable socket is logged and does not stop the server: the variable may merely be inherited.
    pub(super) fn start() -> Notifier {
        let Some(name) = env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
            return Notifier(None);
        };
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name),
            None => SocketAddr::from_pathname(&name),
        };
        let started = address.and_then(Manager::new).and_then(|manager| {
            let (sender, receiver) = mpsc::channel();
            let thread = std::thread::Builder::new().name("notify".to_owned());
            Ok((sender, thread.spawn(move || report(manager, &receiver))?))
        });
        Notifier(started.inspect_err(warn).ok())
    }

    /// Reports that the server accepts clients, and starts feeding the watchdog.
    pub(super) fn ready(&self, admin: &Arc<AdminState>, shards: &[Arc<SharedCounters>]) {
        if let Some((sender, _)) = &self.0 {
            let _ = sender.send(Running { admin: Arc::clone(admin), shards: shards.to_vec() });
        }
    }
}

impl Drop for Notifier {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop(sender);
            let _ = thread.join();
        }
    }
}

fn report(mut manager: Manager, server: &Receiver<Running>) {
    let Running { admin, shards } = loop {
        manager.send(EXTEND_TIMEOUT);
        match server.recv_timeout(EXTEND_INTERVAL) {
            Ok(running) => break running,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    };
    let mut watchdog = watchdog_timeout().map(|timeout| Watchdog::new(timeout, shards.len(), Instant::now()));
    let mut is_announced = false;
    loop {
        is_announced = is_announced || manager.send("READY=1");
        let is_dropped = matches!(server.recv_timeout(POLL), Err(RecvTimeoutError::Disconnected));
        if is_dropped || admin.draining.load(Ordering::Relaxed) {
            break;
        }
        let ticks: Vec<u64> = shards.iter().map(|shard| shard.published()).collect();
        if watchdog.as_mut().is_some_and(|watchdog| watchdog.should_feed(&ticks, Instant::now())) {
            manager.send("WATCHDOG=1");
        }
    }
    // From here systemd applies its stop timeout instead of the watchdog.
    manager.send("STOPPING=1");
}

/// The watchdog timeout, if one applies to this process.
fn watchdog_timeout() -> Option<Duration> {
    if env::var("WATCHDOG_PID").is_ok_and(|pid| pid.parse() != Ok(std::process::id())) {
        return None;
    }
    env::var("WATCHDOG_USEC").ok()?.parse().ok().filter(|&micros| micros > 0).map(Duration::from_micros)
}

fn warn(error: &io::Error) {
    tracing::warn!("cannot notify the service manager through NOTIFY_SOCKET: {error}");
}

/// The socket is not connected, because systemd may bind its address again when it re-executes.
struct Manager {
    socket: UnixDatagram,
    address: SocketAddr,
    is_failing: bool,
}

impl Manager {
    fn new(address: SocketAddr) -> io::Result<Manager> {
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIME_MAX))?;
        Ok(Manager { socket, address, is_failing: false })
    }

    /// Returns whether the message was sent. Logs only the first of consecutive failures.
    fn send(&mut self, message: &str) -> bool {
        let sent = self.socket.send_to_addr(message.as_bytes(), &self.address);
        if let Err(error) = &sent
            && !self.is_failing
        {
            warn(error);
        }
        self.is_failing = sent.is_err();
        sent.is_ok()
    }
}

struct Watchdog {
    interval: Duration,
    fed_at: Instant,
    /// Each shard's tick count when the watchdog was last fed.
    ticks: Vec<u64>,
}

impl Watchdog {
    fn new(timeout: Duration, shards: usize, now: Instant) -> Watchdog {
        Watchdog { interval: timeout / 4, fed_at: now, ticks: vec![0; shards] }
    }

    /// True when a message is due and every shard has ticked since the previous one.
    fn should_feed(&mut self, ticks: &[u64], now: Instant) -> bool {
        let is_stalled = self.ticks.iter().zip(ticks).any(|(before, current)| before == current);
        if is_stalled || now - self.fed_at < self.interval {
            return false;
        }
        self.fed_at = now;
        self.ticks.copy_from_slice(ticks);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchdog_is_fed_only_while_every_shard_ticks() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut watchdog = Watchdog::new(Duration::from_secs(8), 2, start);
        assert!(watchdog.should_feed(&[20, 20], at(2)));
        assert!(!watchdog.should_feed(&[30, 30], at(3)), "not due yet");
        assert!(watchdog.should_feed(&[40, 40], at(4)));
        assert!(!watchdog.should_feed(&[60, 40], at(6)), "the second shard has stalled");
        assert!(!watchdog.should_feed(&[90, 40], at(9)));
        assert!(watchdog.should_feed(&[91, 41], at(9)), "the shard has recovered");
    }
}
