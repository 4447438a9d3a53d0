//! The life of a client's connections: paced logins, losses, and moves to another node.

use super::answers::REFUSED;
use super::endpoint::{Endpoint, shard_of};
use super::layout::{Layout, Life};
use super::links::{Event, Links};
use super::load::{Change, Load};
use super::parser::Parser;
use super::session::{Session, State};
use super::silence::{CHECK_NANOS, Silence};
use crate::dialect::{Dialect, nats};
use crate::transport::{Transport, Wire};
use ringbolt_ring::Wait;
use std::io;

/// Sockets that are made in one turn.
const OPENS_MAX: usize = 64;
/// Before a run, a server that closes connections without an answer gets this long to admit one more.
const UNANSWERED_NANOS_MAX: u64 = 3_000_000_000;
/// A server that balances its connections needs at most six. Where the kernel assigns them at random, these
/// all miss a shard once in 10^13 runs.
const ATTEMPTS_PER_SHARD: usize = 30;

/// [`Load::notice`], which is all that logins and losses need of a load.
type Notice<'n> = dyn FnMut(Change<'_>, &mut Session) + 'n;

/// The connections of a client, by their index.
///
/// It has the one failover of the generator. A lost connection is an error until [`Connections::tolerate`].
/// From then on it is counted, and with several nodes it opens an outage, moves, logs in and greets again.
pub(super) struct Connections {
    pub layout: Layout,
    links: Links,
    all: Vec<Connection>,
    handshakes_max: usize,
    handshakes: usize,
    ready: usize,
    /// When the server last admitted a connection.
    admitted_at: Option<u64>,
    tolerates_losses: bool,
    /// An outage goes on after the login, until [`Connections::recover`].
    pub awaits_resumption: bool,
    /// Further logins would only use up the failures that the server allows this address.
    pub login_refusal: Option<String>,
    /// By node.
    silences: Vec<Silence>,
    checked_at: u64,
    trickled_at: u64,
}

#[derive(Default)]
struct Connection {
    parser: Parser,
    opened_at: u64,
    /// From the connect until the server has admitted it.
    handshake: Option<Silence>,
    /// The server has sent something on this socket.
    has_answer: bool,
    /// Since it was last admitted.
    attempts: usize,
    /// From which it has yet to recover.
    outage: Option<usize>,
}

fn notice(load: &mut (impl Load + ?Sized)) -> impl FnMut(Change<'_>, &mut Session) {
    |change, session| load.notice(change, session)
}

fn io_error(error: io::Error) -> String {
    format!("I/O error: {error}")
}

impl Connections {
    pub fn new(layout: Layout, session: &mut Session) -> Result<Connections, String> {
        let count = layout.places.len();
        let links = Links::new(layout.ring()).map_err(|error| {
            format!("cannot set up I/O for {count} connections ({error}): see `ulimit -Hn`")
        })?;
        if layout.life != Life::Churning {
            (0..count).for_each(|index| session.queue.push(index));
        }
        Ok(Connections {
            links,
            all: (0..count).map(|_| Connection::default()).collect(),
            handshakes_max: layout.handshakes_max(),
            handshakes: 0,
            ready: 0,
            admitted_at: None,
            tolerates_losses: layout.is_crowd(),
            awaits_resumption: false,
            login_refusal: None,
            silences: vec![Silence::default(); layout.nodes.len()],
            checked_at: 0,
            trickled_at: 0,
            layout,
        })
    }

    pub fn tolerate(&mut self, tolerates_losses: bool, session: &mut Session) {
        self.tolerates_losses = tolerates_losses;
        session.is_drill = tolerates_losses && Endpoint::differ(&self.layout.nodes);
    }

    /// The connections that have yet to log in, and when the last did.
    pub fn missing(&self) -> (usize, u64) {
        let wanted = if self.layout.life == Life::Churning { 0 } else { self.all.len() };
        (wanted.saturating_sub(self.ready), self.admitted_at.unwrap_or(0))
    }

    /// The first part of a turn: it connects, sends and sleeps. Returns whether the ring has something.
    #[inline]
    pub fn exchange(
        &mut self,
        wait: Wait,
        session: &mut Session,
        load: &mut (impl Load + ?Sized),
    ) -> Result<bool, String> {
        let has_opened = self.open_waiting(session, &mut notice(load))?;
        self.flush(session).map_err(io_error)?;
        self.links.turn(if has_opened { Wait::Poll } else { wait }).map_err(io_error)
    }

