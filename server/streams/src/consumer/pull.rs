//! Pull requests that wait for messages.

use super::terms::Terms;
use crate::base::json;
use crate::base::scheduler::earliest;
use crate::base::time::duration_text;
use crate::config::consumer::ConsumerConfig;
use crate::config::native::NativeBody;
use crate::context::content::Status;
use crate::context::host::Reach;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use serde::Deserialize;
use std::collections::VecDeque;

/// Whatever `max_waiting` says: all of them are looked at in one go.
const WAITING_MAX: i64 = 4096;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Asked {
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
}

/// Whether a consumer has messages for its waiting pulls.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Supply {
    Open,
    /// `max_ack_pending` holds them back.
    Blocked,
    Dry,
}

#[derive(Debug)]
pub struct Pull {
    pub reply: Reply,
    pub messages_left: u64,
    pub bytes_left: Option<usize>,
    pub no_wait: bool,
    pub expires: Option<u64>,
    pub heartbeat: Option<u64>,
    /// When it was last sent something.
    pub heard: u64,
    pub has_got_some: bool,
    pub terms: Option<Box<Terms>>,
}

impl Pull {
    pub fn read(words: &[u8], reply: Reply, config: &ConsumerConfig, now: u64) -> Result<Pull, Status> {
        let native = NativeBody::read(words).map(NativeBody::limits);
        let asked = match (native, words.trim_ascii()) {
            (Some([batch, max_bytes, expires]), _) => {
                Asked { batch, max_bytes, expires, no_wait: expires == 0, ..Asked::default() }
            }
            (_, words @ [b'{', ..]) => json::parse(words, false).map_err(|error| {
                Status::owned(400, format!("Bad Request - {}", error.description.escape_debug()))
            })?,
            (_, words) => Asked {
                batch: str::from_utf8(words).ok().and_then(|text| text.parse().ok()).unwrap_or(1),
                ..Asked::default()
            },
        };
        let Asked { group, min_pending, min_ack_pending, id: pin_id, priority, .. } = asked;
        let terms = Terms { group, min_pending, min_ack_pending, pin_id, priority };
        let has_fields = native.is_some() || words.trim_ascii_start().starts_with(b"{");
        let exceeds = |amount: i64, most: i64| most > 0 && amount > most;
        let positive = |amount: i64| (amount > 0).then_some(amount as u64);
        match () {
            () if config.is_push() => Err(Status::new(409, "Consumer is push based")),
            () if asked.idle_heartbeat > asked.expires.max(0) / 2 => {
                Err(Status::new(400, "Bad Request - heartbeat value too large"))
            }
            () if exceeds(asked.batch, config.max_batch) => {
                Err(Status::owned(409, format!("Exceeded MaxRequestBatch of {}", config.max_batch)))
            }
            () if exceeds(asked.expires, config.max_expires) => Err(Status::owned(
                409,
                format!("Exceeded MaxRequestExpires of {}", duration_text(config.max_expires as u64)),
            )),
            () if exceeds(asked.max_bytes, config.max_bytes) => {
                Err(Status::owned(409, format!("Exceeded MaxRequestMaxBytes of {}", config.max_bytes)))
            }
            () => Ok(Pull {
                reply,
                messages_left: asked.batch.max(1) as u64,
                bytes_left: positive(asked.max_bytes).map(|bytes| bytes as usize),
                no_wait: asked.no_wait,
                expires: (asked.expires != 0).then(|| now.saturating_add_signed(asked.expires)),
                heartbeat: positive(asked.idle_heartbeat)
                    .map(|nanos| nanos.max(crate::base::time::MILLISECOND)),
                heard: now,
                has_got_some: false,
                terms: if has_fields { terms.checked(config)? } else { None },
            }),
        }
    }

    fn due(&self) -> Option<u64> {
        earliest([self.expires, self.heartbeat.map(|nanos| self.heard + nanos)])
    }

    fn bytes(&self) -> usize {
        let terms = self.terms.as_ref().map_or(0, |terms| 2 * size_of::<Terms>() + terms.pin_id.len());
        2 * size_of::<Pull>() + self.reply.subject.len() + terms
    }

    /// Tells its client why it ends, and what it has not got.
    pub fn end(&self, status: &Status, account: &str, turn: &mut Turn<'_>) {
        if *status == Status::CONSUMER_DELETED {
            return turn.status(self.reply.within(account), status);
        }
        let (messages, bytes) = (self.messages_left, self.bytes_left.unwrap_or(0));
        let headers = format_args!("Nats-Pending-Messages: {messages}\r\nNats-Pending-Bytes: {bytes}\r\n");
        turn.status_with(self.reply.within(account), status, headers);
    }
}

