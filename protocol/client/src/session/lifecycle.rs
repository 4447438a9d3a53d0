//! Connecting, keeping alive, leaving and reconnecting.

use super::probe::GAP_TIME;
use super::servers::is_host;
use super::{INBOX, LinkState, Session, Stage, Token};
use crate::address::{Address, Transport};
use crate::credentials::Credentials;
use crate::error::{Error, Result};
use crate::event::Event;
use crate::options::after;
use ringbolt_protocol::native::control::{
    Close, CloseCode, Control, Hello, RefusalCode, Renew, encode_with_notices,
};
use ringbolt_protocol::native::notices::Notices;
use std::time::{Duration, Instant};

/// How long a publish waits for the PING that confirms it. This bounds what a lost connection leaves open.
const CONFIRM_DELAY: Duration = Duration::from_millis(10);
/// Clients leave a server in lame duck mode at a random point of this period, and wait as long for replies.
const LEAVE_TIME: Duration = Duration::from_secs(1);
/// A shorter connection does not reset the backoff.
const STABLE_TIME: Duration = Duration::from_secs(1);
const SILENT_INTERVALS_MAX: u32 = 2;

impl Session {
    /// Runs the timers. Returns an address when it is time to connect, and an error to end the connection.
    #[inline]
    pub fn tick(&mut self, now: Instant) -> Result<Option<Address>> {
        let is_due = now >= self.stage_deadline;
        match self.stage {
            Stage::Ready => self.tick_ready(now)?,
            Stage::Waiting if is_due => {
                self.enter(Stage::Connecting, now);
                self.attempts = self.attempts.saturating_add(1);
                return Ok(Some(self.servers.advance()));
            }
            Stage::Waiting | Stage::Closed => {}
            Stage::Restoring if self.link.inactive.is_empty() => {
                self.become_ready(now);
                self.tick_ready(now)?;
            }
            Stage::Connecting if self.outbox.closed.is_some() => return Err(Error::Closed),
            _ if is_due => return Err(Error::Disconnected("the server did not answer in time".into())),
            Stage::Restoring => self.tick_confirmation(now),
            Stage::Leaving { end } => self.tick_leaving(end, now),
            Stage::Connecting | Stage::Closing => {}
        }
        Ok(None)
    }

    /// When `tick` is due if nothing else happens. `None` once the session is closed.
    pub fn deadline(&self) -> Option<Instant> {
        let timers = [Some(self.stage_deadline), self.confirm_at, self.leave_at, self.probe_deadline()];
        timers.into_iter().flatten().min().filter(|_| !self.is_closed())
    }

    /// Starts the login on a new transport, which may still be connecting. `provided` holds the result of
    /// the credentials provider, or is empty.
    pub fn connected(&mut self, transport: Transport, provided: Credentials) {
        (self.transport, self.link.credentials) = (transport, self.complete(provided));
        self.link.awaits_challenge = !self.link.credentials.is_empty();
        let hello = Hello {
            name: &self.options.name,
            library: concat!("ringbolt-client ", env!("CARGO_PKG_VERSION")),
            batches: true,
            flow: true,
            authenticate: self.link.awaits_challenge,
            ..Hello::PLAIN
        };
        let notices = Notices { wanted: true, ..Notices::default() };
        encode_with_notices(&Control::Hello(hello), &notices, self.outbox.control_buffer());
    }

    /// Presents new credentials on the current connection, if they differ from the last ones.
    pub fn renew(&mut self, provided: Credentials) {
        let credentials = self.complete(provided);
        if self.is_connected() && !self.link.is_renewing && credentials != self.link.credentials {
            (self.link.credentials, self.link.is_renewing) = (credentials, true);
            self.link.awaits_challenge = true;
            let correlation_id = self.new_token();
            self.outbox.control(&Control::Renew(Renew { correlation_id }));
        }
    }

    /// Fills empty fields from the address, and then from the options.
    fn complete(&self, provided: Credentials) -> Credentials {
        let sources = [&provided, &self.servers.current.credentials, &self.options.credentials];
        let first = |field: fn(&Credentials) -> &String| {
            sources.map(field).into_iter().find(|text| !text.is_empty()).cloned().unwrap_or_default()
        };
        Credentials {
            user: first(|source| &source.user),
            password: first(|source| &source.password),
            token: first(|source| &source.token),
            jwt: first(|source| &source.jwt),
            seed: first(|source| &source.seed),
        }
    }

