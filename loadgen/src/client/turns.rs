//! The loop that drives a load: it asks, waits, passes on what came, and moves lost connections.

use super::connections::Connections;
use super::endpoint::{Endpoint, PATIENCE, Shard, fail_over};
use super::load::Load;
use super::session::Session;
use crate::engine::Meter;
use crate::interrupts;
use hdrhistogram::Histogram;
use std::time::{Duration, Instant};

/// For the requests that were due while the server stalled at the end of a phase.
pub const OVERTIME_NANOS: u64 = 1_000_000_000;
/// What the error begins with if a server that owes something sends nothing.
pub const SILENT: &str = "no response for";
/// The longest sleep, after which signals are noticed.
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// The same for a lone connection, whose patience may be short.
const LONE_SLEEP_MAX: Duration = Duration::from_millis(5);

/// Connections with a [`Session`], through which any [`Load`] is driven.
///
/// It owns the waiting: when to sleep, when a silent server has failed, and where a lost connection goes. A
/// lone connection, as streams have, takes one buffer a turn and spins while it is measured. Several, as
/// tasks have, sleep until something is due, so that their timers take no CPU time.
pub struct Client {
    pub session: Session,
    /// Never sleeps, but gives way: the kernel does part of a sync on whatever core it likes.
    pub spins: bool,
    /// The silence after which the server has failed.
    pub patience: Duration,
    connections: Connections,
    /// When the server last answered, or owed nothing.
    heard_at: u64,
    /// What the load's [`Load::tend`] has returned last.
    tends_at: Option<u64>,
    heeds_signals: bool,
}

pub struct Timed {
    pub seconds: f64,
    /// Messages per second.
    pub rate: f64,
    pub latency: Histogram<u64>,
}

impl Client {
    /// One connection for each place, which is an index into `nodes` and a shard of that node.
    pub fn open(nodes: &[Endpoint], places: &[(usize, Option<Shard>)]) -> Result<Client, String> {
        Ok(Client {
            connections: Connections::open(nodes, places)?,
            session: Session::new(places.len(), &nodes[0].prefix),
            spins: false,
            patience: PATIENCE,
            heard_at: 0,
            tends_at: None,
            heeds_signals: true,
        })
    }

    /// Whether a signal is an error. Otherwise it only keeps [`Client::press`] from asking for more.
    pub fn heed_signals(&mut self, heeds: bool) {
        self.heeds_signals = heeds;
    }

    /// From now on, a connection that is lost moves to another node. Returns whether there is one.
    pub fn begin_drill(&mut self) -> bool {
        self.connections.begin_drill()
    }

    /// Asks for so long, at least once, and awaits what is owed then.
    pub fn run(&mut self, load: &mut impl Load, time: Duration) -> Result<(), String> {
        self.press(load, time)?;
        self.wait_until(load, Load::settled)
    }

    /// Asks until the load wants no more and has everything.
    pub fn finish(&mut self, load: &mut impl Load) -> Result<(), String> {
        self.heard_at = self.session.read_clock();
        load.ask(&mut self.session)?;
        while !load.settled() {
            self.turn(load)?;
            load.ask(&mut self.session)?;
        }
        Ok(())
    }

    /// Asks for so long, at least once; less after a signal. What was due in time is asked for even if it is
    /// late, or a stall at the end would hide itself.
    pub fn press(&mut self, load: &mut impl Load, time: Duration) -> Result<(), String> {
        self.heard_at = self.session.read_clock();
        let end = self.heard_at.saturating_add(time.as_nanos() as u64);
        loop {
            load.ask(&mut self.session)?;
            let (now, next_due) = (self.session.now, self.session.meter.next_due());
            let is_over = now >= end && (next_due.is_none() || now - end >= OVERTIME_NANOS);
            if is_over || load.is_exhausted() || interrupts::caught() {
                return Ok(());
            }
            // What is overdue waits for room in the window, which only an answer makes.
            let next_due = next_due.filter(|&due| due > now);
            self.turn_until(load, next_due.unwrap_or(if now < end { end } else { end + OVERTIME_NANOS }))?;
        }
    }

    /// Asks for nothing more, and passes on what comes until the condition holds.
    pub fn wait_until<L: Load>(&mut self, load: &mut L, holds: impl Fn(&L) -> bool) -> Result<(), String> {
        while !holds(load) {
            self.turn(load)?;
        }
        Ok(())
    }

    /// The same for so long.
    pub fn idle(&mut self, load: &mut impl Load, time: Duration) -> Result<(), String> {
        let end = self.session.read_clock().saturating_add(time.as_nanos() as u64);
        while self.session.now < end {
            self.turn_until(load, end)?;
        }
        Ok(())
    }

    /// The same until the servers have handled everything that was sent.
    pub fn flush(&mut self, load: &mut impl Load) -> Result<(), String> {
        self.connections.ping_all(self.session.outs());
        self.heard_at = self.session.read_clock();
        let began = Instant::now();
        while self.connections.awaits_pongs() {
            if began.elapsed() > PATIENCE {
                return Err(format!("no response to a PING for {PATIENCE:?}"));
            }
            self.turn(load)?;
        }
        Ok(())
    }

    /// Measures a closed loop that is no run of its own.
    pub fn timed(&mut self, work: impl FnOnce(&mut Client) -> Result<(), String>) -> Result<Timed, String> {
        (self.session.meter, self.spins) = (Meter::unpaced(), true);
        let began = Instant::now();
        work(self)?;
        self.spins = false;
        let (seconds, recorder) = (began.elapsed().as_secs_f64(), self.session.meter.settled());
        Ok(Timed { seconds, rate: recorder.delivered as f64 / seconds, latency: recorder.total().response })
    }

