//! Joins a session to its transport without blocking. All drivers are loops around a [`Link`].

mod socket;
mod tls;
mod wire;

pub use socket::{Bell, sleep};

use crate::address::{Address, Endpoint, Transport};
use crate::credentials::Credentials;
use crate::error::{Error, Result};
use crate::message::MessageRef;
use crate::options::{ConnectOptions, after};
use crate::session::{Outbox, Session, Token};
use ringbolt_protocol::native::peek_frame;
use ringbolt_shm::{Interest, Stream};
use rustix::event::epoll::{self, EventData, EventFlags};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering::SeqCst};
use std::time::{Duration, Instant, SystemTime};
use tls::Tls;
use wire::Wire;

/// The size of one read. The buffer grows for a larger frame.
const READ_BYTES: usize = 64 << 10;
/// A read takes up to this much of a frame that has begun, because each costs a turn of the caller's loop.
const FRAME_READ_BYTES_MAX: usize = 1 << 20;
/// Only the socket tells a shared-memory client that never sleeps that its server has died.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// A caller whose turns are closer together completes a login in time without waiting for it.
const OCCASIONAL_GAP: Duration = Duration::from_millis(100);

pub struct Link {
    pub session: Session,
    /// Contains the current wire, so that callers can wait on one descriptor across reconnects.
    pub epoll: Arc<OwnedFd>,
    wire: Wire,
    /// The descriptor of the wire, or -1. It never names one that is closed.
    pub wire_number: Arc<AtomicI32>,
    watched: EventFlags,
    /// The next read must first look at the socket of a shared-memory wire.
    is_armed: bool,
    socket_check_at: Instant,
    ticked_at: Instant,
    /// Reported when the input ends, because that may hold refusals and the server's reason.
    write_error: Option<io::Error>,
    input: Vec<u8>,
    filled: usize,
    /// The last read did not find the wire empty.
    may_have_input: bool,
    /// The provider's credentials for the attempt in progress.
    provided: Credentials,
    /// The expiry of the credentials, and when to ask the provider again.
    renewal: Option<(u64, Instant)>,
}

pub fn local_error(error: impl Into<io::Error>) -> Error {
    Error::Connect(format!("any server: {}", error.into()))
}

fn lost(error: io::Error) -> Error {
    Error::Disconnected(error.to_string())
}

