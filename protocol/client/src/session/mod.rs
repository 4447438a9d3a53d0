//! The sans-IO core: one client's state across all its connections. Time and randomness are arguments.
//!
//! A driver repeats these steps, and sleeps no longer than [`Session::deadline`]:
//!
//! 1. Pass input to [`Session::receive`].
//! 2. Call [`Session::tick`]. If it returns an address, connect to it and call [`Session::connected`].
//! 3. Write [`Session::output`], and report the progress to [`Session::advance`].
//! 4. If a step fails, close the transport and call [`Session::disconnected`].

mod lifecycle;
mod outbox;
mod probe;
mod receive;
mod servers;
mod settle;
mod ties;

pub use outbox::Outbox;

use crate::address::Transport;
use crate::credentials::Credentials;
use crate::error::{Error, INBOX_REFUSED, Result};
use crate::event::{Event, Events, ServerInfo, Statistics};
use crate::message::{Publish, Subscribe};
use crate::options::ConnectOptions;
use fastrand::Rng;
use ringbolt_protocol::native::control::{self, Control};
use ringbolt_protocol::subject::Pattern;
use servers::Servers;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;
use std::time::{Duration, Instant};

/// Identifies a request or a flush. The token of a subscription is its id.
pub type Token = u64;

/// The id of the subscription that receives replies.
const INBOX: u32 = 1;
/// The last token of the reply subject that correlated requests share.
const CORRELATED: &str = "r";
/// A control frame cannot carry a longer text.
const QUEUE_GROUP_BYTES_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// There is no transport until the next attempt.
    Waiting,
    /// Connecting and logging in.
    Connecting,
    /// Publishes are held until the subscriptions are active.
    Restoring,
    Ready,
    /// Waiting for the outcome of the publishes before `end`. Later ones are for the next server.
    Leaving {
        end: u64,
    },
    /// CLOSE is queued.
    Closing,
    Closed,
}

struct Subscription {
    options: Subscribe,
    was_active: bool,
    is_ending: bool,
}

struct Request {
    /// The number of its publish.
    number: u64,
    uses_inbox: bool,
}

pub struct Session {
    options: ConnectOptions,
    random: Rng,
    servers: Servers,
    stage: Stage,
    /// When the stage times out. In `Ready`, when the next ping is due.
    stage_deadline: Instant,
    /// When to confirm recent publishes and to retry `overloaded`.
    confirm_at: Option<Instant>,
    /// When to leave a server in lame duck mode. In `Leaving`, when to stop waiting for replies.
    leave_at: Option<Instant>,
    /// The latest [connection](Self::connection) whose server has said that it shuts down.
    pub(crate) dismissed: Option<u64>,
    connected_at: Instant,
    /// Attempts and rejected logins since the last connection, and rounds since the last stable one.
    attempts: u32,
    rejections: usize,
    rounds: u32,
    /// The most informative failure since the last connection.
    connect_error: Option<Error>,
    link: LinkState,
    transport: Transport,
    info: Option<ServerInfo>,
    outbox: Outbox,
    /// The number of this connection's first publish.
    first_publish: u64,
    /// All publishes before this number have an outcome.
    settled: u64,
    /// What the next flush reports, and the end of the publishes that failed.
    failure: Option<(Error, u64)>,
    subscriptions: BTreeMap<u32, Subscription>,
    last_subscription: u32,
    /// The reply prefix of `inbox_bytes`, followed by the token of the last request.
    reply: String,
    inbox_bytes: usize,
    last_token: Token,
    requests: BTreeMap<Token, Request>,
    /// Each with the end of the publishes that it covers.
    flushes: BTreeMap<Token, u64>,
    outcomes: VecDeque<(Token, Result<()>)>,
    events: Events,
    statistics: Statistics,
}

/// The check of a connection that is in doubt.
#[derive(Clone, Copy)]
enum Probe {
    Wanted,
    /// Any input ends it.
    Sent(Instant),
}

/// The state that ends with a connection.
#[derive(Default)]
struct LinkState {
    credentials: Credentials,
    awaits_challenge: bool,
    is_renewing: bool,
    is_paused: bool,
    is_lame_duck: bool,
    silent_intervals: u32,
    probe: Option<Probe>,
    /// The written bytes that may not have reached the server, and those of them before the last ping.
    unconfirmed_bytes: u64,
    pinged_bytes: u64,
    server_ping_interval: Duration,
    /// Unanswered pings, each with the end of the publishes that it confirms.
    pings: VecDeque<(Token, u64)>,
    /// Subscriptions that await SUBSCRIBED, and those of them that the server asked to send again.
    inactive: BTreeSet<u32>,
    overloaded: Vec<u32>,
}

