//! What one driver measures: latencies of the measured part, by interval and in total, and the gaps of
//! its own loop.

use super::counts::{Counts, MemberRecord};
use crate::add;
use crate::histogram::{LatencySet, new_histogram};
use crate::outage::Timeline;
use hdrhistogram::Histogram;
use ringbolt_protocol::command::Priority;
use std::time::Duration;

/// A run's intervals: a second, or more so that there are never more than this many.
const INTERVALS_MAX: u64 = 200;
const SECOND_NANOS: u64 = 1_000_000_000;
/// A turn without work that took longer than this was interrupted by the machine.
pub const GAP_NANOS_MIN: u64 = 5_000;
/// A turn that found work, after one that found none, was if it took this long: the kernel hands over
/// a few receives at a time.
const GAP_BEFORE_WORK_NANOS_MIN: u64 = 200_000;

/// The measured part, in nanoseconds since the run's epoch.
#[derive(Clone, Copy, Default, Debug)]
pub struct Window {
    pub start: u64,
    pub stop: u64,
    pub interval: u64,
}

impl Window {
    pub fn of(warm_up: Duration, duration: Duration) -> Window {
        let (start, length) = (warm_up.as_nanos() as u64, (duration.as_nanos() as u64).max(1));
        let interval = SECOND_NANOS.max(length.div_ceil(INTERVALS_MAX).next_multiple_of(SECOND_NANOS));
        Window { start, stop: start + length, interval }
    }

    pub fn contains(&self, nanos: u64) -> bool {
        (self.start..self.stop).contains(&nanos)
    }

    fn intervals(&self) -> usize {
        (self.stop - self.start).div_ceil(self.interval) as usize
    }
}

/// One interval of one driver.
#[derive(Clone, Default, Debug)]
pub struct Slice {
    pub times: LatencySet,
    pub gaps: u64,
    pub gap_nanos_max: u64,
}

impl Slice {
    fn merge(&mut self, other: &Slice) {
        self.times.merge(&other.times);
        self.gaps += other.gaps;
        self.gap_nanos_max = self.gap_nanos_max.max(other.gap_nanos_max);
    }
}

/// What became of the messages of one lane, over the whole run, and how long they took, in its measured part.
#[derive(Clone, Debug)]
pub struct LaneRecord {
    pub expected: u64,
    pub delivered: u64,
    pub response: Histogram<u64>,
    /// Until a member was done.
    pub done: Histogram<u64>,
}

/// Numbers of priorities: their lanes.
const LANES: usize = 5;

#[derive(Clone, Default, Debug)]
pub struct Recorder {
    pub window: Window,
    /// By the priority's number.
    pub lanes: Vec<LaneRecord>,
    pub members: MemberRecord,
    pub slices: Vec<Slice>,
    /// Over the whole run. What is lost is known only when all drivers have been merged.
    pub counts: Counts,
    /// Within the measured part, by the time of sending and of receipt.
    pub sent_measured: u64,
    pub delivered_measured: u64,
    pub delivered_bytes_measured: u64,
    pub last_words: Option<String>,
    /// The server's first refusal.
    pub refusal: Option<String>,
    pub timeline: Timeline,
    /// Of the measured part, how long the loop was watched, and how much of that it had nothing to do.
    watched_nanos: u64,
    idle_nanos: u64,
    was_idle: bool,
    /// Of the driver that had most to do, from 0 to 1.
    pub busy_share_max: f64,
    run: Run,
}

/// Messages of equal times, not recorded yet.
#[derive(Clone, Copy, Default, Debug)]
struct Run {
    intended: u64,
    lateness: u64,
    received: u64,
    count: u64,
}

impl Recorder {
    pub fn new(window: Window) -> Recorder {
        let lane = LaneRecord { expected: 0, delivered: 0, response: new_histogram(), done: new_histogram() };
        Recorder {
            window,
            lanes: vec![lane; LANES],
            slices: vec![Slice::default(); window.intervals()],
            ..Recorder::default()
        }
    }

    /// Takes a delivery of a lane.
    pub fn lane(&mut self, priority: Priority, intended: u64, received: u64) {
        let lane = &mut self.lanes[priority as usize];
        lane.delivered += 1;
        if self.window.contains(intended) {
            // Too long a latency is counted with all the others.
            let _ = lane.response.record(received.saturating_sub(intended));
        }
    }