    /// Records that the transport is gone or could not be opened, and schedules the next attempt.
    pub fn disconnected(&mut self, error: Error, now: Instant) {
        if matches!(self.stage, Stage::Waiting | Stage::Closed) {
            return;
        }
        let was_connected = !matches!(self.stage, Stage::Connecting | Stage::Restoring);
        if self.outbox.closed.is_some() {
            return self.abort(Error::Closed);
        }
        if was_connected {
            self.events.push(Event::Disconnected(error.clone()));
        }
        let was_lame_duck = self.link.is_lame_duck;
        self.end_connection(&error);
        (self.stage, self.stage_deadline) = (Stage::Waiting, now);
        let error = if was_connected { error } else { self.record_failed_attempt(error) };
        if self.should_give_up() {
            return self.abort(error);
        }
        self.refuse_tied();
        if was_connected && now - self.connected_at >= STABLE_TIME {
            self.rounds = 0;
        }
        if was_connected || self.servers.is_round_over() {
            let (min, max) = self.options.reconnect_delay;
            let bound = min.saturating_mul(2_u32.saturating_pow(self.rounds)).min(max);
            self.stage_deadline = after(now, bound.mul_f64(self.random.f64()));
            self.rounds = self.rounds.saturating_add(1);
            self.servers.begin_round(&mut self.random);
        }
        if was_connected && (was_lame_duck || is_host(&self.servers.current)) {
            self.servers.demote_current();
        }
    }

    /// Returns the error to report if this was the last attempt.
    fn record_failed_attempt(&mut self, error: Error) -> Error {
        let error = match error {
            Error::Disconnected(reason) | Error::Protocol(reason) => {
                let error = Error::Connect(format!("{}: {reason}", self.servers.current));
                return self.connect_error.clone().unwrap_or(error);
            }
            error => error,
        };
        self.rejections += usize::from(matches!(error, Error::Unauthorized(_)));
        self.connect_error.insert(error).clone()
    }

    fn should_give_up(&self) -> bool {
        let is_initial = self.statistics.connects == 0;
        if is_initial && self.rounds == 0 && !self.servers.is_round_over() {
            return false;
        }
        // Waiting does not fix wrong credentials or files, unless a provider has worked before.
        is_initial && (!self.options.retry_on_initial_connect || self.connect_error.is_some())
            || self.options.provider.is_none() && self.rejections >= 2 * self.servers.count()
            || self.options.max_reconnects.is_some_and(|limit| self.attempts >= limit)
    }

    /// Refuses further operations, sends what is queued if there is a connection, and then closes.
    pub fn close(&mut self, now: Instant) {
        self.outbox.closed.get_or_insert(Error::Closed);
        match self.stage {
            Stage::Waiting => self.abort(Error::Closed),
            Stage::Ready => self.leave_at = Some(now),
            _ => {}
        }
    }

    /// Closes at once. Sent publishes without an outcome become uncertain, and unsent ones refused.
    pub fn abort(&mut self, error: Error) {
        if self.is_closed() {
            return;
        }
        self.end_connection(&error);
        self.stage = Stage::Closed;
        let unsent = self.outbox.next - self.settled;
        let message = format!("the client closed before it could send {unsent} of its publishes");
        let refusal = Error::Refused { code: RefusalCode::ShuttingDown, message };
        self.refuse(self.outbox.next, if error == Error::Closed { refusal } else { error.clone() });
        self.fail_requests(|_| true, &error);
        self.finish_flushes(Token::MAX, &Err(error.clone()));
        while let Some((&id, _)) = self.subscriptions.first_key_value() {
            self.end_subscription(id, error.clone());
        }
        // Callers must not mistake the end of the client for a reason to retry.
        self.outbox.closed = Some(if error.is_transient() { Error::Closed } else { error.clone() });
        self.events.push(Event::Closed(error));
    }