impl Session {
    /// The seed decides jitter and reply subjects, so it must differ between clients.
    pub fn new(addresses: &str, options: ConnectOptions, seed: u64, now: Instant) -> Result<Session> {
        options.check()?;
        let mut random = Rng::with_seed(seed);
        let reply = format!("{}.{:016x}.", options.inbox_prefix, random.u64(..));
        Ok(Session {
            servers: Servers::new(addresses, &options, &mut random)?,
            stage: Stage::Waiting,
            stage_deadline: now,
            confirm_at: None,
            leave_at: None,
            dismissed: None,
            connected_at: now,
            attempts: 0,
            rejections: 0,
            rounds: 0,
            connect_error: None,
            link: LinkState::default(),
            transport: Transport::Tcp,
            info: None,
            outbox: Outbox::new(&options),
            first_publish: 0,
            settled: 0,
            failure: None,
            subscriptions: BTreeMap::new(),
            last_subscription: INBOX,
            inbox_bytes: reply.len(),
            reply,
            // Above all subscription ids, and unlike the ids that this client copies into its responses.
            last_token: random.u64(1 << 32..1 << 52),
            requests: BTreeMap::new(),
            flushes: BTreeMap::new(),
            outcomes: VecDeque::new(),
            events: Events::default(),
            statistics: Statistics::default(),
            options,
            random,
        })
    }

    #[inline]
    pub fn outbox(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    /// Queues a request. Its reply reaches the handler of `receive`; a failure is an outcome. The caller
    /// keeps the time limit. With a reply subject of the caller's, only failures are tracked, until `cancel`.
    #[inline]
    pub fn request(&mut self, mut publish: Publish<'_>) -> Result<Token> {
        self.outbox.check_room()?;
        let (token, uses_inbox) = (self.new_token(), publish.reply.is_none());
        self.reply.truncate(self.inbox_bytes);
        if uses_inbox && !self.subscriptions.contains_key(&INBOX) {
            // A reply from another shard could overtake the subscription.
            self.outbox.hold();
            self.add_subscription(INBOX, Subscribe::new(format!("{}*", self.reply)));
        }
        if publish.is_correlated {
            self.reply.push_str(CORRELATED);
        } else {
            write!(self.reply, "{token:x}").expect("a string accepts text");
        }
        publish.correlation_id = token;
        let publish = publish.reply(publish.reply.unwrap_or(&self.reply));
        let number = self.outbox.head(&publish)?;
        self.outbox.payload(publish.payload);
        self.outbox.acknowledge_job(&publish);
        self.requests.insert(token, Request { number, uses_inbox });
        Ok(token)
    }

    /// Like `request`, but no other connection than this one may carry it. If that has ended, the call fails
    /// with [`Error::Disconnected`]. If it ends before the request is sent, the outcome is a refusal.
    pub(crate) fn request_on(&mut self, connection: u64, publish: Publish<'_>) -> Result<Token> {
        self.check_open()?;
        if !self.is_connected() || self.statistics.connects != connection {
            return Err(Error::Disconnected("the request's connection has ended".into()));
        }
        let number = self.outbox.next;
        self.request(publish).inspect(|_| self.outbox.ties.add(number))
    }

    /// Starts a flush. Its outcome is an error if a publish since the previous flush failed.
    pub fn flush(&mut self) -> Result<Token> {
        self.check_open()?;
        let token = self.new_token();
        self.flushes.insert(token, self.outbox.next);
        self.ping();
        Ok(token)
    }

    /// Stops waiting for a request or flush. A queued request is still sent.
    pub fn cancel(&mut self, token: Token) {
        if self.requests.remove(&token).is_some_and(|request| request.uses_inbox) {
            self.doubt_connection();
        }
        self.flushes.remove(&token);
    }

    /// Subscribes. The id has the outcome `Ok` when it first becomes active, and an error when it ends.
    pub fn subscribe(&mut self, options: Subscribe) -> Result<u32> {
        self.check_open()?;
        Pattern::new(options.pattern.as_bytes())
            .map_err(|error| Error::Invalid(format!("invalid pattern {:?}: {error}", options.pattern)))?;
        if options.queue_group.as_ref().is_some_and(|name| name.len() > QUEUE_GROUP_BYTES_MAX) {
            return Err(Error::Invalid(format!("the queue group exceeds {QUEUE_GROUP_BYTES_MAX} bytes")));
        }
        let mut id = self.last_subscription.wrapping_add(1);
        while id <= INBOX || self.subscriptions.contains_key(&id) {
            id = id.wrapping_add(1);
        }
        self.last_subscription = id;
        self.add_subscription(id, options);
        Ok(id)
    }

    /// Messages in transit still arrive, and then the id has the outcome [`Error::Closed`].
    pub fn unsubscribe(&mut self, id: u32) {
        let is_known_to_server = self.is_logged_in() && !self.link.overloaded.contains(&id);
        match self.subscriptions.get_mut(&id).filter(|own| id != INBOX && !own.is_ending) {
            Some(subscription) if is_known_to_server => {
                subscription.is_ending = true;
                let frame = control::Unsubscribe { correlation_id: 0, id, deliveries_max: 0 };
                self.outbox.control(&Control::Unsubscribe(frame));
            }
            Some(_) => self.end_subscription(id, Error::Closed),
            None => {}
        }
    }

    /// The next bytes to write.
    #[inline]
    pub fn output(&mut self) -> &[u8] {
        self.outbox.output()
    }

    /// Records that the transport took this many bytes of the last `output`.
    #[inline]
    pub fn advance(&mut self, bytes: usize) {
        self.link.unconfirmed_bytes += bytes as u64;
        self.outbox.advance(bytes);
    }

    #[inline]
    pub fn next_outcome(&mut self) -> Option<(Token, Result<()>)> {
        self.outcomes.pop_front()
    }

    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop()
    }

