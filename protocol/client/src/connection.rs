//! The single-threaded blocking driver.

use crate::error::{Error, Result};
use crate::event::{Event, ServerInfo, Statistics};
use crate::io::{self, Link};
use crate::message::{Message, MessageRef, Publish, Subscribe};
use crate::options::ConnectOptions;
use crate::session::{Outbox, Session, Token};
use ringbolt_shm::Interest;
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::ops::{Deref, DerefMut};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

const SHARED_MEMORY_SPIN: Duration = Duration::from_micros(50);
const SPINS_PER_CLOCK_READ: u32 = 256;

/// A blocking client for one thread. Over shared memory, a message costs no system call, lock or allocation.
///
/// It does I/O only inside its methods. Publishes are buffered until [`write`](Self::write) or a method that
/// waits, and an idle program must call [`poll`](Self::poll) to answer the server's pings.
pub struct Connection {
    link: Link,
    backlog: Backlog,
    reply: Reply,
    /// `poll` has run since the last `write`.
    has_polled: bool,
    /// `prepare_wait` has been called, so that loop completes reconnects.
    has_event_loop: bool,
}

/// What arrives while the caller waits for something else.
#[derive(Default)]
struct Backlog {
    messages: VecDeque<Message>,
    bytes: usize,
    dropped: BTreeMap<u32, u64>,
    unreported_drops: u64,
    errors: VecDeque<Error>,
}

/// The last reply, in buffers that are reused.
struct Reply {
    numbers: MessageRef<'static>,
    subject: String,
    reply: Option<String>,
    headers: Vec<u8>,
    payload: Vec<u8>,
}

/// A payload buffer from [`Connection::loan`]. It may still hold an earlier payload.
pub struct Loan(Buffer);

enum Buffer {
    Slot(ringbolt_shm::Loan),
    Heap(Vec<u8>),
}

impl Connection {
    /// Connects to one of these comma-separated [addresses](crate::Address).
    pub fn connect(addresses: &str, options: ConnectOptions) -> Result<Connection> {
        let (subject, reply, headers, payload) = Default::default();
        let reply = Reply { numbers: MessageRef::EMPTY, subject, reply, headers, payload };
        let link = Link::new(addresses, options)?;
        let mut connection =
            Connection { link, backlog: Backlog::default(), reply, has_polled: false, has_event_loop: false };
        connection.wait(Duration::MAX, None, |session| session.is_connected())?;
        Ok(connection)
    }

    /// Queues a message and returns its number.
    #[inline]
    pub fn publish(&mut self, subject: &str, payload: impl AsRef<[u8]>) -> Result<u64> {
        self.send(Publish::new(subject, payload.as_ref()))
    }

    /// Like `publish`, with options. It waits while the server is slower than the caller. Without a server,
    /// it fills the send buffer, and then fails with [`Error::BufferFull`] after the request timeout.
    #[inline]
    pub fn send(&mut self, publish: Publish<'_>) -> Result<u64> {
        self.reserve(self.link.write_threshold())?;
        self.link.session.outbox().send(publish)
    }

    /// Returns a buffer that the server reads in place, if a [slot](ConnectOptions::loan_slots) is free and
    /// large enough, and otherwise an ordinary one.
    pub fn loan(&mut self, bytes: usize) -> Loan {
        let slot = self.link.shared().and_then(|(stream, _)| stream.lender().loan(bytes));
        Loan(slot.map_or_else(|| Buffer::Heap(vec![0; bytes]), Buffer::Slot))
    }