    /// A member is done with a message of a lane.
    pub fn done(&mut self, priority: Priority, intended: u64, now: u64) {
        if self.window.contains(intended) {
            let done = &mut self.lanes[priority as usize].done;
            // Too long a time is the longest the histogram holds.
            done.saturating_record(now.saturating_sub(intended));
        }
    }

    /// Takes the latency of one message. What stands in the same receive buffer often has the same
    /// times, and is recorded at once by [`Recorder::settle`].
    #[inline]
    pub fn latency(&mut self, intended: u64, lateness: u64, received: u64) {
        if self.run.intended == intended && self.run.lateness == lateness && self.run.received == received {
            self.run.count += 1;
            return;
        }
        self.settle();
        self.run = Run { intended, lateness, received, count: 1 };
    }

    /// Records what `latency` took.
    #[inline]
    pub fn settle(&mut self) {
        let Run { intended, lateness, received, count } = std::mem::take(&mut self.run);
        if count == 0 || !self.window.contains(intended) {
            return;
        }
        // A message sent in time and received after the end belongs to the last interval.
        let place =
            received.min(self.window.stop - 1).saturating_sub(self.window.start) / self.window.interval;
        self.slices[place as usize].times.record(intended, lateness, received, count);
    }

    #[inline]
    pub fn received(&mut self, now: u64, messages: u64, bytes: u64) {
        self.counts.delivered += messages;
        if self.window.contains(now) {
            self.delivered_measured += messages;
            self.delivered_bytes_measured += bytes;
        }
    }

    #[inline]
    pub fn sent(&mut self, now: u64, messages: u64, deliveries: u64) {
        self.counts.sent += messages;
        self.counts.expected += deliveries;
        self.sent_measured += if self.window.contains(now) { messages } else { 0 };
    }

    /// Takes how long the last turn took, and whether this one found work.
    #[inline]
    pub fn turn(&mut self, now: u64, nanos: u64, worked: bool) {
        let was_idle = std::mem::replace(&mut self.was_idle, !worked);
        if !self.window.contains(now) {
            return;
        }
        self.watched_nanos += nanos;
        if !was_idle {
            return;
        }
        let gap_nanos_min = if worked { GAP_BEFORE_WORK_NANOS_MIN } else { GAP_NANOS_MIN };
        if !worked {
            self.idle_nanos += nanos;
        }
        if nanos < gap_nanos_min {
            return;
        }
        let place = ((now - self.window.start) / self.window.interval) as usize;
        if let Some(slice) = self.slices.get_mut(place) {
            slice.gaps += 1;
            slice.gap_nanos_max = slice.gap_nanos_max.max(nanos);
        }
    }

    /// Latencies of the whole measured part.
    pub fn total(&self) -> LatencySet {
        let mut total = LatencySet::default();
        self.slices.iter().for_each(|slice| total.merge(&slice.times));
        total
    }

    /// Ends the measured part sooner. What was received since then belongs to the last interval.
    pub fn end_at(&mut self, stop: u64) {
        self.window.stop = stop.clamp(self.window.start + 1, self.window.stop);
        let later = self.slices.split_off(self.window.intervals());
        if let Some(last) = self.slices.last_mut() {
            later.iter().for_each(|slice| last.merge(slice));
        }
    }

    pub fn merge(&mut self, other: &Recorder) {
        self.members.merge(&other.members);
        self.timeline.merge(&other.timeline);
        for (into, from) in self.lanes.iter_mut().zip(&other.lanes) {
            add!(into, from, expected delivered response done);
        }
        for (into, from) in self.slices.iter_mut().zip(&other.slices) {
            into.merge(from);
        }
        let busy_share = 1.0 - other.idle_nanos as f64 / other.watched_nanos.max(1) as f64;
        self.busy_share_max = self.busy_share_max.max(busy_share);
        self.counts.add(&other.counts);
        add!(self, other, sent_measured delivered_measured delivered_bytes_measured);
        self.refusal = self.refusal.take().or_else(|| other.refusal.clone());
        self.last_words = self.last_words.take().or_else(|| other.last_words.clone());
    }
}
