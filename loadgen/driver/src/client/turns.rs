//! The loop that drives a load: it asks, waits, and passes on what came.

use super::answers::REFUSED;
use super::connections::Connections;
use super::endpoint::{Endpoint, PATIENCE};
use super::layout::Layout;
use super::load::Load;
use super::session::{Session, Waiting};
use crate::interrupts;
use crate::meter::Meter;
use ringbolt_ring::Wait;
use std::time::{Duration, Instant};

/// For the requests that were due while the server stalled at the end of a phase.
const OVERTIME_NANOS: u64 = 1_000_000_000;
/// What the error begins with if a server that owes something sends nothing.
pub const SILENT: &str = "no response for";
/// The longest sleep, after which signals and silent nodes are noticed.
const SLEEP_MAX: Duration = Duration::from_millis(10);
/// A server that hangs must not hold back the results.
const HANG_UP_TIME_MAX: Duration = Duration::from_secs(5);

/// Connections with a [`Session`], through which any [`Load`] is driven.
///
/// It owns the waiting: when to sleep, when a phase is over, and when a silent server has failed. It stays on
/// the thread that has made it, as its ring does.
pub struct Client {
    pub session: Session,
    /// The silence after which the server has failed.
    pub patience: Duration,
    /// Whether a signal is an error. Otherwise it only keeps [`Client::press`] from asking for more.
    pub heeds_signals: bool,
    connections: Connections,
    /// What the load's [`Load::tend`] has returned last.
    tends_at: Option<u64>,
    /// When the last turn had the ring's answer, how long after the one before, and whether it found work.
    last_turn: (u64, u64, bool),
}

impl Client {
    /// Its connections are made in its first turns. See [`Client::log_in`].
    pub fn new(layout: Layout) -> Result<Client, String> {
        let mut session = Session::new(layout.places.len(), &layout.nodes[0]);
        Ok(Client {
            connections: Connections::new(layout, &mut session)?,
            session,
            patience: PATIENCE,
            heeds_signals: true,
            tends_at: None,
            last_turn: (0, 0, true),
        })
    }

    /// Waits until the servers have admitted all connections, for as long as they admit one in time.
    pub fn log_in(&mut self, load: &mut dyn Load) -> Result<(), String> {
        let began = self.session.read_clock();
        while let (missing @ 1.., admitted_at) = self.connections.missing() {
            if let Some(refusal) = &self.connections.login_refusal {
                return Err(refusal.clone());
            }
            if Duration::from_nanos(self.session.now - admitted_at.max(began)) > self.patience {
                let (address, time) = (&self.connections.layout.node_of(0).address, self.patience);
                return Err(format!(
                    "cannot connect to {address}: {missing} logins got no answer in {time:?}"
                ));
            }
            self.exchange(load, u64::MAX)?;
        }
        self.session.heard_at = self.session.now;
        Ok(())
    }

    /// Whether the load goes on without a lost connection, which then moves to another node if there is one.
    pub fn tolerate_losses(&mut self, tolerates: bool) {
        self.connections.tolerate(tolerates, &mut self.session);
    }

    /// Asks for so long, at least once, and awaits what is owed then.
    pub fn run(&mut self, load: &mut dyn Load, time: Duration) -> Result<(), String> {
        self.press(load, time)?;
        self.settle(load)
    }

    /// Asks until the load wants no more and has everything.
    pub fn finish(&mut self, load: &mut dyn Load) -> Result<(), String> {
        self.session.heard_at = self.session.read_clock();
        load.ask(&mut self.session)?;
        while !load.settled() {
            self.turn(load, u64::MAX)?;
            load.ask(&mut self.session)?;
        }
        Ok(())
    }

    /// Asks for so long, at least once; less after a signal. What was due in time is asked for even if it is
    /// late, or a stall at the end would hide itself.
    pub fn press(&mut self, load: &mut dyn Load, time: Duration) -> Result<(), String> {
        self.press_as(load, time)
    }

    /// The same in a copy of the loop for one type, where a call for each message would show.
    pub(crate) fn press_as<L: Load + ?Sized>(&mut self, load: &mut L, time: Duration) -> Result<(), String> {
        self.session.heard_at = self.session.read_clock();
        let end = self.session.now.saturating_add(time.as_nanos() as u64);
        loop {
            load.ask(&mut self.session)?;
            let (now, next_due) = (self.session.now, self.session.meter.next_due());
            let is_over = now >= end && (next_due.is_none() || now - end >= OVERTIME_NANOS);
            if is_over || load.is_exhausted() || interrupts::caught() {
                return Ok(());
            }
            // What is overdue waits for room in the window, which only an answer makes.
            let next_due = next_due.filter(|&due| due > now);
            self.turn(load, next_due.unwrap_or(if now < end { end } else { end + OVERTIME_NANOS }))?;
        }
    }

    /// Asks for nothing more, and passes on what comes until nothing is owed.
    pub fn settle(&mut self, load: &mut dyn Load) -> Result<(), String> {
        while !load.settled() {
            self.wait(load)?;
        }
        Ok(())
    }

    /// The same for one turn.
    pub fn wait(&mut self, load: &mut dyn Load) -> Result<(), String> {
        self.turn(load, u64::MAX)
    }

    /// The same for so long.
    pub fn idle(&mut self, load: &mut dyn Load, time: Duration) -> Result<(), String> {
        let end = self.session.read_clock().saturating_add(time.as_nanos() as u64);
        while self.session.now < end {
            self.turn(load, end)?;
        }
        Ok(())
    }

