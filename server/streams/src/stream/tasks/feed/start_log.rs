//! Keeps the starts that count against a queue's rate limits among the bookmarks of its stream, where the
//! next leader and a backup find them.

use std::task::{Poll, ready};

use crate::base::time::MILLISECOND;
use crate::base::wall_clock::{CLOCK_TOLERANCE, EPOCH_NOISE};
use crate::consumer::start_windows::{StartWindows, Starts};
use crate::machine::bookmarks::{Bookmark, STARTS, SavedStarts};
use crate::machine::state::Machine;
use crate::stream::tasks::site::Site;

const STEPS: i64 = 4096;
/// Changes that no start waits for are logged within this time.
const LAZY_NANOS: u64 = 50 * MILLISECOND;

#[derive(Debug, Default)]
pub struct StartLog {
    /// The last bookmark that was loaded.
    loaded: Option<Bookmark<SavedStarts>>,
    /// The Unix time at which the monotonic clock was zero, as the saved times assume.
    epoch: Option<i64>,
    /// The proposal number of the command that is not decided.
    command: Option<u64>,
    save_at: Option<u64>,
}

fn change<R>(machine: &mut Machine, consumer: usize, change: impl FnOnce(&mut StartWindows) -> R) -> R {
    machine.consumers.scheduler.wake(consumer);
    machine.consumers.change(consumer, |consumer| {
        change(&mut consumer.tasks_mut().expect("the feed is current").limiter.windows)
    })
}

fn windows(machine: &Machine, consumer: usize) -> &StartWindows {
    &machine.consumers.all[consumer].tasks().expect("the feed is current").limiter.windows
}

impl StartLog {
    pub fn on_refused_write(&mut self) {
        self.command = None;
    }

    /// Lets the starts go ahead whose reservations are committed.
    pub fn confirm(&mut self, consumer: usize, site: &mut Site<'_, '_>) {
        if self.command.take_if(|command| site.log.has_applied(*command)).is_some() {
            change(site.machine, consumer, StartWindows::on_saved);
        }
    }

    /// Loads or saves the starts. Returns when to run again.
    pub fn serve(&mut self, consumer: usize, site: &mut Site<'_, '_>) -> Option<u64> {
        let clock = site.turn.clock;
        let epoch = clock.unix.wrapping_sub(clock.now) as i64;
        if !windows(site.machine, consumer).is_loaded {
            return site.run(STEPS, |site| self.load(consumer, epoch, site)).map(|_| 0);
        }
        if self.epoch.get_or_insert(epoch).abs_diff(epoch) > EPOCH_NOISE {
            self.epoch = Some(epoch);
            change(site.machine, consumer, StartWindows::review);
        }
        let windows = windows(site.machine, consumer);
        if !windows.has_changes() || self.command.is_some() || site.conditions.lacks_log_space() {
            return None;
        }
        let save_at = *self.save_at.get_or_insert(clock.now + LAZY_NANOS);
        if clock.now < save_at && !windows.has_unsaved_reservations() {
            return Some(save_at);
        }
        let saved =
            |Starts { count, last }| SavedStarts { count, last_at: last.saturating_add(epoch).max(0) as u64 };
        let changes = change(site.machine, consumer, |windows| {
            windows.take_changes().map(|(id, starts)| STARTS.of(&id).change(starts.map(saved))).collect()
        });
        self.command = Some(site.set_bookmarks(changes));
        self.save_at = None;
        None
    }

    fn load(&mut self, consumer: usize, epoch: i64, site: &mut Site<'_, '_>) -> Poll<()> {
        let now = site.turn.clock.now;
        // The clocks of two leaders may differ from the majority's in opposite directions.
        let skew = if site.turn.common.network.is_enabled { 2 * CLOCK_TOLERANCE } else { EPOCH_NOISE };
        loop {
            let next = STARTS.next(&site.machine.counters.positions, self.loaded.as_ref());
            let Some((bookmark, id, SavedStarts { count, last_at })) = next else {
                change(site.machine, consumer, |windows| windows.is_loaded = true);
                return Poll::Ready(());
            };
            if site.turn.common.wall_clock.is_unknown() {
                return Poll::Ready(());
            }
            self.loaded = Some(bookmark);
            // A step of all clocks moves the leadership, so the last leader may not have saved the new times.
            let earlier =
                site.turn.common.wall_clock.earlier_epoch_of(last_at).filter(|&earlier| earlier < epoch);
            if earlier.is_some() || last_at > site.turn.clock.unix + skew {
                change(site.machine, consumer, StartWindows::review);
            }
            let last =
                (last_at as i64).saturating_sub(earlier.unwrap_or(epoch)).saturating_add_unsigned(skew);
            let starts = Starts { count: count.min(u32::MAX.into()), last: last.min(now as i64) };
            change(site.machine, consumer, |windows| windows.load(id, starts, now));
            ready!(site.turn.budget.take(8));
        }
    }
}
