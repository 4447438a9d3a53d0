//! Pull requests: parsing, and the queue of requests that wait for messages.

use super::priority_options::PriorityOptions;
use crate::base::codes::texts;
use crate::base::json;
use crate::base::scheduler::earliest;
use crate::base::time::{MILLISECOND, duration_text};
use crate::config::consumer::ConsumerConfig;
use crate::config::native::NativeBody;
use crate::context::content::Status;
use crate::context::host::Reach;
use crate::context::reply::{Client, Reply};
use crate::context::turn::Turn;
use serde::Deserialize;
use std::collections::{BTreeMap, VecDeque};
use twox_hash::XxHash3_64;

/// Caps `max_waiting`, because [`Pulls::sweep`] visits all waiting requests in one turn.
const WAITING_MAX: i64 = 4096;

/// The JSON body of a pull request. Durations are in nanoseconds.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PullBody {
    batch: i64,
    expires: i64,
    no_wait: bool,
    max_bytes: i64,
    idle_heartbeat: i64,
    min_pending: i64,
    min_ack_pending: i64,
    id: String,
    group: String,
    priority: i64,
    /// Of any type, because other streams ignore it as an unknown member.
    rewind: serde_json::Value,
}

/// Whether a consumer has messages for its waiting pull requests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Supply {
    Available,
    /// `max_ack_pending` is reached.
    Blocked,
    Empty,
}

/// A pull request that waits for messages.
#[derive(Debug)]
pub struct Pull {
    pub reply: Reply,
    pub messages_left: u64,
    pub bytes_left: Option<usize>,
    pub no_wait: bool,
    /// The request asks to replace all others, and to start at the first unacknowledged message.
    pub rewinds: bool,
    /// The monotonic time at which the request times out.
    pub expires: Option<u64>,
    /// The heartbeat interval in nanoseconds.
    pub heartbeat: Option<u64>,
    /// The monotonic time of the last message or heartbeat, or else of the request's arrival.
    pub last_sent: u64,
    /// At least one message was delivered to this request.
    pub has_received: bool,
    pub options: Option<Box<PriorityOptions>>,
    /// Hashes of the reply subject and of the connection. 0 for the server's own requests.
    inbox: u64,
    sender: u64,
    /// Another connection has pulled with the same reply subject since.
    is_superseded: bool,
}

/// Refuses a request that the consumer's configuration does not allow.
fn check_limits(body: &PullBody, config: &ConsumerConfig) -> Result<(), Status> {
    let exceeds = |amount: i64, limit: i64| limit > 0 && amount > limit;
    if config.is_push() {
        return Err(Status::new(409, "Consumer is push based"));
    }
    if body.idle_heartbeat > body.expires.max(0) / 2 {
        return Err(Status::new(400, "Bad Request - heartbeat value too large"));
    }
    if exceeds(body.batch, config.max_batch) {
        return Err(Status::owned(409, format!("Exceeded MaxRequestBatch of {}", config.max_batch)));
    }
    if exceeds(body.expires, config.max_expires) {
        let limit = duration_text(config.max_expires as u64);
        return Err(Status::owned(409, format!("Exceeded MaxRequestExpires of {limit}")));
    }
    if exceeds(body.max_bytes, config.max_bytes) {
        return Err(Status::owned(409, format!("Exceeded MaxRequestMaxBytes of {}", config.max_bytes)));
    }
    Ok(())
}

impl Pull {
    /// Parses and validates a pull request: a native body, JSON, or a plain batch size.
    pub fn read(payload: &[u8], reply: Reply, config: &ConsumerConfig, now: u64) -> Result<Pull, Status> {
        let native = NativeBody::read(payload).map(NativeBody::limits);
        let body = match (native, payload.trim_ascii()) {
            (Some([batch, max_bytes, expires]), _) => {
                PullBody { batch, max_bytes, expires, no_wait: expires == 0, ..PullBody::default() }
            }
            (_, payload @ [b'{', ..]) => json::parse(payload, false).map_err(|error| {
                Status::owned(400, format!("Bad Request - {}", error.description.escape_debug()))
            })?,
            (_, payload) => PullBody {
                batch: str::from_utf8(payload).ok().and_then(|text| text.parse().ok()).unwrap_or(1),
                ..PullBody::default()
            },
        };
        check_limits(&body, config)?;
        let PullBody { group, min_pending, min_ack_pending, id: pin_id, priority, .. } = body;
        let options = PriorityOptions { group, min_pending, min_ack_pending, pin_id, priority };
        let has_fields = native.is_some() || payload.trim_ascii_start().starts_with(b"{");
        let positive = |amount: i64| (amount > 0).then_some(amount as u64);
        Ok(Pull {
            reply,
            messages_left: body.batch.max(1) as u64,
            bytes_left: positive(body.max_bytes).map(|bytes| bytes as usize),
            no_wait: body.no_wait,
            rewinds: body.rewind == true,
            expires: (body.expires != 0).then(|| now.saturating_add_signed(body.expires)),
            heartbeat: positive(body.idle_heartbeat).map(|nanos| nanos.max(MILLISECOND)),
            last_sent: now,
            has_received: false,
            inbox: 0,
            sender: 0,
            is_superseded: false,
            options: if has_fields { options.checked(config)? } else { None },
        })
    }