    /// The same until the servers have handled everything that was sent.
    pub fn flush(&mut self, load: &mut dyn Load) -> Result<(), String> {
        for index in 0..self.session.lines.len() {
            if self.session.is_ready(index) {
                self.session.select(index).barrier(0, 0);
            }
        }
        let began = Instant::now();
        self.session.heard_at = self.session.read_clock();
        while self.session.lines.iter().any(|line| !line.barriers.is_empty()) {
            if began.elapsed() > PATIENCE {
                return Err(format!("no response to a PING for {PATIENCE:?}"));
            }
            self.turn(load, u64::MAX)?;
        }
        Ok(())
    }

    /// Does something that the client's own meter must not count. Returns the meter that has.
    pub fn aside<T>(&mut self, waiting: Waiting, work: impl FnOnce(&mut Client) -> T) -> (T, Meter) {
        let meter = std::mem::replace(&mut self.session.meter, Meter::unpaced());
        let waiting = std::mem::replace(&mut self.session.waiting, waiting);
        let value = work(self);
        self.session.waiting = waiting;
        (value, std::mem::replace(&mut self.session.meter, meter))
    }

    /// Fails over a lone connection whose load has failed, until `resume` succeeds on its new socket. The
    /// outage begins at the last right answer. If the connection's own node is well, `lost` says what was
    /// lost instead.
    pub fn move_on<T>(
        &mut self,
        lost: Option<&str>,
        mut resume: impl FnMut(&mut Client) -> Result<T, String>,
    ) -> Result<T, String> {
        let (began, since) = (Instant::now(), self.session.heard_at);
        self.connections.awaits_resumption = true;
        loop {
            self.session.read_clock();
            self.connections.fail_over(0, since, lost, &mut self.session)?;
            self.patience = PATIENCE.saturating_sub(began.elapsed());
            self.tolerate_losses(true);
            // The questions sleep, so that they take no core from the election.
            let (resumed, _) = self.aside(Waiting::Sleeping, |client| {
                let logged_in = client.log_in(&mut ());
                client.tolerate_losses(false);
                logged_in.and_then(|()| resume(client))
            });
            match resumed {
                Ok(value) => {
                    self.connections.recover(0, &mut self.session);
                    return Ok(value);
                }
                Err(error)
                    if error.contains(REFUSED) || interrupts::caught() || began.elapsed() > PATIENCE =>
                {
                    return Err(format!("no node has taken over: {error}"));
                }
                Err(_) => std::thread::sleep(SLEEP_MAX),
            }
        }
    }

    /// The node of the first connection, unless that has closed it.
    pub fn open_node(&self) -> Option<&Endpoint> {
        self.session.is_ready(0).then(|| self.connections.layout.node_of(0))
    }

    /// Ends the connections, and waits until the server has ended them too.
    ///
    /// Dropping the ring is not enough: some kernels close its sockets a second later. Until the server sees
    /// that, they remain members of their queue group and take messages from the next run.
    pub fn hang_up(mut self) {
        let (mut open, began) = (self.connections.stop_writing().unwrap_or(0), Instant::now());
        while open > 0 && began.elapsed() < HANG_UP_TIME_MAX {
            open =
                open.saturating_sub(self.connections.discard(Wait::Block(Some(SLEEP_MAX))).unwrap_or(open));
        }
    }

    /// One turn, after which a server that owes something may have been silent for too long.
    #[inline]
    fn turn(&mut self, load: &mut (impl Load + ?Sized), wake: u64) -> Result<(), String> {
        let came = self.exchange(load, wake)?;
        let Session { now, heard_at, .. } = &mut self.session;
        if self.tends_at.is_some() || load.settled() {
            *heard_at = *now;
        } else if !came && Duration::from_nanos(*now - *heard_at) > self.patience {
            return Err(format!("{SILENT} {:?}", self.patience));
        }
        match load.waits_since() {
            Some(since) if Duration::from_nanos(*now - since) > self.patience => {
                *heard_at = since;
                Err(format!("a request got no response for {:?}", self.patience))
            }
            _ => Ok(()),
        }
    }

    /// Sends what waits, sleeps until `wake` at the latest, and passes on what came. Returns whether any did.
    #[inline]
    fn exchange(&mut self, load: &mut (impl Load + ?Sized), wake: u64) -> Result<bool, String> {
        if self.heeds_signals {
            interrupts::check()?;
        }
        let (session, (looked_at, nanos, worked)) = (&mut self.session, self.last_turn);
        session.meter.turn(looked_at, nanos, worked | std::mem::take(&mut session.has_written));
        let (waiting, wake) = (session.waiting, wake.min(self.tends_at.unwrap_or(u64::MAX)));
        let sleep = if waiting == Waiting::Sleeping { wake.saturating_sub(session.read_clock()) } else { 0 };
        let wait = match sleep {
            0 => Wait::Poll,
            nanos => Wait::Block(Some(Duration::from_nanos(nanos).min(SLEEP_MAX))),
        };
        let has_events = self.connections.exchange(wait, session, load)?;
        match waiting {
            Waiting::Spinning if !has_events => std::hint::spin_loop(),
            Waiting::Yielding if !has_events => std::thread::yield_now(),
            _ => {}
        }
        let now = session.read_clock();
        let came = self.connections.receive(session, load)?;
        // A sleep of its own choice is no gap, and nor is the time before a phase.
        let is_watched = waiting != Waiting::Sleeping && looked_at > session.meter.origin;
        self.last_turn = (now, if is_watched { now - looked_at } else { 0 }, has_events || came);
        self.tends_at = load.tend(session)?;
        Ok(came)
    }
}