    /// Sends a message whose payload is a loan. The payload of `publish` must be empty.
    pub fn send_loan(&mut self, publish: Publish<'_>, mut loan: Loan) -> Result<u64> {
        if !publish.payload.is_empty() {
            return Err(Error::Invalid("a message cannot have both a payload and a loan".into()));
        }
        self.reserve(0)?;
        let is_idle = self.link.session.outbox().is_idle();
        let number = self.link.session.outbox().send_head(&Publish { payload: &loan, ..publish })?;
        let mut written = 0;
        if let Some((stream, session)) = self.link.shared().filter(|_| is_idle) {
            // An error recurs in the next write.
            written = stream.write(session.output()).unwrap_or(0);
            loan.0 = match loan.0 {
                Buffer::Slot(slot) if written == session.output().len() => {
                    stream.write_loan(slot).map_or_else(Buffer::Slot, |()| Buffer::Heap(Vec::new()))
                }
                buffer => buffer,
            };
        }
        self.link.session.outbox().payload(&loan);
        self.link.session.advance(written);
        self.link.session.outbox().acknowledge_job(&publish);
        self.write();
        Ok(number)
    }

    /// Writes as much of the buffer as the transport takes now. A program that has made no call for 100 ms
    /// also waits here for an attempt to reconnect, at most for as long as it was away.
    #[inline]
    pub fn write(&mut self) {
        // A program that only publishes must still learn of refusals and reconnect.
        if std::mem::take(&mut self.has_polled) {
            self.link.write();
        } else if let Some(time) = self.reconnect_wait() {
            self.finish_reconnect(time);
        } else {
            self.wait(Duration::ZERO, None, |_| true).ok();
        }
    }

    /// Waits until the server has processed all publishes. Fails if one since the previous flush was refused
    /// or is uncertain.
    pub fn flush(&mut self) -> Result<()> {
        let token = self.link.session.flush()?;
        self.wait(self.request_timeout(), Some(token), |_| false)
    }

    /// Returns the subscription's id once it is active.
    pub fn subscribe(&mut self, subscribe: impl Into<Subscribe>) -> Result<u32> {
        let id = self.link.session.subscribe(subscribe.into())?;
        self.wait(self.request_timeout(), Some(id.into()), |_| false)
            .inspect_err(|_| self.unsubscribe(id))?;
        Ok(id)
    }

    /// Ends a subscription. Messages in transit still reach `poll`.
    pub fn unsubscribe(&mut self, id: u32) {
        self.link.session.unsubscribe(id);
        self.write();
    }