    /// The origin that a host puts in front of the reply subject of a client behind a link, and that subject.
    fn split_reply(&self) -> (&str, &str) {
        let whole = &*self.reply.subject;
        whole.strip_prefix(' ').and_then(|rest| rest.split_once(' ')).unwrap_or(("", whole))
    }

    fn identify(&mut self, turn: &Turn<'_>) {
        let (node, shard, slot, generation) = self.reply.client.connection(turn.common.network.node);
        let numbers = [node.0, shard.into(), slot.into(), generation.into()].map(u64::to_le_bytes);
        let connection = XxHash3_64::oneshot(numbers.as_flattened());
        let (origin, subject) = self.split_reply();
        let sender = XxHash3_64::oneshot_with_seed(connection, origin.as_bytes());
        self.inbox = XxHash3_64::oneshot_with_seed(turn.common.seed, subject.as_bytes());
        self.sender = sender;
    }

    fn due(&self) -> Option<u64> {
        earliest([self.expires, self.heartbeat.map(|nanos| self.last_sent + nanos)])
    }

    fn bytes(&self) -> usize {
        let options = self
            .options
            .as_ref()
            .map_or(0, |options| 2 * size_of::<PriorityOptions>() + options.pin_id.len());
        2 * size_of::<Pull>() + self.reply.subject.len() + options
    }

    /// Sends the status that ends the request, with the numbers of messages and bytes that were not
    /// delivered.
    pub fn end(&self, status: &Status, account: &str, turn: &mut Turn<'_>) {
        if *status == Status::CONSUMER_DELETED {
            return turn.status(self.reply.within(account), status);
        }
        let messages = self.messages_left;
        let bytes = self.bytes_left.unwrap_or(0);
        let headers = format_args!("Nats-Pending-Messages: {messages}\r\nNats-Pending-Bytes: {bytes}\r\n");
        turn.status_with(self.reply.within(account), status, headers);
    }
}

/// A consumer's waiting pull requests. They are served round-robin, one message each.
#[derive(Debug, Default)]
pub struct Pulls {
    queue: VecDeque<Pull>,
    /// The latest sender for each inbox in the queue, and for some that have left it.
    senders: BTreeMap<u64, u64>,
    /// An estimate of the memory that the requests use.
    pub bytes: usize,
    /// The number of requests with `no_wait`.
    pub no_wait_count: usize,
    /// No request expires or needs a heartbeat before this monotonic time.
    pub due: Option<u64>,
}

impl Pulls {
    pub fn count(&self) -> usize {
        self.queue.len()
    }

    pub fn is_full(&self, config: &ConsumerConfig) -> bool {
        self.count() as i64 >= config.max_waiting.min(WAITING_MAX)
    }

    /// The total number of messages that the requests still wait for.
    pub fn wanted(&self) -> u64 {
        self.queue.iter().fold(0, |sum, pull| sum.saturating_add(pull.messages_left))
    }

    /// Queues a new request. If its reply subject has moved here from another connection, the client has
    /// probably reconnected before its old server has noticed.
    pub fn admit(&mut self, mut pull: Pull, turn: &mut Turn<'_>) {
        // All MQTT sessions have one reply subject.
        if !turn.is_internal(pull.reply.client) {
            pull.identify(turn);
            self.forget_senders();
            if self.senders.insert(pull.inbox, pull.sender).is_some_and(|before| before != pull.sender) {
                turn.budget.charge(self.count() / 8);
                for earlier in self.queue.iter_mut().filter(|earlier| earlier.inbox == pull.inbox) {
                    earlier.is_superseded = earlier.sender != pull.sender;
                }
            }
        }
        self.push(pull);
    }

    /// Keeps the table of senders in proportion to the queue.
    fn forget_senders(&mut self) {
        if self.senders.len() > 2 * self.count() + 8 {
            let entry = |pull: &Pull| Some((pull.inbox, *self.senders.get(&pull.inbox)?));
            self.senders = self.queue.iter().filter_map(entry).collect();
        }
    }

    /// Drops the requests of a connection that has closed. Their reply subjects may still have interest,
    /// because the client has reconnected, but deliveries would go to the old connection.
    pub fn drop_those_of(&mut self, client: Client, turn: &mut Turn<'_>) {
        let node = turn.common.network.node;
        turn.budget.charge(self.count() / 4);
        for _ in 0..self.count() {
            let pull = self.pop().expect("the queue has this many requests");
            // A request with an origin is answered over any link that leads there.
            if pull.reply.client.connection(node) != client.connection(node)
                || !pull.split_reply().0.is_empty()
            {
                self.push(pull);
            }
        }
    }

