//! Channels between the shards and the control plane. A shard never blocks on them. Messages that must not be
//! lost are bounded by the requests they answer. Messages that clients can cause at will are dropped and
//! counted above a limit.

use crate::audit::Event;
use crate::auth::{Input, VerifiedLogin};
use crate::io::os::clock::unix_nanos;
use ringbolt_shard::auth::Login;
use ringbolt_shard::cluster::RemotePattern;
use ringbolt_shard::control::shared_rate_limiter::{LeaseRequest, SharedRateLimiter};
use ringbolt_shard::control::{
    ConnectionEvent, ControlCommand, ControlEvent, Request, Service, SystemMessage,
};
use ringbolt_shard::monitoring::connections::ConnectionReport;
use ringbolt_shard::monitoring::traces::Span;
use ringbolt_shard::{AccountId, Nanos, PublisherId, ShardId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Queued requests per thread. Each client has at most one in flight.
const REQUESTS_MAX: usize = 1024;

/// Queued replies to the auth service, per account and shard.
const REPLIES_MAX: usize = 64;
/// Queued client events. Server events have as much capacity again.
const EVENTS_MAX: usize = 16 << 10;
/// System events are not published to a shard with this many queued commands.
const SYSTEM_MESSAGES_MAX: usize = 4096;

/// Spans that wait for export.
const SPANS_MAX: usize = 8192;

/// The sending end of a queue whose length is known.
pub struct QueueSender<T> {
    sender: Sender<T>,
    length: Arc<AtomicUsize>,
}

pub struct QueueReceiver<T> {
    receiver: Receiver<T>,
    length: Arc<AtomicUsize>,
}

pub(super) fn queue<T>() -> (QueueSender<T>, QueueReceiver<T>) {
    let ((sender, receiver), length) = (mpsc::channel(), Arc::<AtomicUsize>::default());
    (QueueSender { sender, length: Arc::clone(&length) }, QueueReceiver { receiver, length })
}

impl<T> QueueSender<T> {
    /// Returns whether the queue was empty.
    pub fn put(&self, item: T) -> bool {
        let before = self.length.fetch_add(1, Ordering::SeqCst);
        let _receiver_may_be_gone = self.sender.send(item);
        before == 0
    }

    /// Queues the item unless `max` are waiting. Returns whether it was queued.
    fn offer(&self, item: T, max: usize) -> bool {
        self.has_capacity(max).then(|| self.put(item)).is_some()
    }

    fn has_capacity(&self, max: usize) -> bool {
        self.length.load(Ordering::Relaxed) < max
    }
}

impl<T> QueueReceiver<T> {
    pub fn length(&self) -> usize {
        self.length.load(Ordering::Relaxed)
    }

    pub fn take(&self, timeout: Duration) -> Option<T> {
        let item = if timeout.is_zero() {
            self.receiver.try_recv().ok()?
        } else {
            self.receiver.recv_timeout(timeout).ok()?
        };
        self.length.fetch_sub(1, Ordering::SeqCst);
        Some(item)
    }
}

/// An input for the auth service, and a guard that is dropped once it has been handled.
pub type AuthRequest = (Input, Option<Box<dyn Send>>);

/// A message for the thread that writes the audit log and system events.
pub enum EventMessage {
    Happened(Box<ConnectionReport>, ConnectionEvent),
    Event(Event),
    /// Publish `$SYS.SERVER.<id>.<name>`, then drop the sender.
    Server(&'static str, Sender<()>),
    /// Reopen the audit file.
    Reopen,
    /// The last message. The sender is dropped once everything is written.
    Stop(Sender<()>),
}

pub enum SpanMessage {
    /// With its end as Unix time in nanoseconds.
    Ended(Box<Span>, u64),
    /// The sender is dropped once the earlier spans are exported.
    Flush(Sender<()>),
}

/// A message for the thread that saves the streams of other clusters.
pub enum RemoteStreamChange {
    /// The server remembers this pattern, or no longer does.
    Pattern(Box<RemotePattern>, bool),
    /// The sender is dropped once the earlier changes are saved.
    Flush(Sender<()>),
}

pub struct ControlChannels {
    shards: Vec<QueueSender<ControlCommand>>,
    wake: Box<dyn Fn(ShardId) + Send + Sync>,
    pub auth: QueueSender<AuthRequest>,
    /// Monitoring requests from the system account, and from other accounts.
    monitors: [QueueSender<Box<Request>>; 2],
    pub events: QueueSender<EventMessage>,
    pub spans: QueueSender<SpanMessage>,
    pub remote_streams: QueueSender<RemoteStreamChange>,
    pub spans_exported: AtomicU64,
    pub spans_lost: AtomicU64,
    rate_limiter: Mutex<SharedRateLimiter>,
    pub is_audited: AtomicBool,
    /// Whether to refuse connections while the audit log is backlogged or unwritable, and whether it is
    /// unwritable.
    pub refuses_unaudited: AtomicBool,
    pub is_unwritable: AtomicBool,
    /// Events that did not reach the audit log, and the system account.
    pub audit_lost: AtomicU64,
    pub events_lost: AtomicU64,
    /// See [`crate::auth::AuthService::counts`].
    pub counts: [AtomicUsize; 2],
    /// Why the directory of a full resolver lacks accounts, if it may.
    resolver_problem: Mutex<Option<String>>,
    /// The configured name, which a server without links reports.
    cluster_name: Mutex<String>,
}

/// The receiving ends, for the control-plane threads.
pub struct ControlReceivers {
    pub auth: QueueReceiver<AuthRequest>,
    pub monitors: [QueueReceiver<Box<Request>>; 2],
    pub events: QueueReceiver<EventMessage>,
    pub spans: QueueReceiver<SpanMessage>,
    pub remote_streams: QueueReceiver<RemoteStreamChange>,
}

/// One shard's end of the channels.
pub struct ControlEndpoint {
    own: ShardId,
    shared: Arc<ControlChannels>,
    commands: QueueReceiver<ControlCommand>,
    lease_requests: VecDeque<LeaseRequest>,
    /// By account. Each reply queued for the auth service holds a reference, which counts it.
    inboxes: BTreeMap<u16, Arc<()>>,
}

pub fn connect(
    shards: usize,
    wake: impl Fn(ShardId) + Send + Sync + 'static,
) -> (Arc<ControlChannels>, Vec<ControlEndpoint>, ControlReceivers) {
    let (shards, commands): (Vec<_>, Vec<_>) = (0..shards).map(|_| queue()).unzip();
    let (auth, system, own, events, spans) = (queue(), queue(), queue(), queue(), queue());
    let remote_streams = queue();
    let (rate_limiter, is_audited, refuses_unaudited, is_unwritable, audit_lost, events_lost, counts) =
        Default::default();
    let control = Arc::new(ControlChannels {
        shards,
        wake: Box::new(wake),
        auth: auth.0,
        monitors: [system.0, own.0],
        events: events.0,
        spans: spans.0,
        remote_streams: remote_streams.0,
        spans_exported: AtomicU64::new(0),
        spans_lost: AtomicU64::new(0),
        rate_limiter,
        is_audited,
        refuses_unaudited,
        is_unwritable,
        audit_lost,
        events_lost,
        counts,
        resolver_problem: Mutex::default(),
        cluster_name: Mutex::default(),
    });
    let ends = (0..)
        .zip(commands)
        .map(|(own, commands)| ControlEndpoint {
            own,
            shared: Arc::clone(&control),
            commands,
            lease_requests: VecDeque::new(),
            inboxes: BTreeMap::new(),
        })
        .collect();
    (
        control,
        ends,
        ControlReceivers {
            auth: auth.1,
            monitors: [system.1, own.1],
            events: events.1,
            spans: spans.1,
            remote_streams: remote_streams.1,
        },
    )
}

impl ControlChannels {
    pub fn send_command(&self, shard: ShardId, command: ControlCommand) {
        if self.shards[usize::from(shard)].put(command) {
            (self.wake)(shard);
        }
    }

    /// Waits until a shard has taken all its commands.
    pub fn await_taken(&self, shard: ShardId, timeout: Duration) {
        let started = Instant::now();
        while !self.shards[usize::from(shard)].has_capacity(1) && started.elapsed() < timeout {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    pub fn shards(&self) -> usize {
        self.shards.len()
    }

    pub fn resolver_problem(&self) -> MutexGuard<'_, Option<String>> {
        self.resolver_problem.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn cluster_name(&self) -> String {
        self.cluster_name.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_cluster_name(&self, name: &str) {
        let mut known = self.cluster_name.lock().unwrap_or_else(PoisonError::into_inner);
        if *known != name {
            name.clone_into(&mut known);
            for shard in 0..self.shards() as ShardId {
                self.send_command(shard, ControlCommand::ClusterName(name.to_owned()));
            }
        }
    }

    /// Publishes a system event through a shard, unless that shard is backlogged.
    pub fn publish(&self, shard: ShardId, account: AccountId, subject: String, payload: Vec<u8>) {
        if self.shards[usize::from(shard)].has_capacity(SYSTEM_MESSAGES_MAX) {
            self.send_command(
                shard,
                ControlCommand::Publish(Box::new(SystemMessage {
                    account,
                    subject,
                    payload,
                    ..SystemMessage::default()
                })),
            );
        } else {
            self.events_lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Sends an input to the auth service and waits until it has been handled.
    pub fn submit(&self, input: Input) {
        let (done, wait) = mpsc::channel::<()>();
        self.auth.put((input, Some(Box::new(done))));
        let _dropped = wait.recv();
    }

    /// Verifies a login's signatures and submits it. Blocking keeps later logins in the shards' fair queues.
    pub fn login(&self, login: Login) {
        self.submit(Input::Login(Box::new(VerifiedLogin::new(login))));
    }

    pub fn audit(&self, event: impl FnOnce() -> Event) {
        if self.is_audited.load(Ordering::Relaxed) {
            let event = event();
            let max = if event.stranger.is_some() { EVENTS_MAX } else { 2 * EVENTS_MAX };
            self.send_event(EventMessage::Event(event), max);
        }
    }

    fn send_event(&self, message: EventMessage, max: usize) {
        if !self.events.offer(message, max) {
            let lost =
                if self.is_audited.load(Ordering::Relaxed) { &self.audit_lost } else { &self.events_lost };
            lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether the state of the audit log requires refusing connections.
    pub fn refuses_connections(&self) -> bool {
        self.refuses_unaudited.load(Ordering::Relaxed)
            && (self.is_unwritable.load(Ordering::Relaxed) || !self.events.has_capacity(EVENTS_MAX / 2))
    }
}

/// Channels without receivers.
impl Default for ControlChannels {
    fn default() -> ControlChannels {
        Arc::into_inner(connect(0, |_| {}).0).expect("no endpoint holds a reference")
    }
}

impl std::fmt::Debug for ControlChannels {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Post")
    }
}

impl ControlEndpoint {
    pub fn shared(&self) -> &ControlChannels {
        &self.shared
    }

    #[inline]
    pub fn has_pending(&self) -> bool {
        self.commands.length.load(Ordering::SeqCst) > 0 || !self.lease_requests.is_empty()
    }

    pub fn next_command(&self) -> Option<ControlCommand> {
        self.commands.take(Duration::ZERO)
    }

    /// Serves the next rate lease request. If another shard holds the limiter, the request waits for the next
    /// turn.
    pub fn lease(&mut self, now: Nanos) -> Option<ControlCommand> {
        self.lease_requests.front()?;
        let mut rate_limiter = self.shared.rate_limiter.try_lock().ok()?;
        Some(ControlCommand::Lease(rate_limiter.lease(now, self.lease_requests.pop_front()?)))
    }

    /// Returns whether a request was dropped.
    pub fn send(&mut self, event: ControlEvent) -> bool {
        let control = &self.shared;
        match event {
            ControlEvent::Left(connection) => {
                control.auth.put((Input::Left(PublisherId { shard: self.own, connection }), None));
            }
            ControlEvent::DelayedWill { id, is_waiting } => {
                let at = PublisherId { shard: self.own, connection: id };
                control.auth.put((Input::DelayedWill { at, is_waiting }, None));
            }
            ControlEvent::Reached(barrier) => {
                control.auth.put((Input::Reached(self.own, barrier), None));
            }
            ControlEvent::StreamAccount(key) => {
                control.auth.put((Input::StreamAccount(key.into()), None));
            }
            ControlEvent::RemoteStream(pattern, is_remembered) => {
                control.remote_streams.put(RemoteStreamChange::Pattern(pattern, is_remembered));
            }
            ControlEvent::Seat { id, seat, is_login } => {
                let at = PublisherId { shard: self.own, connection: id };
                control.auth.put((Input::Seat { at, seat, is_login }, None));
            }
            ControlEvent::Span(span) => {
                if !control.spans.offer(SpanMessage::Ended(span, unix_nanos()), SPANS_MAX) {
                    control.spans_lost.fetch_add(1, Ordering::Relaxed);
                }
            }
            ControlEvent::Want(want) => self.lease_requests.push_back(want),
            ControlEvent::Happened(client, event) => {
                control.send_event(EventMessage::Happened(client, event), EVENTS_MAX);
            }
            ControlEvent::Request(request) => {
                let served = ControlCommand::Served(request.client.at.connection);
                let is_taken = match request.service {
                    // No limit: only the system account can send these, and a revocation must not be dropped.
                    Service::Claims => control.auth.offer((Input::Request(request), None), usize::MAX),
                    Service::Inbox => {
                        let permits = self.inboxes.entry(request.message.account.0).or_default();
                        Arc::strong_count(permits) <= REPLIES_MAX
                            && control.auth.offer(
                                (Input::Request(request), Some(Box::new(Arc::clone(permits)))),
                                usize::MAX,
                            )
                    }
                    Service::Server if !request.is_imported => {
                        control.monitors[0].offer(request, REQUESTS_MAX)
                    }
                    Service::Server | Service::Own => control.monitors[1].offer(request, REQUESTS_MAX),
                };
                if !is_taken {
                    control.send_command(self.own, served);
                }
                return !is_taken;
            }
        }
        false
    }
}