    pub fn request(&mut self, subject: &str, payload: impl AsRef<[u8]>) -> Result<MessageRef<'_>> {
        self.send_request(Publish::new(subject, payload.as_ref()), self.request_timeout())
    }

    /// Sends a request and waits for the first reply. Other messages are kept for `poll`.
    pub fn send_request(&mut self, publish: Publish<'_>, timeout: Duration) -> Result<MessageRef<'_>> {
        publish.check_request()?;
        if self.link.session.outbox().is_full() {
            self.wait(timeout, None, |session| !session.outbox().is_full())?;
        }
        let token = self.link.session.request(publish)?;
        self.wait(timeout, Some(token), |_| false)?;
        let Reply { numbers, subject, reply, headers, payload } = &self.reply;
        Ok(MessageRef { subject, reply: reply.as_deref(), headers, payload, ..*numbers })
    }

    /// Waits for messages, passes those of one read to the handler, and writes what the handler queued.
    /// Returns their count, which is 0 after the timeout. Dropped messages and a subscription that the
    /// server ended each cause one error. Like [`write`](Self::write), it may wait for an attempt to
    /// reconnect, even beyond the timeout.
    #[inline]
    pub fn poll(
        &mut self,
        mut timeout: Duration,
        mut handler: impl FnMut(MessageRef<'_>, &mut Outbox),
    ) -> Result<usize> {
        self.has_polled = true;
        if let Some(time) = self.reconnect_wait().filter(|time| *time > timeout) {
            timeout = timeout.saturating_sub(self.finish_reconnect(time));
        }
        let Connection { link, backlog, .. } = self;
        let count = Cell::new(backlog.messages.len());
        if count.get() > 0 {
            backlog.bytes = 0;
            for message in backlog.messages.drain(..) {
                handler(message.view(), link.session.outbox());
                link.write();
            }
            return Ok(count.get());
        }
        backlog.take_error()?;
        let deliver = |message: MessageRef<'_>, _, outbox: &mut Outbox| {
            count.set(count.get() + 1);
            handler(message, outbox);
        };
        let result = run(link, timeout, deliver, |session| {
            take_outcome(session, None, &mut backlog.errors);
            (count.get() > 0).then_some(Ok(())).or_else(|| backlog.errors.pop_front().map(Err))
        });
        result.unwrap_or(Ok(())).map(|()| count.get())
    }

    /// For another event loop: returns how long it may wait for [`as_fd`](AsFd::as_fd) to become readable
    /// before it calls `poll` with a zero timeout. `None` means that the connection is closed.
    pub fn prepare_wait(&mut self) -> Option<Duration> {
        self.has_event_loop = true;
        let (now, backlog) = (Instant::now(), &self.backlog);
        if !backlog.messages.is_empty() || !backlog.errors.is_empty() || backlog.unreported_drops > 0 {
            return Some(Duration::ZERO);
        }
        self.link.tick(now);
        self.link.prepare_wait(true, now)
    }

    pub fn next_event(&mut self) -> Option<Event> {
        self.link.session.next_event()
    }

    pub fn new_inbox(&mut self) -> String {
        self.link.session.new_inbox()
    }

    /// Flushes and closes. Dropping also sends what is queued, but neither reconnects nor reports failures.
    pub fn close(&mut self) -> Result<()> {
        let flushed = if self.link.session.has_unsettled() { self.flush() } else { Ok(()) };
        self.shut_down();
        self.link.session.take_failure().and(flushed)
    }

    pub fn is_connected(&self) -> bool {
        self.link.session.is_connected()
    }

    /// The current or most recent server.
    pub fn server_info(&self) -> &ServerInfo {
        self.link.session.server_info().expect("`connect` waited for a server")
    }

    pub fn statistics(&self) -> Statistics {
        self.link.session.statistics()
    }

    fn request_timeout(&self) -> Duration {
        self.link.session.options().request_timeout
    }

    #[inline]
    fn reconnect_wait(&self) -> Option<Duration> {
        self.link.reconnect_wait().filter(|_| !self.has_event_loop)
    }

    /// Returns how long it waited.
    #[cold]
    fn finish_reconnect(&mut self, limit: Duration) -> Duration {
        let start = Instant::now();
        self.wait(limit, None, |session| !session.is_connecting(Instant::now())).ok();
        start.elapsed()
    }

    fn shut_down(&mut self) {
        self.link.session.close(Instant::now());
        self.wait(Duration::MAX, None, |session| session.is_closed()).ok();
    }

    #[inline]
    fn reserve(&mut self, threshold: usize) -> Result<()> {
        let outbox = self.link.session.outbox();
        if outbox.buffered_bytes() < threshold && !outbox.is_full() { Ok(()) } else { self.make_room() }
    }

    #[inline(never)]
    fn make_room(&mut self) -> Result<()> {
        let has_room = |session: &mut Session| !session.outbox().is_full() && session.output().is_empty();
        loop {
            match self.wait(self.request_timeout(), None, has_room) {
                Err(Error::TimedOut) if self.is_connected() => {}
                Err(Error::TimedOut) => return Ok(()),
                result => return result,
            }
        }
    }

    /// Waits for the outcome of a token or for a condition.
    #[inline]
    fn wait(
        &mut self,
        timeout: Duration,
        token: Option<Token>,
        is_done: impl Fn(&mut Session) -> bool,
    ) -> Result<()> {
        let Connection { link, backlog, reply, .. } = self;
        let (is_answered, bytes_max) = (Cell::new(false), link.session.options().receive_buffer_bytes);
        let keep = |message: MessageRef<'_>, request: Option<Token>, _: &mut Outbox| {
            if request.is_some() {
                reply.set(message);
                is_answered.set(true);
            } else if backlog.bytes < bytes_max {
                backlog.bytes += message.footprint();
                backlog.messages.push_back(message.to_message());
            } else {
                *backlog.dropped.entry(message.subscription).or_default() += 1;
            }
        };
        let result = run(link, timeout, keep, |session| {
            let outcome = take_outcome(session, token, &mut backlog.errors);
            outcome.or_else(|| (is_answered.get() || is_done(session)).then_some(Ok(())))
        });
        while let Some((subscription, dropped)) = backlog.dropped.pop_first() {
            backlog.unreported_drops += dropped;
            link.session.report_dropped(subscription, dropped);
        }
        result.unwrap_or_else(|| {
            token.inspect(|&token| link.session.cancel(token));
            Err(Error::TimedOut)
        })
    }
}