    /// The position of a request that has superseded the one at `position`, and so takes its turns. The older
    /// request is not dropped: it may be the live one, if the other was delayed or is another client's.
    #[inline]
    fn successor(&self, position: usize, turn: &mut Turn<'_>) -> Option<usize> {
        let old = Some(&self.queue[position]).filter(|pull| pull.is_superseded)?;
        turn.budget.charge(self.count() / 8);
        self.queue.iter().position(|pull| pull.inbox == old.inbox && !pull.is_superseded)
    }

    /// Moves a request to the back, and its successor to the front.
    #[cold]
    fn pass_turn(&mut self, position: usize, successor: usize) {
        let old = self.queue.remove(position).expect("the position is in the queue");
        self.queue.push_back(old);
        self.move_to_front(successor - usize::from(successor > position));
    }

    fn move_to_front(&mut self, position: usize) {
        let pull = self.queue.remove(position).expect("the position is in the queue");
        self.queue.push_front(pull);
    }

    pub fn push(&mut self, pull: Pull) {
        self.due = earliest([self.due, pull.due()]);
        self.bytes += pull.bytes();
        self.no_wait_count += usize::from(pull.no_wait);
        self.queue.push_back(pull);
    }

    pub fn pop(&mut self) -> Option<Pull> {
        let pull = self.queue.pop_front()?;
        self.bytes -= pull.bytes();
        self.no_wait_count -= usize::from(pull.no_wait);
        Some(pull)
    }

    /// Moves a request whose client can receive a message to the front, if there is one. Drops requests whose
    /// client has unsubscribed.
    pub fn find_ready(&mut self, account: &str, turn: &mut Turn<'_>) -> Reach {
        for _ in 0..self.count() {
            if let Some(successor) = self.successor(0, turn) {
                self.pass_turn(0, successor);
            }
            match turn.reach(self.queue[0].reply.within(account)) {
                Reach::Ready => return Reach::Ready,
                Reach::Full => self.queue.rotate_left(1),
                Reach::Nobody => _ = self.pop(),
            }
            if turn.budget.is_spent() {
                break;
            }
        }
        if self.queue.is_empty() { Reach::Nobody } else { Reach::Full }
    }

    /// Like [`Pulls::find_ready`], but prefers the request with the lowest rank. A request without a rank
    /// keeps waiting.
    pub fn find_ranked(
        &mut self,
        rank: impl Fn(&Pull) -> Option<i64>,
        account: &str,
        turn: &mut Turn<'_>,
    ) -> Reach {
        let mut last_full = None;
        loop {
            turn.budget.charge(self.count() / 8);
            let ranked =
                self.queue.iter().enumerate().filter_map(|(position, pull)| Some((rank(pull)?, position)));
            let Some(best @ (_, position)) = ranked.filter(|&candidate| Some(candidate) > last_full).min()
            else {
                return last_full.map_or(Reach::Nobody, |_| Reach::Full);
            };
            let successor = self.successor(position, turn).filter(|&new| rank(&self.queue[new]).is_some());
            match turn.reach(self.queue[successor.unwrap_or(position)].reply.within(account)) {
                Reach::Full => last_full = Some(best),
                reach => {
                    match successor {
                        Some(successor) => self.pass_turn(position, successor),
                        None => self.move_to_front(position),
                    }
                    if reach == Reach::Ready {
                        return reach;
                    }
                    self.pop();
                }
            }
            if turn.budget.is_spent() {
                return Reach::Full;
            }
        }
    }

    /// Ends the requests that `should_end` selects.
    pub fn end_if(
        &mut self,
        should_end: impl Fn(&Pull) -> bool,
        status: &Status,
        account: &str,
        turn: &mut Turn<'_>,
    ) {
        if !self.queue.iter().any(&should_end) {
            return;
        }
        for _ in 0..self.count() {
            match self.pop().expect("the queue has this many requests") {
                pull if should_end(&pull) => pull.end(status, account, turn),
                pull => self.push(pull),
            }
        }
    }

    /// Ends the requests that have expired or need not wait, drops those whose client has unsubscribed, and
    /// sends the heartbeats that are due.
    pub fn sweep(&mut self, supply: Supply, heartbeat: &str, account: &str, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        self.due = None;
        for _ in 0..self.count() {
            let Some(mut pull) = self.pop() else { break };
            let to = pull.reply.within(account);
            let is_due = pull.due().is_some_and(|due| due <= now);
            let has_no_messages = supply == Supply::Empty || (supply == Supply::Blocked && is_due);
            if pull.expires.is_some_and(|expires| expires <= now) {
                pull.end(&Status::new(408, texts::PULL_EXPIRED), account, turn);
            } else if has_no_messages && pull.no_wait && (pull.has_received || pull.expires.is_none()) {
                turn.status(to, &Status::new(404, "No Messages"));
            } else if turn.reach(to) != Reach::Nobody {
                if is_due {
                    turn.status_with(to, &Status::HEARTBEAT, format_args!("{heartbeat}"));
                    pull.last_sent = now;
                }
                self.push(pull);
            }
        }
        self.forget_senders();
        self.queue.shrink_to(2 * self.queue.len().max(2));
    }
}