    /// The second part: it passes on what came, and returns whether any bytes did.
    #[inline]
    pub fn receive(
        &mut self,
        session: &mut Session,
        load: &mut (impl Load + ?Sized),
    ) -> Result<bool, String> {
        let (mut buffers, buffers_max) = (0, self.layout.buffers_per_turn());
        while buffers < buffers_max
            && let Some((index, event)) = self.links.next_event().map_err(io_error)?
        {
            session.select(index);
            match event {
                Event::Received => {
                    buffers += 1;
                    self.hear(index, session, load)?;
                }
                event => self.handle(index, event, session, &mut notice(load))?,
            }
        }
        if session.is_drill && session.now >= self.checked_at + CHECK_NANOS {
            self.check_nodes(session, &mut notice(load))?;
        }
        Ok(buffers > 0)
    }

    /// Ends the output of all connections. Returns how many of them will report the server's end.
    pub fn stop_writing(&mut self) -> io::Result<usize> {
        (0..self.all.len()).map(|index| self.links.stop_writing(index).map(usize::from)).sum()
    }

    /// Drops what comes, and returns how many connections the server has ended.
    pub fn discard(&mut self, wait: Wait) -> io::Result<usize> {
        self.links.turn(wait)?;
        let mut ended = 0;
        while let Some((_, event)) = self.links.next_event()? {
            ended += usize::from(matches!(event, Event::Ended(_)));
        }
        Ok(ended)
    }

    /// Closes a connection that has been useless `since` then, and lets it log in at another node. If `lost`
    /// says what was lost instead of its node, it tries that node first.
    pub fn fail_over(
        &mut self,
        index: usize,
        since: u64,
        lost: Option<&str>,
        session: &mut Session,
    ) -> Result<(), String> {
        self.close(index, session)?;
        let (nodes, address) = (self.layout.nodes.len(), self.layout.node_of(index).address.to_string());
        let (connection, place) = (&mut self.all[index], &mut self.layout.places[index]);
        let step = match connection.outage {
            Some(_) => 1,
            None => {
                connection.outage = Some(session.meter.lose(lost.unwrap_or(&address), since, session.now));
                // The remaining nodes share the connections of the lost one.
                if lost.is_some() { 0 } else { 1 + index / nodes % (nodes - 1) }
            }
        };
        (place.node, place.shard) = ((place.node + step) % nodes, None);
        match self.layout.life {
            Life::Churning => {}
            _ if connection.attempts >= nodes => {
                connection.attempts = 0;
                session.queue.pause(index, session.now);
            }
            _ => session.queue.push(index),
        }
        Ok(())
    }

    pub fn recover(&mut self, index: usize, session: &mut Session) {
        if let Some(outage) = self.all[index].outage.take() {
            session.meter.recover(outage, session.now);
        }
    }

    #[inline]
    fn open_waiting(&mut self, session: &mut Session, notice: &mut Notice<'_>) -> Result<bool, String> {
        for opened in 0..OPENS_MAX {
            // The first logs in alone, so that a wrong password is tried once.
            let is_unproven = self.admitted_at.is_none()
                && self.layout.nodes[0].transport.credentials.is_some()
                && self.layout.trickle().is_none();
            let places = if is_unproven { 1 } else { self.handshakes_max }.saturating_sub(self.handshakes);
            let (places, lines) = (if self.login_refusal.is_some() { 0 } else { places }, &session.lines);
            let Some(index) =
                session.queue.pop(places, session.now, |next| lines[next].state == State::Closed)
            else {
                return Ok(opened > 0);
            };
            self.open(index, session, notice)
                .map_err(|error| format!("cannot open connection {index}: {error}"))?;
        }
        Ok(true)
    }

    fn open(&mut self, index: usize, session: &mut Session, notice: &mut Notice<'_>) -> io::Result<()> {
        let (node, connection, now) =
            (self.layout.node_of(index), &mut self.all[index], session.read_clock());
        connection.parser = Parser::new(self.layout.places[index].shard.is_some());
        (connection.opened_at, connection.has_answer) = (now, false);
        connection.handshake = Some(Silence::since(now));
        connection.attempts += 1;
        self.handshakes += 1;
        session.lines[index].state = State::Connecting;
        if !node.transport.shm {
            return self.links.connect(index, self.layout.socket(index)?, &node.address);
        }
        self.links.share_memory(index, &node.address)?;
        self.greet(index, session.select(index), notice);
        Ok(())
    }