    fn end_connection(&mut self, error: &Error) {
        (self.link, self.confirm_at, self.leave_at) = (LinkState::default(), None, None);
        let unsent = self.outbox.rewind();
        let uncertain = Error::Uncertain(error.to_string());
        self.first_publish = unsent;
        self.fail_requests(|request| request.number < unsent, &uncertain);
        self.doubt(unsent, uncertain);
        if self.failure.is_some() && !self.has_unsettled() {
            self.finish_flushes(Token::MAX, &Ok(()));
        }
        let ended = self.subscriptions.extract_if(.., |_, subscription| subscription.is_ending);
        self.outcomes.extend(ended.map(|(id, _)| (id.into(), Err(Error::Closed))));
    }

    fn enter(&mut self, stage: Stage, now: Instant) {
        (self.stage, self.stage_deadline) = (stage, after(now, self.options.connection_timeout));
        (self.confirm_at, self.leave_at) = (None, None);
    }

    fn become_ready(&mut self, now: Instant) {
        (self.stage, self.stage_deadline) = (Stage::Ready, after(now, self.options.ping_interval));
        (self.attempts, self.rejections, self.connect_error, self.connected_at) = (0, 0, None, now);
        self.leave_at = self.outbox.closed.is_some().then_some(now);
        self.statistics.connects += 1;
        self.events.push(Event::Connected);
        if !self.flushes.is_empty() {
            self.ping();
        }
    }

    #[inline]
    fn tick_ready(&mut self, now: Instant) -> Result<()> {
        if self.outbox.has_barrier() && !self.link.inactive.contains(&INBOX) {
            self.outbox.release();
        }
        if now >= self.stage_deadline {
            if now - self.stage_deadline >= GAP_TIME {
                self.doubt_connection();
            }
            self.stage_deadline = after(now, self.options.ping_interval);
            self.check_silence()?;
        }
        if self.link.probe.is_some() {
            self.tick_probe(now)?;
        }
        self.tick_confirmation(now);
        if self.link.is_lame_duck && self.leave_at.is_none() && self.can_move() {
            self.leave_at = Some(now + LEAVE_TIME.mul_f64(self.random.f64()));
        }
        if self.leave_at.is_some_and(|time| now >= time) {
            self.leave(now);
        }
        Ok(())
    }

    /// A server that has paused this client does not read its pings, but sends pings at its own interval.
    #[cold]
    fn check_silence(&mut self) -> Result<()> {
        let grace = if self.link.is_paused {
            self.link.server_ping_interval * SILENT_INTERVALS_MAX
        } else {
            Duration::ZERO
        };
        let overdue = self.link.silent_intervals.checked_sub(SILENT_INTERVALS_MAX);
        if overdue.is_some_and(|count| self.options.ping_interval.saturating_mul(count) >= grace) {
            return Err(Error::Disconnected("the server did not answer pings".into()));
        }
        self.link.silent_intervals += 1;
        if !self.link.is_paused {
            self.ping();
        }
        Ok(())
    }

    fn can_move(&self) -> bool {
        self.options.max_reconnects != Some(0) && self.servers.has_alternative()
    }

    #[inline]
    fn tick_confirmation(&mut self, now: Instant) {
        let needs_ping = self.has_unsettled() && self.link.pings.is_empty();
        if !needs_ping && self.link.overloaded.is_empty() {
            self.confirm_at = None;
        } else if now >= *self.confirm_at.get_or_insert_with(|| now + CONFIRM_DELAY) {
            self.confirm_at = None;
            std::mem::take(&mut self.link.overloaded).into_iter().for_each(|id| self.send_subscription(id));
            self.ping();
        }
    }

    fn leave(&mut self, now: Instant) {
        if self.outbox.has_barrier() {
            self.leave_at = Some(now + CONFIRM_DELAY);
            return;
        }
        let end = self.outbox.next;
        self.ping();
        self.outbox.hold();
        self.enter(Stage::Leaving { end }, now);
        self.leave_at = self.outbox.closed.is_none().then(|| now + LEAVE_TIME);
    }

    fn tick_leaving(&mut self, end: u64, now: Instant) {
        let awaits_reply = self.requests.values().any(|request| request.uses_inbox && request.number < end);
        self.leave_at.take_if(|time| now >= *time || !awaits_reply);
        if self.link.pings.is_empty() && self.leave_at.is_none() {
            let close = Close { correlation_id: 0, code: CloseCode::Normal, message: "" };
            self.outbox.control(&Control::Close(close));
            self.enter(Stage::Closing, now);
        }
    }
}