/// They are served in turns, one message each.
#[derive(Debug, Default)]
pub struct Pulls {
    line: VecDeque<Pull>,
    pub bytes: usize,
    /// Those with `no_wait`.
    pub impatient: usize,
    /// None expires or wants a heartbeat before.
    pub due: Option<u64>,
}

impl Pulls {
    pub fn count(&self) -> usize {
        self.line.len()
    }

    pub fn is_full(&self, config: &ConsumerConfig) -> bool {
        self.count() as i64 >= config.max_waiting.min(WAITING_MAX)
    }

    pub fn wanted(&self) -> u64 {
        self.line.iter().fold(0, |sum, pull| sum.saturating_add(pull.messages_left))
    }

    pub fn push(&mut self, pull: Pull) {
        self.due = earliest([self.due, pull.due()]);
        (self.bytes, self.impatient) =
            (self.bytes + pull.bytes(), self.impatient + usize::from(pull.no_wait));
        self.line.push_back(pull);
    }

    pub fn pop(&mut self) -> Option<Pull> {
        let pull = self.line.pop_front()?;
        (self.bytes, self.impatient) =
            (self.bytes - pull.bytes(), self.impatient - usize::from(pull.no_wait));
        Some(pull)
    }

    /// Brings one to the front that can be sent something, if there is any.
    pub fn find_taker(&mut self, account: &str, turn: &mut Turn<'_>) -> Reach {
        for _ in 0..self.count() {
            match turn.reach(self.line[0].reply.within(account)) {
                Reach::Ready => return Reach::Ready,
                Reach::Full => self.line.rotate_left(1),
                Reach::Nobody => drop(self.pop()),
            }
            if turn.budget.is_spent() {
                break;
            }
        }
        if self.line.is_empty() { Reach::Nobody } else { Reach::Full }
    }

    /// Like [`Pulls::find_taker`], for the pull with the lowest rank. One without a rank keeps waiting.
    pub fn find_ranked(
        &mut self,
        rank: impl Fn(&Pull) -> Option<i64>,
        account: &str,
        turn: &mut Turn<'_>,
    ) -> Reach {
        let mut last_full = None;
        loop {
            turn.budget.charge(self.count() / 8);
            let ranked = self.line.iter().enumerate().filter_map(|(place, pull)| Some((rank(pull)?, place)));
            let Some(best @ (_, place)) = ranked.filter(|&own| Some(own) > last_full).min() else {
                return last_full.map_or(Reach::Nobody, |_| Reach::Full);
            };
            match turn.reach(self.line[place].reply.within(account)) {
                Reach::Full => last_full = Some(best),
                reach => {
                    let pull = self.line.remove(place).expect("it was found there");
                    self.line.push_front(pull);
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

    pub fn end_if(
        &mut self,
        ends: impl Fn(&Pull) -> bool,
        status: &Status,
        account: &str,
        turn: &mut Turn<'_>,
    ) {
        if !self.line.iter().any(&ends) {
            return;
        }
        for _ in 0..self.count() {
            match self.pop().expect("they were counted") {
                pull if ends(&pull) => pull.end(status, account, turn),
                pull => self.push(pull),
            }
        }
    }

    /// Ends those that have expired, need not wait or whose client has gone, and sends heartbeats.
    pub fn sweep(&mut self, supply: Supply, heartbeat: &str, account: &str, turn: &mut Turn<'_>) {
        let now = turn.clock.now;
        self.due = None;
        for _ in 0..self.count() {
            let Some(mut pull) = self.pop() else { break };
            let to = pull.reply.within(account);
            let is_due = pull.due().is_some_and(|due| due <= now);
            let is_dry = supply == Supply::Dry || supply == Supply::Blocked && is_due;
            if pull.expires.is_some_and(|expires| expires <= now) {
                pull.end(&Status::new(408, "Request Timeout"), account, turn);
            } else if is_dry && pull.no_wait && (pull.has_got_some || pull.expires.is_none()) {
                turn.status(to, &Status::new(404, "No Messages"));
            } else if turn.reach(to) != Reach::Nobody {
                if is_due {
                    turn.status_with(to, &Status::HEARTBEAT, format_args!("{heartbeat}"));
                    pull.heard = now;
                }
                self.push(pull);
            }
        }
        self.line.shrink_to(2 * self.line.len().max(2));
    }
}