    fn greet(&mut self, index: usize, session: &mut Session, notice: &mut Notice<'_>) {
        let Endpoint { dialect, transport, .. } = self.layout.node_of(index);
        let own = self.layout.places[index].credentials.clone();
        let own = own.map(|credentials| Transport { credentials: Some(credentials), ..transport.clone() });
        *self.links.wire(index) = Wire::new(own.as_ref().unwrap_or(transport), *dialect);
        session.out().clear();
        let line = &mut session.lines[index];
        line.state = State::LoggingIn;
        // With credentials, the wire sends the first bytes.
        if transport.credentials.is_none() {
            dialect.greet(&mut line.out);
        }
        line.out.extend_from_slice(&line.greeting);
        notice(Change::Connected, session);
        if self.layout.life != Life::Churning {
            dialect.barrier(session.select(index).out());
        }
    }

    #[inline]
    fn flush(&mut self, session: &mut Session) -> io::Result<()> {
        let trickle = self.layout.trickle();
        if let Some(time) = trickle {
            if session.now < self.trickled_at + time.as_nanos() as u64 {
                return Ok(());
            }
            self.trickled_at = session.now;
        }
        let (mut kept, mut backlog_bytes) = (0, 0);
        for place in 0..session.dirty.len() {
            let index = session.dirty[place];
            let line = &mut session.lines[index];
            line.is_dirty = matches!(line.state, State::LoggingIn | State::Ready)
                && self.links.send(index, &mut line.out, trickle.is_some())?;
            if line.is_dirty {
                session.dirty[kept] = index;
                (kept, backlog_bytes) = (kept + 1, backlog_bytes + line.out.len());
            }
        }
        session.dirty.truncate(kept);
        session.backlog_bytes = backlog_bytes;
        Ok(())
    }

    #[inline]
    fn hear(
        &mut self,
        index: usize,
        session: &mut Session,
        load: &mut (impl Load + ?Sized),
    ) -> Result<(), String> {
        // The clock is read after a copy, so that no latency is understated.
        if self.links.shares_memory() {
            session.read_clock();
        }
        let (connection, bytes) = (&mut self.all[index], self.links.received());
        let node = self.layout.node_of(index);
        let is_first = !std::mem::replace(&mut connection.has_answer, true) && self.admitted_at.is_none();
        let mut heard = Ok(());
        if is_first && node.dialect == Dialect::Nats && node.transport.is_plain() {
            heard = nats::check_tls(bytes, false);
        }
        self.silences[self.layout.places[index].node] = Silence::since(session.now);
        heard = heard.and_then(|()| connection.parser.take(bytes, session, load));
        // A wire may have something to answer.
        if self.links.wire(index).is_some() {
            session.out();
        }
        let notice = &mut notice(load);
        let (state, last_words) = (session.lines[index].state, connection.parser.last_words.take());
        if connection.handshake.is_some() && matches!(state, State::Ready | State::Finished) {
            self.admit(index, session, notice)?;
        }
        match (heard, last_words) {
            (Err(fault), _) => self.handle(index, Event::Damaged(fault), session, notice),
            (Ok(()), Some(words)) => {
                if state == State::LoggingIn && words.to_lowercase().contains("authoriz") {
                    self.login_refusal = Some(words.clone());
                }
                self.lose(index, &words, session.now, session, notice)
            }
            (Ok(()), None) if state == State::Finished => self.close(index, session),
            (Ok(()), None) => Ok(()),
        }
    }

    fn admit(&mut self, index: usize, session: &mut Session, notice: &mut Notice<'_>) -> Result<(), String> {
        let (connection, place) = (&mut self.all[index], &self.layout.places[index]);
        let client_id = connection.parser.client_id.flatten();
        if let Some(shard) =
            place.shard.filter(|one| client_id.map(|id| shard_of(id, one.count)) != Some(one.index))
        {
            if connection.attempts >= ATTEMPTS_PER_SHARD * shard.count {
                let address = &self.layout.nodes[place.node].address;
                return Err(format!("{address}: no connection reached shard {}", shard.index));
            }
            session.queue.push(index);
            return self.close(index, session);
        }
        (connection.handshake, connection.attempts, self.admitted_at) = (None, 0, Some(session.now));
        (self.handshakes, self.ready) = (self.handshakes - 1, self.ready + 1);
        notice(Change::Admitted { after: session.now - connection.opened_at }, session.select(index));
        if place.stalls {
            self.links.stop_reading(index).map_err(io_error)?;
        }
        if !self.awaits_resumption {
            self.recover(index, session);
        }
        Ok(())
    }