impl Link {
    pub fn new(addresses: &str, options: ConnectOptions) -> Result<Link> {
        // Unlike a thread-local generator, this differs between forked processes.
        let mut seed = [0; 8];
        rustix::rand::getrandom(&mut seed, rustix::rand::GetRandomFlags::empty()).map_err(local_error)?;
        Ok(Link {
            session: Session::new(addresses, options, u64::from_ne_bytes(seed), Instant::now())?,
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC).map_err(local_error)?.into(),
            wire: Wire::None,
            wire_number: Arc::new(AtomicI32::new(-1)),
            watched: EventFlags::empty(),
            is_armed: false,
            socket_check_at: Instant::now(),
            ticked_at: Instant::now(),
            write_error: None,
            input: vec![0; READ_BYTES],
            filled: 0,
            may_have_input: false,
            provided: Credentials::default(),
            renewal: None,
        })
    }

    /// Reads once and processes the frames. Returns whether anything arrived.
    #[inline]
    pub fn read(&mut self, handler: &mut impl FnMut(MessageRef<'_>, Option<Token>, &mut Outbox)) -> bool {
        self.disarm();
        let frame_bytes = peek_frame(&self.input[..self.filled]).map_or(0, |(_, bytes)| bytes);
        let end = frame_bytes.clamp(self.filled + READ_BYTES, self.filled + FRAME_READ_BYTES_MAX);
        if self.input.len() < end {
            self.input.resize(end, 0);
        }
        let consumed = match self.wire.read(&mut self.input[self.filled..end]) {
            Ok(bytes @ 1..) => {
                self.filled += bytes;
                self.session.receive(&self.input[..self.filled], handler)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock && self.write_error.is_none() => {
                self.may_have_input = false;
                return false;
            }
            result => {
                let error = self.write_error.take().or(result.err());
                Err(self.explain_end(error))
            }
        };
        match consumed {
            Ok(0) => {}
            Ok(bytes) => {
                self.input.copy_within(bytes..self.filled, 0);
                self.filled -= bytes;
            }
            Err(error) => self.disconnect(error),
        }
        self.may_have_input = true;
        true
    }

    /// Takes the place of `read` while the caller has no room. The server is not to blame for the silence.
    pub fn skip_read(&mut self) {
        self.disarm();
        self.session.receive(&[], &mut |_, _, _| {}).expect("empty input is valid");
    }

    /// Writes what the wire takes. Returns whether it took anything.
    #[inline]
    pub fn write(&mut self) -> bool {
        let mut has_written = false;
        while self.wants_write() {
            match self.wire.write(self.session.output()) {
                Ok(0) => break,
                Ok(bytes) => self.session.advance(bytes),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => self.write_error = Some(error),
            }
            has_written = true;
        }
        has_written
    }

    /// Runs the timers and writes what they queue.
    #[inline]
    pub fn tick(&mut self, now: Instant) {
        self.ticked_at = now;
        let result = match self.session.tick(now) {
            Ok(Some(address)) => self.dial(address),
            Ok(None) => match &self.wire {
                Wire::Dialling(_, result) => result.try_recv().map_or(Ok(()), |wire| self.attach(wire)),
                _ => Ok(()),
            },
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            self.disconnect(error);
        }
        if now >= self.socket_check_at {
            (self.is_armed, self.socket_check_at) = (true, now + SOCKET_CHECK_INTERVAL);
        }
        if self.session.options().provider.is_some() {
            self.renew(now);
        }
        self.write();
    }

    /// Arranges for `epoll` to signal the next input or room, and returns how long the caller may sleep.
    pub fn prepare_wait(&mut self, wants_read: bool, now: Instant) -> Option<Duration> {
        if wants_read && (self.may_have_input || self.write_error.is_some()) {
            return Some(Duration::ZERO);
        }
        let (interest, mut flags) = match (wants_read, self.wants_write()) {
            (true, true) => (Some(Interest::Both), EventFlags::IN | EventFlags::OUT),
            (true, false) => (Some(Interest::Read), EventFlags::IN),
            (false, true) => (Some(Interest::Write), EventFlags::OUT),
            (false, false) => (None, EventFlags::empty()),
        };
        if let (Wire::Shared(stream), Some(interest)) = (&mut self.wire, interest) {
            (self.is_armed, flags) = (true, EventFlags::IN);
            if !stream.prepare_wait(interest) {
                return Some(Duration::ZERO);
            }
        }
        if let Err(error) = self.watch(flags) {
            self.disconnect(lost(error));
            return Some(Duration::ZERO);
        }
        let deadline = self.session.deadline()?;
        Some(self.renewal.map_or(deadline, |(_, time)| time.min(deadline)) - now)
    }

    /// How long a call that normally takes one turn should wait for a reconnect. A login takes several turns,
    /// so a program that seldom calls would time out in every attempt. It waits no longer than it was away.
    #[inline]
    pub fn reconnect_wait(&self) -> Option<Duration> {
        if self.session.is_connected() {
            return None;
        }
        let gap = self.ticked_at.elapsed();
        (gap >= OCCASIONAL_GAP).then(|| gap.min(self.session.options().connection_timeout))
    }

    pub fn abort(&mut self) {
        self.set_wire(Wire::None);
        self.session.abort(Error::Closed);
    }

    /// The shared-memory stream, if that is the transport, together with the session.
    #[inline]
    pub fn shared(&mut self) -> Option<(&mut Stream, &mut Session)> {
        if let Wire::Shared(stream) = &mut self.wire { Some((stream, &mut self.session)) } else { None }
    }

    /// How much output is worth a write while the caller keeps publishing.
    #[inline]
    pub fn write_threshold(&self) -> usize {
        if matches!(self.wire, Wire::Shared(_)) { 15 << 10 } else { 60 << 10 }
    }

    #[inline]
    pub fn wants_write(&mut self) -> bool {
        (!self.session.output().is_empty() || self.wire.wants_write()) && self.write_error.is_none()
    }

    #[inline]
    fn disarm(&mut self) {
        if std::mem::take(&mut self.is_armed)
            && let Wire::Shared(stream) = &mut self.wire
        {
            stream.finish_wait();
        }
    }

    #[cold]
    fn explain_end(&self, error: Option<io::Error>) -> Error {
        // A TLS listener drops a plain client without a word.
        let may_need_tls = matches!(self.wire, Wire::Tcp(_, None)) && self.session.server_info().is_none();
        let hint = if may_need_tls { "; if it requires TLS, use a tls:// address" } else { "" };
        let error = error.filter(|error| error.kind() != ErrorKind::ConnectionReset);
        error.map_or_else(|| Error::Disconnected(format!("the server closed the connection{hint}")), lost)
    }

    #[cold]
    fn dial(&mut self, address: Address) -> Result<()> {
        let options = self.session.options();
        self.provided = options.provider.as_ref().map(|provide| provide()).transpose()?.unwrap_or_default();
        let tls = match (&address.endpoint, address.transport) {
            (Endpoint::Host(host, _), Transport::Tls) => {
                Some(Tls::new(address.tls_name.as_ref().unwrap_or(host), options)?)
            }
            _ => None,
        };
        self.attach(Wire::dial(address, tls, options))
    }

    #[cold]
    fn attach(&mut self, wire: io::Result<Wire>) -> Result<()> {
        self.set_wire(wire.map_err(lost)?);
        if let Some(transport) = self.wire.transport() {
            self.session.connected(transport, std::mem::take(&mut self.provided));
        }
        Ok(())
    }

    #[cold]
    fn disconnect(&mut self, error: Error) {
        self.set_wire(Wire::None);
        self.session.disconnected(error, Instant::now());
    }

    fn set_wire(&mut self, wire: Wire) {
        // Closing does not unregister a descriptor that a thread or a child process shares.
        self.watch(EventFlags::empty()).ok();
        self.wire_number.store(wire.descriptor().map_or(-1, |wire| wire.as_raw_fd()), SeqCst);
        (self.wire, self.watched, self.write_error, self.filled) = (wire, EventFlags::empty(), None, 0);
    }

    fn watch(&mut self, flags: EventFlags) -> io::Result<()> {
        let Some(wire) = self.wire.descriptor().filter(|_| flags != self.watched) else { return Ok(()) };
        match (self.watched.is_empty(), flags.is_empty()) {
            (true, _) => epoll::add(&self.epoll, wire, EventData::new_u64(0), flags)?,
            (false, false) => epoll::modify(&self.epoll, wire, EventData::new_u64(0), flags)?,
            (false, true) => epoll::delete(&self.epoll, wire)?,
        }
        self.watched = flags;
        Ok(())
    }

    /// Asks the provider each time that half of the remaining lifetime has passed. If it keeps failing, the
    /// server ends the connection at the expiry, which is reported.
    fn renew(&mut self, now: Instant) {
        let info = self.session.server_info().filter(|_| self.session.is_connected());
        let expiry = info.map_or(0, |info| info.expires_unix_millis);
        self.renewal.take_if(|(planned_for, _)| *planned_for != expiry);
        if self.renewal.take_if(|(_, time)| now >= *time).is_some()
            && let Some(Ok(credentials)) = self.session.options().provider.as_ref().map(|provide| provide())
        {
            self.session.renew(credentials);
        }
        if expiry > 0 && self.renewal.is_none() {
            let unix_time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
            let left = Duration::from_millis(expiry).saturating_sub(unix_time);
            self.renewal = Some((expiry, after(now, (left / 2).max(RENEWAL_INTERVAL_MIN))));
        }
    }
}
