//! Finds the first message in a backlog that a particular receiver accepts, however many others precede it.
//!
//! A receiver's *bookmark* is the place in each lane before which it accepts nothing. The search continues
//! from there, so it passes each unsuitable message once instead of once per delivery.

use crate::base::lanes::{LANES, Lane};
use crate::message::retained::TaskId;
use ringbolt_protocol::subject::matches;
use std::collections::{BTreeMap, BTreeSet};

/// The sort key of a waiting message: its deadline and its id.
pub type Place = (u64, TaskId);

/// The unsuitable messages that one search may pass, besides one for each receiver.
const PASSED_MAX: usize = 256;

#[derive(Debug)]
struct Bookmark {
    pattern: Box<str>,
    places: [Place; LANES],
}

/// The bookmarks of receivers that `K` identifies.
#[derive(Debug)]
pub struct Bookmarks<K> {
    all: BTreeMap<K, Bookmark>,
    /// No bookmark is beyond these places.
    furthest: [Place; LANES],
}

/// The budget of one search through a lane, for any number of receivers.
pub struct Scan<'q> {
    lane: Lane,
    queue: &'q BTreeSet<Place>,
    left: usize,
    pub steps: usize,
    /// The budget has run out, so the search must be repeated.
    pub is_unfinished: bool,
}

impl<'q> Scan<'q> {
    pub fn new(lane: Lane, queue: &'q BTreeSet<Place>) -> Scan<'q> {
        Scan { lane, queue, left: PASSED_MAX, steps: 0, is_unfinished: false }
    }
}

impl<K> Default for Bookmarks<K> {
    fn default() -> Self {
        Bookmarks { all: BTreeMap::new(), furthest: Default::default() }
    }
}

impl<K: Ord> Bookmarks<K> {
    /// The first message that a receiver accepts. It must accept none outside its pattern.
    pub fn first(
        &mut self,
        receiver: K,
        pattern: &str,
        scan: &mut Scan<'_>,
        accepts: impl Fn(TaskId) -> bool,
    ) -> Option<Place> {
        let lane = scan.lane as usize;
        let new = || Bookmark { pattern: pattern.into(), places: Default::default() };
        let place = &mut self.all.entry(receiver).or_insert_with(new).places[lane];
        scan.left += 1;
        scan.steps += 2;
        for &(deadline, id) in scan.queue.range(*place..) {
            scan.steps += 2;
            if accepts(id) {
                return Some((deadline, id));
            }
            if scan.left == 0 {
                scan.is_unfinished = true;
                break;
            }
            scan.left -= 1;
            *place = (deadline, id + 1);
            self.furthest[lane] = self.furthest[lane].max(*place);
        }
        None
    }

    /// Moves bookmarks back to a message that enters the backlog before them.
    pub fn rewind(&mut self, lane: Lane, place: Place, subject: &str) {
        if place >= self.furthest[lane as usize] {
            return;
        }
        for Bookmark { pattern, places } in self.all.values_mut() {
            if place < places[lane as usize] && matches(pattern, subject) {
                places[lane as usize] = place;
            }
        }
    }

    pub fn remove(&mut self, receiver: &K) {
        self.all.remove(receiver);
    }

    /// Starts again once the bookmarks of departed receivers outnumber the present `receivers`.
    pub fn limit_to(&mut self, receivers: usize) {
        if self.all.len() > 2 * receivers {
            *self = Bookmarks::default();
        }
    }
}