    fn handle(
        &mut self,
        index: usize,
        event: Event,
        session: &mut Session,
        notice: &mut Notice<'_>,
    ) -> Result<(), String> {
        let (node, has_answer) = (self.layout.node_of(index), self.all[index].has_answer);
        let reason = match event {
            Event::Received => unreachable!("it has been heard"),
            Event::Connected => {
                self.greet(index, session, notice);
                return Ok(());
            }
            Event::Closed => {
                session.lines[index].state = State::Closed;
                return Ok(());
            }
            Event::Damaged(fault) if self.layout.is_crowd() => fault,
            Event::Damaged(fault) => return Err(fault),
            Event::Unreachable(error) if self.tolerates_losses && !self.layout.is_crowd() => {
                error.to_string()
            }
            Event::Unreachable(error) => {
                let address = &node.address;
                return Err(format!("cannot connect to {address} ({error}): is the server running there?"));
            }
            Event::Ended(_) if !has_answer => {
                // A server that limits the rate of connects admits the next after a pause.
                if !self.tolerates_losses
                    && session.now < self.admitted_at.unwrap_or(0) + UNANSWERED_NANOS_MAX
                {
                    session.queue.pause(index, session.now);
                    return self.close(index, session);
                }
                node.transport.closed_unanswered()
            }
            Event::Ended(Some(error)) => format!("a connection broke: {error}"),
            Event::Ended(None) => "the server closed a connection".to_owned(),
        };
        self.lose(index, &reason, session.now, session, notice)
    }

    /// A connection has been useless `since` then.
    fn lose(
        &mut self,
        index: usize,
        reason: &str,
        since: u64,
        session: &mut Session,
        notice: &mut Notice<'_>,
    ) -> Result<(), String> {
        let Connection { handshake, outage, opened_at, .. } = self.all[index];
        self.close(index, session)?;
        match (self.tolerates_losses, handshake) {
            (false, None) => return Err(reason.to_owned()),
            (false, Some(_)) => {
                return Err(format!("cannot connect to {}: {reason}", self.layout.node_of(index).address));
            }
            (true, _) if session.is_drill => self.fail_over(index, since, None, session)?,
            (true, _) => {}
        }
        let reason = reason.strip_prefix(REFUSED).unwrap_or(reason);
        if outage.is_none() {
            session.is_troubled = true;
            session.meter.recorder.counts.disconnects += 1;
            session.meter.recorder.last_words.get_or_insert_with(|| reason.to_owned());
        }
        notice(Change::Lost { after: session.now - opened_at, reason }, session.select(index));
        Ok(())
    }

    fn close(&mut self, index: usize, session: &mut Session) -> Result<(), String> {
        let line = &mut session.lines[index];
        if matches!(line.state, State::Closing | State::Closed) {
            return Ok(());
        }
        match self.all[index].handshake.take() {
            Some(_) => self.handshakes -= 1,
            None => self.ready -= 1,
        }
        line.state = State::Closing;
        line.out.clear();
        line.barriers.clear();
        self.links.close(index).map_err(io_error)
    }

    /// Gives up silent nodes and slow handshakes.
    fn check_nodes(&mut self, session: &mut Session, notice: &mut Notice<'_>) -> Result<(), String> {
        self.checked_at = session.now;
        // The node that a connection listens to.
        let listens = |index: usize, layout: &Layout, session: &Session| {
            let place = &layout.places[index];
            (session.is_ready(index) && !place.stalls).then_some(place.node)
        };
        for (node, silence) in self.silences.iter_mut().enumerate() {
            match (0..self.all.len()).find(|&index| listens(index, &self.layout, session) == Some(node)) {
                None => *silence = Silence::since(session.now),
                Some(index) if silence.check() => session.select(index).barrier(0, 0),
                Some(_) => {}
            }
        }
        for index in 0..self.all.len() {
            let handshake = &mut self.all[index].handshake;
            handshake.as_mut().map(Silence::check);
            let silence = handshake.or(listens(index, &self.layout, session).map(|node| self.silences[node]));
            if let Some(since) = silence.and_then(Silence::failed_at) {
                self.lose(index, "the server stopped answering", since, session, notice)?;
            }
        }
        Ok(())
    }
}