/// Does I/O until `check` has a result or the time is over. Writes come before clock reads, which therefore
/// overlap with the server's work.
#[inline]
fn run(
    link: &mut Link,
    timeout: Duration,
    mut handler: impl FnMut(MessageRef<'_>, Option<Token>, &mut Outbox),
    mut check: impl FnMut(&mut Session) -> Option<Result<()>>,
) -> Option<Result<()>> {
    link.write();
    let (mut started, mut idle_since) = (None, None);
    loop {
        if link.read(&mut handler) | link.write() {
            idle_since = None;
            if let Some(result) = started.and_then(|_| check(&mut link.session)) {
                return Some(result);
            }
        }
        let now = Instant::now();
        link.tick(now);
        if let Some(result) = check(&mut link.session) {
            return Some(result);
        } else if link.session.is_closed() {
            return Some(link.session.check_open());
        }
        let left = timeout.checked_sub(now - *started.get_or_insert(now)).filter(|left| !left.is_zero())?;
        let interest = if link.wants_write() { Interest::Both } else { Interest::Read };
        let spin = link.session.options().spin.or_else(|| link.shared().map(|_| SHARED_MEMORY_SPIN));
        if now - *idle_since.get_or_insert(now) >= spin.unwrap_or_default() {
            let time = link.prepare_wait(true, now).unwrap_or_default();
            io::sleep([link.epoll.as_fd()], time.min(left));
        } else if let Some((stream, _)) = link.shared() {
            let spins = (0..SPINS_PER_CLOCK_READ).take_while(|_| !stream.is_ready(interest));
            spins.for_each(|_| std::hint::spin_loop());
        }
    }
}

/// Returns the outcome of a token, and collects the reasons why the server ended subscriptions.
#[inline]
fn take_outcome(
    session: &mut Session,
    wanted: Option<Token>,
    errors: &mut VecDeque<Error>,
) -> Option<Result<()>> {
    while let Some((token, outcome)) = session.next_outcome() {
        match outcome {
            _ if Some(token) == wanted => return Some(outcome),
            Err(error @ Error::Refused { .. }) => errors.push_back(error),
            _ => {}
        }
    }
    None
}

impl Backlog {
    #[inline]
    fn take_error(&mut self) -> Result<()> {
        match std::mem::take(&mut self.unreported_drops) {
            0 => self.errors.pop_front().map_or(Ok(()), Err),
            dropped => Err(Error::SlowConsumer { dropped }),
        }
    }
}

impl Reply {
    #[inline]
    fn set(&mut self, message: MessageRef<'_>) {
        self.numbers = MessageRef { subject: "", reply: None, headers: &[], payload: &[], ..message };
        self.reply = message.reply.map(str::to_owned);
        message.subject.clone_into(&mut self.subject);
        message.headers.clone_into(&mut self.headers);
        message.payload.clone_into(&mut self.payload);
    }
}

/// The descriptor stays the same across reconnects.
impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.link.epoll.as_fd()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.link.session.has_unsettled() && !std::thread::panicking() {
            self.shut_down();
        }
    }
}

impl Loan {
    /// Whether the buffer is in shared memory.
    pub fn is_shared(&self) -> bool {
        matches!(self.0, Buffer::Slot(_))
    }
}

impl Deref for Loan {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Buffer::Slot(slot) => slot,
            Buffer::Heap(bytes) => bytes,
        }
    }
}

impl DerefMut for Loan {
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            Buffer::Slot(slot) => slot,
            Buffer::Heap(bytes) => bytes,
        }
    }
}