    /// Sends what waits, and passes on what came.
    pub fn turn(&mut self, load: &mut impl Load) -> Result<(), String> {
        self.turn_until(load, u64::MAX)
    }

    /// Moves a connection to the first node that answers and on which `resume` succeeds. The time from
    /// `since` until then is an outage. If the connection's own node is well, `lost` says what was lost
    /// instead, and that node is tried first.
    pub fn move_on<T>(
        &mut self,
        connection: usize,
        since: u64,
        lost: Option<&str>,
        resume: impl FnMut(&mut Client) -> Result<T, String>,
    ) -> Result<T, String> {
        let outage = self.begin_outage(connection, since, lost);
        self.end_outage(connection, outage, lost.is_none(), resume)
    }

    fn begin_outage(&mut self, connection: usize, since: u64, lost: Option<&str>) -> usize {
        let address = self.connections.nodes()[self.connections.node_of(connection)].address.to_string();
        let now = self.session.read_clock();
        self.session.meter.lose(lost.unwrap_or(&address), since, now)
    }

    fn end_outage<T>(
        &mut self,
        connection: usize,
        outage: usize,
        skips_own_node: bool,
        mut resume: impl FnMut(&mut Client) -> Result<T, String>,
    ) -> Result<T, String> {
        let (nodes, own) = (self.connections.nodes().to_vec(), self.connections.node_of(connection));
        let resumed = fail_over(&nodes, own + usize::from(skips_own_node), |node| {
            self.connections.reconnect(connection, node)?;
            self.session.select(connection).out().clear();
            resume(self)
        })?;
        self.heard_at = self.session.read_clock();
        self.session.meter.recover(outage, self.heard_at);
        Ok(resumed)
    }

    /// When the server last answered as it should, or owed nothing.
    pub fn heard_at(&self) -> u64 {
        self.heard_at
    }

    /// The node of the first connection, unless that has closed it.
    pub fn open_node(&self) -> Option<&Endpoint> {
        let node = &self.connections.nodes()[self.connections.node_of(0)];
        self.connections.lost_for(0).is_none().then_some(node)
    }

    /// One turn, whose sleep ends at `wake` at the latest.
    fn turn_until(&mut self, load: &mut impl Load, wake: u64) -> Result<(), String> {
        if self.heeds_signals {
            interrupts::check()?;
        }
        let came =
            if self.session.outs().len() == 1 { self.take_one(load)? } else { self.take_all(load, wake)? };
        self.tends_at = load.tend(&mut self.session)?;
        let now = self.session.now;
        if load.settled() || self.tends_at.is_some() {
            self.heard_at = now;
        } else if !came && Duration::from_nanos(now - self.heard_at) > self.patience {
            return Err(format!("{SILENT} {:?}", self.patience));
        }
        match load.waits_since() {
            Some(since) if Duration::from_nanos(now - since) > self.patience => {
                self.heard_at = since;
                Err(format!("a request got no response for {:?}", self.patience))
            }
            _ => Ok(()),
        }
    }

    /// Hands the load at most one buffer, so that its window refills early. Returns whether one came.
    fn take_one(&mut self, load: &mut impl Load) -> Result<bool, String> {
        let (before, is_quiet) = (self.session.now, self.session.out().is_empty());
        let spins = self.spins || self.session.meter.next_due().is_some();
        let sleep = if spins { Duration::ZERO } else { LONE_SLEEP_MAX };
        if !self.connections.exchange(self.session.outs(), sleep)? {
            std::thread::yield_now();
        }
        let (received, now) = (self.connections.receive(), self.session.read_clock());
        self.session.meter.turn(now, now - before, matches!(received, Ok(Some(_))) || !is_quiet);
        let Some(connection) = received? else { return Ok(false) };
        self.pass_on(connection, load).map(|()| true)
    }

    /// Hands the load all that came, and moves lost connections. Returns whether anything came.
    fn take_all(&mut self, load: &mut impl Load, wake: u64) -> Result<bool, String> {
        let nanos = wake.min(self.tends_at.unwrap_or(u64::MAX)).saturating_sub(self.session.read_clock());
        self.connections.exchange(self.session.outs(), Duration::from_nanos(nanos).min(SLEEP_MAX))?;
        let mut came = false;
        while let Some(connection) = self.connections.receive()? {
            came = true;
            self.session.read_clock();
            self.pass_on(connection, load)?;
        }
        // All are recorded first, because the first that finds no node ends the run.
        let mut outages = Vec::new();
        for connection in self.connections.find_lost(self.session.outs()) {
            let away = self.connections.lost_for(connection).unwrap_or_default();
            let since = self.session.read_clock().saturating_sub(away.as_nanos() as u64);
            outages.push((connection, self.begin_outage(connection, since, None)));
        }
        for (connection, outage) in outages {
            self.end_outage(connection, outage, true, |_| Ok(()))?;
            load.rejoin(&mut self.session)?;
        }
        let now = self.session.read_clock();
        self.session.meter.show_progress(now);
        Ok(came)
    }

    #[inline]
    fn pass_on(&mut self, connection: usize, load: &mut impl Load) -> Result<(), String> {
        let Client { connections, session, heard_at, .. } = self;
        connections.parse(connection, session, |message, session| {
            // Flow control, or a heartbeat.
            if message.headers.starts_with(b"NATS/1.0 100") {
                message.reply.iter().for_each(|reply| session.send(reply, None, b""));
                return Ok(());
            }
            // A wrong answer ends no silence: an outage begins at the last right one.
            load.hear(message, session).map(|()| *heard_at = session.now)
        })
    }
}