    /// Reports messages for which the driver had no room.
    pub fn report_dropped(&mut self, subscription: u32, dropped: u64) {
        self.statistics.dropped += dropped;
        self.events.push(Event::SlowConsumer { subscription, dropped });
    }

    /// A random subject token.
    pub fn unique_name(&mut self) -> String {
        std::iter::repeat_with(|| self.random.alphanumeric()).take(22).collect()
    }

    pub fn new_inbox(&mut self) -> String {
        let name = self.unique_name();
        format!("{}.{name}", self.options.inbox_prefix)
    }

    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Whether an attempt to connect is in progress or due.
    pub(crate) fn is_connecting(&self, now: Instant) -> bool {
        matches!(self.stage, Stage::Connecting | Stage::Restoring)
            || self.stage == Stage::Waiting && now >= self.stage_deadline
    }

    #[inline]
    pub fn is_connected(&self) -> bool {
        self.stage == Stage::Ready
    }

    #[inline]
    pub fn is_closed(&self) -> bool {
        self.stage == Stage::Closed
    }

    /// Fails with the reason once the session is closing or closed.
    #[inline]
    pub fn check_open(&self) -> Result<()> {
        self.outbox.closed.clone().map_or(Ok(()), Err)
    }

    /// The current or most recent server.
    pub fn server_info(&self) -> Option<&ServerInfo> {
        self.info.as_ref()
    }

    pub fn statistics(&self) -> Statistics {
        Statistics { published: self.outbox.next, ..self.statistics }
    }

    pub(crate) fn options(&self) -> &ConnectOptions {
        &self.options
    }

    /// Identifies the connection on which messages can arrive, if there is one that is not about to end.
    pub(crate) fn connection(&self) -> Option<u64> {
        match self.stage {
            Stage::Restoring => Some(self.statistics.connects + 1),
            Stage::Ready => Some(self.statistics.connects),
            _ => None,
        }
    }

    fn is_logged_in(&self) -> bool {
        matches!(self.stage, Stage::Restoring | Stage::Ready | Stage::Leaving { .. })
    }

    fn new_token(&mut self) -> Token {
        self.last_token += 1;
        self.last_token
    }

    fn add_subscription(&mut self, id: u32, options: Subscribe) {
        self.subscriptions.insert(id, Subscription { options, was_active: false, is_ending: false });
        self.send_subscription(id);
    }

    fn send_subscription(&mut self, id: u32) {
        if matches!(self.stage, Stage::Restoring | Stage::Ready)
            && let Some(Subscription { options, is_ending: false, .. }) = self.subscriptions.get(&id)
        {
            self.link.inactive.insert(id);
            self.outbox.control(&Control::Subscribe(control::Subscribe {
                correlation_id: 0,
                id,
                pattern: &options.pattern,
                queue_group: options.queue_group.as_deref(),
                slow_consumer: options.slow_consumer,
            }));
        }
    }

    fn end_subscription(&mut self, id: u32, error: Error) {
        let Some(subscription) = self.subscriptions.remove(&id) else { return };
        self.link.inactive.remove(&id);
        if id == INBOX {
            let reason = format!("{INBOX_REFUSED} {}: {error}", subscription.options.pattern);
            return self.fail_requests(|request| request.uses_inbox, &Error::Uncertain(reason));
        }
        let error = error.naming(&subscription.options.pattern);
        if subscription.was_active && matches!(error, Error::Refused { .. }) {
            self.events.push(Event::SubscriptionEnded { subscription: id, error: error.clone() });
        }
        self.outcomes.push_back((id.into(), Err(error)));
    }
}
