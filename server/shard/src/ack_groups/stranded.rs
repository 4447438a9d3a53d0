//! The search for *stranded* messages, which no local member accepts. It runs incrementally, and only after a
//! change that can strand messages.

use crate::base::lanes::LANES;
use crate::collections::slot_map::Key;
use crate::message::retained::TaskId;
use std::collections::BTreeSet;

/// A lane, and a deadline and message id within it.
pub type Position = (usize, (u64, TaskId));

/// Sorts before all messages, whose ids start at 1.
const BEGINNING: Position = (0, (0, 0));

/// The progress of one group's search.
#[derive(Debug, Default)]
pub struct Search {
    at: Option<Position>,
    /// Another change occurred, so the search restarts after this pass.
    again: bool,
}

impl Search {
    /// Requests a full pass.
    pub fn begin(&mut self) {
        self.again = self.at.is_some_and(|place| place > BEGINNING);
        self.at = self.at.or(Some(BEGINNING));
    }

    /// The position at which to continue.
    pub fn place(&self) -> Option<Position> {
        self.at
    }

    /// Advances to `next`. `None` ends the pass.
    pub fn advance(&mut self, next: Option<Position>) {
        debug_assert!(next.is_none_or(|(lane, _)| lane < LANES), "lane out of range");
        self.at = match next {
            None if std::mem::take(&mut self.again) => Some(BEGINNING),
            other => other,
        };
    }

    /// Rewinds to a position, if the search has passed it.
    pub fn go_back(&mut self, place: Position) {
        self.at = Some(self.at.map_or(place, |at| at.min(place)));
    }

    /// Marks the last increment as incomplete. A pending restart is postponed until after
    /// [`Search::go_back`], or repeated changes could keep the search from reaching the end.
    pub fn interrupt(&mut self) {
        self.again |= self.at.take_if(|&mut at| at == BEGINNING).is_some();
    }

    pub fn end(&mut self) {
        *self = Search::default();
    }
}

/// The groups and messages that are scheduled for checking.
#[derive(Debug, Default)]
pub struct Stranded {
    groups: BTreeSet<Key>,
    messages: Vec<TaskId>,
    /// Groups for the next tick: large ones in progress, and those blocked by a full link.
    groups_later: BTreeSet<Key>,
    /// Groups for the next turn. Set once a remote membership change was handled in this turn.
    changed: Option<BTreeSet<Key>>,
    /// The group at which the rotation continues.
    next: Option<Key>,
}

impl Stranded {
    pub fn schedule_group(&mut self, group: Key) {
        self.groups.insert(group);
    }

    /// Schedules a group after a remote membership change. Only one such event per turn starts searches.
    pub fn schedule_changed(&mut self, group: Key) {
        let waits = self.changed.is_some() && self.groups.is_empty();
        let changed = self.changed.get_or_insert_default();
        let groups = if waits { changed } else { &mut self.groups };
        groups.insert(group);
    }

    /// Schedules the postponed groups. Returns whether there were any; new changes then wait a turn.
    #[inline(never)]
    pub fn begin_turn(&mut self) -> bool {
        self.changed.take_if(|changed| changed.is_empty());
        let Some(changed) = &mut self.changed else { return false };
        self.groups.append(changed);
        true
    }

    /// Schedules one message that returned to the backlog.
    pub fn look_at(&mut self, id: TaskId) {
        self.messages.push(id);
    }

    pub fn schedule_group_later(&mut self, group: Key) {
        self.groups_later.insert(group);
    }

    pub fn tick(&mut self) {
        self.groups.append(&mut self.groups_later);
    }

    pub fn is_settled(&self) -> bool {
        self.groups.is_empty() && self.messages.is_empty()
    }

    /// Whether a search is under way, even if it waits for a tick.
    pub fn is_searching(&self) -> bool {
        !self.is_settled() || !self.groups_later.is_empty()
    }

    /// Takes the scheduled groups, in rotation, and the scheduled messages.
    pub fn take(&mut self) -> (Vec<Key>, Vec<TaskId>) {
        let mut before = std::mem::take(&mut self.groups);
        let after = self.next.map(|next| before.split_off(&next)).unwrap_or_default();
        (after.into_iter().chain(before).collect(), std::mem::take(&mut self.messages))
    }

    /// Postpones groups to the next tick because the budget is spent.
    pub fn postpone(&mut self, groups: &[Key]) {
        self.next = groups.first().copied();
        self.groups_later.extend(groups);
    }

    /// Whether a group is scheduled, now or later.
    pub fn knows(&self, group: Key) -> bool {
        [&self.groups, &self.groups_later].into_iter().chain(&self.changed).any(|some| some.contains(&group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::slot_map::SlotMap;

    #[test]
    fn a_change_during_a_pass_restarts_the_search() {
        let mut search = Search::default();
        search.begin();
        search.begin();
        search.advance(Some((1, (7, 7))));
        search.begin();
        search.advance(None);
        assert_eq!(search.place(), Some(BEGINNING), "a change occurred during the pass");
        search.go_back((2, (3, 3)));
        assert_eq!(search.place(), Some(BEGINNING), "not reached yet");
        search.advance(Some((3, (1, 1))));
        search.go_back((2, (3, 3)));
        assert_eq!(search.place(), Some((2, (3, 3))));
        search.advance(None);
        assert_eq!(search.place(), None);
    }

    #[test]
    fn a_search_that_is_interrupted_comes_to_its_end_before_it_begins_again() {
        let mut search = Search::default();
        for place in (1..4).map(|id| (0, (0, id))) {
            search.begin();
            search.advance(None);
            search.interrupt();
            search.go_back(place);
            assert_eq!(search.place(), Some(place));
        }
        search.advance(None);
        assert_eq!(search.place(), Some(BEGINNING));
    }

    #[test]
    fn groups_that_changed_meanwhile_are_looked_at_once_a_turn_and_not_behind_those_for_later() {
        let mut table = SlotMap::<_>::default();
        let [first, second, later] = [0, 1, 2].map(|number| table.insert(number));
        let mut stranded = Stranded::default();
        stranded.schedule_group_later(later);
        stranded.schedule_changed(first);
        assert_eq!(stranded.take().0, [first]);
        for _ in 0..2 {
            [first, second].into_iter().for_each(|group| stranded.schedule_changed(group));
            assert!(stranded.is_settled() && stranded.knows(second) && stranded.begin_turn());
            assert_eq!(stranded.take().0, [first, second]);
        }
        assert!(!stranded.begin_turn());
        stranded.schedule_changed(second);
        assert_eq!(stranded.take().0, [second]);
    }

    #[test]
    fn postponed_groups_are_searched_first() {
        let mut table = SlotMap::<_>::default();
        let keys: Vec<Key> = (0..4).map(|number| table.insert(number)).collect();
        let mut stranded = Stranded::default();
        let mut looked_at = Vec::new();
        for _ in 0..4 {
            // Every group changes in every round, and the budget covers only one.
            keys.iter().for_each(|&key| stranded.schedule_group(key));
            stranded.tick();
            let (groups, _) = stranded.take();
            assert_eq!(groups.len(), 4);
            looked_at.push(groups[0]);
            stranded.postpone(&groups[1..]);
            assert!(stranded.is_settled() && groups[1..].iter().all(|&group| stranded.knows(group)));
        }
        assert_eq!(looked_at, keys);
    }
}
