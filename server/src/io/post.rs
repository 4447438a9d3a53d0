//! The queues between the shards and the threads of the office. A shard never waits for one. What must not be
//! lost is bounded by what it answers; what clients cause at will is counted, and dropped beyond a bound.

use crate::audit::Event;
use crate::authority::{Checked, Input};
use ringbolt_shard::auth::Login;
use ringbolt_shard::control::shared_rate_limiter::{LeaseRequest, SharedRateLimiter};
use ringbolt_shard::control::{
    ConnectionEvent, ControlCommand, ControlEvent, Request, Service, SystemMessage,
};
use ringbolt_shard::monitoring::connections::ConnectionReport;
use ringbolt_shard::{AccountId, Nanos, PublisherId, ShardId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Requests to one thread; a client has one under way.
const REQUESTS_MAX: usize = 1024;

/// Likewise answers to the authority, of one account on one shard.
const ANSWERS_MAX: usize = 64;
/// Events of clients. Those of the server have as many places more.
const EVENTS_MAX: usize = 16 << 10;
/// Decrees that wait for a shard, beyond which events are not published.
const BULLETINS_MAX: usize = 4096;

/// The sending end of a queue whose length is known.
pub struct Queue<T> {
    sender: Sender<T>,
    length: Arc<AtomicUsize>,
}

pub struct Tray<T> {
    receiver: Receiver<T>,
    length: Arc<AtomicUsize>,
}

fn queue<T>() -> (Queue<T>, Tray<T>) {
    let ((sender, receiver), length) = (mpsc::channel(), Arc::<AtomicUsize>::default());
    (Queue { sender, length: Arc::clone(&length) }, Tray { receiver, length })
}

impl<T> Queue<T> {
    /// Returns whether it was empty.
    pub fn put(&self, item: T) -> bool {
        let before = self.length.fetch_add(1, Ordering::SeqCst);
        let _who_has_stopped_wants_nothing = self.sender.send(item);
        before == 0
    }

    /// Likewise, unless so many wait. Returns whether it was taken.
    fn offer(&self, item: T, most: usize) -> bool {
        self.has_room(most).then(|| self.put(item)).is_some()
    }

    fn has_room(&self, most: usize) -> bool {
        self.length.load(Ordering::Relaxed) < most
    }
}

impl<T> Tray<T> {
    /// Waits for so long at most.
    pub fn take(&self, patience: Duration) -> Option<T> {
        let item = if patience.is_zero() {
            self.receiver.try_recv().ok()?
        } else {
            self.receiver.recv_timeout(patience).ok()?
        };
        self.length.fetch_sub(1, Ordering::SeqCst);
        Some(item)
    }
}

/// Something for the authority. The second is dropped once it is dealt with.
pub type Errand = (Input, Option<Box<dyn Send>>);

/// Something for the audit log and the system account.
pub enum Told {
    Happened(Box<ConnectionReport>, ConnectionEvent),
    Event(Event),
    /// The file is to be opened again.
    Reopen,
    /// The last. The sender is dropped once all is written.
    Stop(Sender<()>),
}

pub struct Post {
    shards: Vec<Queue<ControlCommand>>,
    wake: Box<dyn Fn(ShardId) + Send + Sync>,
    pub authority: Queue<Errand>,
    /// Requests of the system account, and of all others.
    monitors: [Queue<Box<Request>>; 2],
    pub events: Queue<Told>,
    lessor: Mutex<SharedRateLimiter>,
    pub is_audited: AtomicBool,
    /// No connection is taken while the audit log is behind, or cannot be written; and whether it cannot.
    pub refuses_unaudited: AtomicBool,
    pub is_unwritable: AtomicBool,
    /// Events that the audit log, and the system account, have not got.
    pub unaudited: AtomicU64,
    pub unpublished: AtomicU64,
    /// See [`crate::authority::Authority::counts`].
    pub counts: [AtomicUsize; 2],
}

/// What the threads of the office read.
pub struct Trays {
    pub authority: Tray<Errand>,
    pub monitors: [Tray<Box<Request>>; 2],
    pub events: Tray<Told>,
}

/// One shard's end.
pub struct PostEnd {
    own: ShardId,
    pub post: Arc<Post>,
    decrees: Tray<ControlCommand>,
    wants: VecDeque<LeaseRequest>,
    /// By account: each of its messages that waits for the authority holds one.
    inboxes: BTreeMap<u16, Arc<()>>,
}

pub fn connect(
    shards: usize,
    wake: impl Fn(ShardId) + Send + Sync + 'static,
) -> (Arc<Post>, Vec<PostEnd>, Trays) {
    let (shards, decrees): (Vec<_>, Vec<_>) = (0..shards).map(|_| queue()).unzip();
    let (authority, system, own, events) = (queue(), queue(), queue(), queue());
    let (lessor, is_audited, refuses_unaudited, is_unwritable, unaudited, unpublished, counts) =
        Default::default();
    let post = Arc::new(Post {
        shards,
        wake: Box::new(wake),
        authority: authority.0,
        monitors: [system.0, own.0],
        events: events.0,
        lessor,
        is_audited,
        refuses_unaudited,
        is_unwritable,
        unaudited,
        unpublished,
        counts,
    });
    let ends = (0..)
        .zip(decrees)
        .map(|(own, decrees)| PostEnd {
            own,
            post: Arc::clone(&post),
            decrees,
            wants: VecDeque::new(),
            inboxes: BTreeMap::new(),
        })
        .collect();
    (post, ends, Trays { authority: authority.1, monitors: [system.1, own.1], events: events.1 })
}

impl Post {
    pub fn decree(&self, shard: ShardId, decree: ControlCommand) {
        if self.shards[usize::from(shard)].put(decree) {
            (self.wake)(shard);
        }
    }

    pub fn shards(&self) -> usize {
        self.shards.len()
    }

    /// Has a shard publish an event, unless it is far behind.
    pub fn publish(&self, shard: ShardId, account: AccountId, subject: String, payload: Vec<u8>) {
        if self.shards[usize::from(shard)].has_room(BULLETINS_MAX) {
            self.decree(
                shard,
                ControlCommand::Publish(Box::new(SystemMessage {
                    account,
                    subject,
                    payload,
                    ..SystemMessage::default()
                })),
            );
        } else {
            self.unpublished.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Hands something to the authority, and waits until it has dealt with it.
    pub fn submit(&self, input: Input) {
        let (done, wait) = mpsc::channel::<()>();
        self.authority.put((input, Some(Box::new(done))));
        let _dropped = wait.recv();
    }

    /// Likewise a login, with its signatures checked: those behind it wait where addresses take turns.
    pub fn login(&self, login: Login) {
        self.submit(Input::Login(Box::new(Checked::new(login))));
    }

    pub fn audit(&self, event: impl FnOnce() -> Event) {
        if self.is_audited.load(Ordering::Relaxed) {
            let event = event();
            let most = if event.stranger.is_some() { EVENTS_MAX } else { 2 * EVENTS_MAX };
            self.tell(Told::Event(event), most);
        }
    }

    fn tell(&self, told: Told, most: usize) {
        if !self.events.offer(told, most) {
            let lost =
                if self.is_audited.load(Ordering::Relaxed) { &self.unaudited } else { &self.unpublished };
            lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether connections are refused for the sake of the audit log.
    pub fn is_shut(&self) -> bool {
        self.refuses_unaudited.load(Ordering::Relaxed)
            && (self.is_unwritable.load(Ordering::Relaxed) || !self.events.has_room(EVENTS_MAX / 2))
    }
}

/// One that leads nowhere.
impl Default for Post {
    fn default() -> Post {
        Arc::into_inner(connect(0, |_| {}).0).expect("it has no ends")
    }
}

impl std::fmt::Debug for Post {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Post")
    }
}

impl PostEnd {
    #[inline]
    pub fn has_mail(&self) -> bool {
        self.decrees.length.load(Ordering::SeqCst) > 0 || !self.wants.is_empty()
    }

    pub fn decree(&self) -> Option<ControlCommand> {
        self.decrees.take(Duration::ZERO)
    }

    /// The next that is wanted. If another shard is at the lessor, it waits for the next turn.
    pub fn lease(&mut self, now: Nanos) -> Option<ControlCommand> {
        self.wants.front()?;
        let mut lessor = self.post.lessor.try_lock().ok()?;
        Some(ControlCommand::Lease(lessor.lease(now, self.wants.pop_front()?)))
    }

    /// Returns whether a request was dropped.
    pub fn send(&mut self, notice: ControlEvent) -> bool {
        let post = &self.post;
        match notice {
            ControlEvent::Left(connection) => {
                post.authority.put((Input::Left(PublisherId { shard: self.own, connection }), None));
            }
            ControlEvent::Reached(barrier) => {
                post.authority.put((Input::Reached(self.own, barrier), None));
            }
            ControlEvent::Want(want) => self.wants.push_back(want),
            ControlEvent::Happened(client, happening) => {
                post.tell(Told::Happened(client, happening), EVENTS_MAX);
            }
            ControlEvent::Request(request) => {
                let served = ControlCommand::Served(request.client.at.connection);
                let is_taken = match request.service {
                    // Only the system account can, and a revocation must not be crowded out.
                    Service::Claims => post.authority.offer((Input::Request(request), None), usize::MAX),
                    Service::Inbox => {
                        let place = self.inboxes.entry(request.message.account.0).or_default();
                        Arc::strong_count(place) <= ANSWERS_MAX
                            && post.authority.offer(
                                (Input::Request(request), Some(Box::new(Arc::clone(place)))),
                                usize::MAX,
                            )
                    }
                    Service::Server if !request.is_imported => post.monitors[0].offer(request, REQUESTS_MAX),
                    Service::Server | Service::Own => post.monitors[1].offer(request, REQUESTS_MAX),
                };
                if !is_taken {
                    post.decree(self.own, served);
                }
                return !is_taken;
            }
        }
        false
    }
}
