//! The clients that wait for the end of a task. A task is named by its *position*, the sequence of its record
//! `submitted`.

use std::collections::{BTreeMap, BTreeSet};

use compact_str::CompactString;

use super::output::cursor::Cursor;
use crate::base::time::SECOND;
use crate::context::reply::Reply;

/// The interval at which a long wait checks that its client still listens.
const CHECK_NANOS: u64 = 60 * SECOND;
const WAIT_BYTES: usize = 256;

#[derive(Debug)]
pub struct Wait {
    pub id: CompactString,
    pub reply: Reply,
    pub existed: bool,
    /// The client is also answered when the task is suspended for a signal.
    pub until_signal: bool,
    /// The client is a viewer at this position. It is also answered when the task is about to get output.
    pub viewer: Option<Box<Cursor>>,
    /// The monotonic time at which the client is answered in any case.
    pub until: u64,
}

impl Wait {
    fn bytes(&self) -> usize {
        WAIT_BYTES + self.id.len() + self.reply.subject.len()
    }

    fn viewer_bytes(&self) -> usize {
        if self.viewer.is_some() { self.bytes() } else { 0 }
    }

    fn awaited(&self) -> Awaited {
        match self.viewer {
            Some(_) => Awaited::Output,
            None if self.until_signal => Awaited::Signal,
            None => Awaited::End,
        }
    }
}

/// What ends a wait. The end of the task ends all.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Awaited {
    End,
    Signal,
    Output,
}

/// The task's position, what the client waits for, and a serial number.
type Key = (u64, Awaited, u64);

#[derive(Debug, Default)]
pub struct Waits {
    /// Each wait with the time of its timer.
    all: BTreeMap<Key, (Box<Wait>, u64)>,
    timers: BTreeSet<(u64, Key)>,
    serial: u64,
    bytes: usize,
    viewer_bytes: usize,
}

impl Waits {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn viewer_bytes(&self) -> usize {
        self.viewer_bytes
    }

    pub fn insert(&mut self, position: u64, wait: Box<Wait>, now: u64) {
        self.serial += 1;
        let key = (position, wait.awaited(), self.serial);
        let due = wait.until.min(now + CHECK_NANOS);
        self.bytes += wait.bytes();
        self.viewer_bytes += wait.viewer_bytes();
        self.timers.insert((due, key));
        self.all.insert(key, (wait, due));
    }

    pub fn pop_of(&mut self, position: u64) -> Option<Box<Wait>> {
        let (&key, _) =
            self.all.range((position, Awaited::End, 0)..(position + 1, Awaited::End, 0)).next()?;
        self.remove(key)
    }

    /// Whether a client waits for the end of this task.
    pub fn has_any(&self, position: u64) -> bool {
        self.all.range((position, Awaited::End, 0)..(position, Awaited::Output, 0)).next().is_some()
    }

    pub fn pop_awaiting(&mut self, position: u64, awaited: Awaited) -> Option<Box<Wait>> {
        let (&key, _) = self.all.range((position, awaited, 0)..=(position, awaited, u64::MAX)).next()?;
        self.remove(key)
    }

    /// The wait whose timer is next, with that time.
    pub fn first(&self) -> Option<(u64, &Wait)> {
        let (due, key) = self.timers.first()?;
        Some((*due, &self.all[key].0))
    }

    /// Removes that wait, and returns it with its task's position.
    pub fn pop_first(&mut self) -> Option<(u64, Box<Wait>)> {
        let &(_, key @ (position, ..)) = self.timers.first()?;
        Some((position, self.remove(key)?))
    }

    fn remove(&mut self, key: Key) -> Option<Box<Wait>> {
        let (wait, due) = self.all.remove(&key)?;
        self.timers.remove(&(due, key));
        self.bytes -= wait.bytes();
        self.viewer_bytes -= wait.viewer_bytes();
        Some(wait)
    }

    pub fn check(&self) {
        assert_eq!(self.all.len(), self.timers.len(), "each wait has a timer");
        assert_eq!(self.bytes, self.all.values().map(|(wait, _)| wait.bytes()).sum::<usize>(), "waits");
    }
}
