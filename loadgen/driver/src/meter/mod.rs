//! The schedule and the measurement of one phase of a load.

mod counts;
mod pacer;
mod recorder;
mod shared;

pub use counts::{Counts, MemberCounts};
pub use recorder::{GAP_NANOS_MIN, Recorder, Window};
pub use shared::{ABORTED, Progress, Shared};

use crate::workload::Pacing;
use pacer::Pacer;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

const SHOW_EVERY_NANOS: u64 = 500_000;

/// Tells a load what is due, and records what it has got. Its methods take the times of the load's own clock,
/// in nanoseconds. A load whose answers carry their own times may also write to the recorder itself.
pub struct Meter {
    /// When the phase began.
    pub origin: u64,
    pub recorder: Recorder,
    /// Of the measured part: where it shows its progress, as which driver.
    pub progress: Option<(Arc<Shared>, usize)>,
    /// Its time has ended, so further answers add nothing to its rate.
    pub is_over: bool,
    /// Of an open loop.
    pacer: Option<Pacer>,
    /// When each unanswered request was due, and how late it was sent.
    lateness: VecDeque<(u64, u64)>,
    /// When the load last found its window full.
    held_at: u64,
    shown_at: u64,
}

impl Meter {
    /// An open loop has that `share` of the rate.
    pub fn new(pacing: Pacing, share: f64, seed: u64, window: Window) -> Meter {
        // The pacer ignores the lowest bit of its seed.
        let seed = seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let pacer = match pacing {
            Pacing::Open { rate, poisson } => Some(Pacer::new(rate, share, poisson, seed)),
            Pacing::Closed { .. } => None,
        };
        let (recorder, lateness, is_over) = (Recorder::new(window), VecDeque::new(), false);
        Meter { origin: 0, recorder, progress: None, is_over, pacer, lateness, held_at: 0, shown_at: 0 }
    }

    /// A closed loop that is no part of a result.
    pub fn unpaced() -> Meter {
        Meter::new(Pacing::Closed { window: 1 }, 1.0, 0, Window::of(Duration::ZERO, Duration::from_secs(1)))
    }

    /// When the schedule of an open loop has its next step, unless it is over.
    #[inline]
    pub fn next_due(&self) -> Option<u64> {
        let next = self.pacer.as_ref()?.next();
        (next < self.recorder.window.stop).then_some(self.origin + next)
    }

    /// When the next request of an open loop was due, if it is. It stays so until [`Meter::pass_due`].
    #[inline]
    pub fn peek_due(&mut self, now: u64) -> Option<u64> {
        loop {
            let due = self.next_due().filter(|&due| due <= now)?;
            if self.pacer.as_ref()?.is_message {
                return Some(due);
            }
            self.pass_due();
        }
    }

    #[inline]
    pub fn pass_due(&mut self) {
        self.pacer.as_mut().map(Pacer::advance);
    }

    /// If a request may be sent, counts its messages and returns when it was due. A closed loop always may.
    #[inline]
    pub fn take_due(&mut self, now: u64, messages: u64) -> Option<u64> {
        let mut due = now;
        if self.pacer.is_some() {
            due = self.peek_due(now)?;
            self.pass_due();
            self.lateness.push_back((due, now - due.max(self.held_at)));
        }
        self.expect(now, messages);
        self.recorder.timeline.count(self.within(due), messages as i64);
        Some(due)
    }

    /// The load may not send, because too much is unanswered. That delay is the server's.
    #[inline]
    pub fn hold(&mut self, now: u64) {
        self.held_at = now;
    }

    /// Counts messages that the server has to deliver or to acknowledge.
    #[inline]
    pub fn expect(&mut self, now: u64, messages: u64) {
        self.recorder.sent(self.within(now), messages, messages);
    }

    /// Counts an answer, with the latency of its request if that has a due time.
    #[inline]
    pub fn answered(&mut self, due: Option<u64>, now: u64, messages: u64, bytes_each: usize) {
        let at = if self.pacer.is_some() { now - self.origin } else { self.within(now) };
        self.recorder.received(
            if self.is_over { u64::MAX } else { at },
            messages,
            messages * bytes_each as u64,
        );
        let Some(due) = due else { return };
        let (intended, latency) = (self.within(due), now.saturating_sub(due));
        self.recorder.timeline.count(intended, -(messages as i64));
        let lateness = self.take_lateness(due).min(latency);
        self.recorder.latency(intended, lateness, intended + latency);
    }

    /// Counts the answer to a request whose latency is not the server's, such as that of a timer.
    pub fn answered_untimed(&mut self, due: u64, now: u64, bytes: usize) {
        self.recorder.timeline.count(self.within(due), -1);
        self.take_lateness(due);
        self.answered(None, now, 1, bytes);
    }

    /// Tasks are answered out of order. An answer without its own entry takes the oldest, so that none stays.
    fn take_lateness(&mut self, due: u64) -> u64 {
        let place = self.lateness.binary_search_by_key(&due, |&(due, _)| due).unwrap_or(0);
        self.lateness.remove(place).map_or(0, |(_, lateness)| lateness)
    }

    /// A connection has been useless `since` then. Returns the outage, for [`Meter::recover`].
    pub fn lose(&mut self, node: &str, since: u64, now: u64) -> usize {
        self.recorder.timeline.lose(node, since.saturating_sub(self.origin), now - self.origin)
    }

    pub fn recover(&mut self, outage: usize, now: u64) {
        self.lateness.clear();
        self.hold(now);
        self.recorder.timeline.recover(outage, now - self.origin);
    }

    /// Takes a turn of the loop, also an idle one. See [`Recorder::turn`].
    #[inline]
    pub fn turn(&mut self, now: u64, nanos: u64, worked: bool) {
        self.recorder.turn(now.saturating_sub(self.origin), nanos, worked);
        if now >= self.shown_at + SHOW_EVERY_NANOS {
            self.shown_at = now;
            self.recorder.settle();
            self.progress.iter().for_each(|(shared, driver)| shared.drivers[*driver].tell(&self.recorder));
        }
    }

    /// The recorder, with every latency in its histograms.
    pub fn into_recorder(mut self) -> Recorder {
        self.recorder.settle();
        self.recorder
    }

    /// A time since the phase began. What a load does after its planned end counts as the last moment.
    #[inline]
    fn within(&self, now: u64) -> u64 {
        now.saturating_sub(self.origin).min(self.recorder.window.stop - 1)
    }
}
