//! Where messages may wait that nobody here wants. They are looked for when that may have come to be, in
//! parts, and not all the time.

use crate::base::lanes::LANES;
use crate::collections::slot_map::Key;
use crate::message::retained::TaskId;
use std::collections::BTreeSet;

/// A lane of a group, and a place in it: deadline and number.
pub type Position = (usize, (u64, TaskId));

/// Before all that a group has waiting: messages are numbered from 1.
const BEGINNING: Position = (0, (0, 0));

/// How far the search in one group has come.
#[derive(Debug, Default)]
pub struct Search {
    at: Option<Position>,
    /// There is a new reason: what was looked at before is looked at once more.
    again: bool,
}

impl Search {
    /// There may be some anywhere.
    pub fn begin(&mut self) {
        self.again = self.at.is_some_and(|place| place > BEGINNING);
        self.at = self.at.or(Some(BEGINNING));
    }

    /// Where to go on, if anywhere.
    pub fn place(&self) -> Option<Position> {
        self.at
    }

    /// All before that place was looked at; without one, everything.
    pub fn go_on(&mut self, next: Option<Position>) {
        debug_assert!(next.is_none_or(|(lane, _)| lane < LANES), "it is in a lane");
        self.at = match next {
            None if std::mem::take(&mut self.again) => Some(BEGINNING),
            other => other,
        };
    }

    /// What is from that place on is to be looked at, once more if it was.
    pub fn go_back(&mut self, place: Position) {
        self.at = Some(self.at.map_or(place, |at| at.min(place)));
    }

    /// Not all that it has just come past was looked at. If it was to begin again, that comes after the rest,
    /// to which [`Search::go_back`] leads: new reasons could keep it from ever getting there.
    pub fn interrupt(&mut self) {
        self.again |= self.at.take_if(|&mut at| at == BEGINNING).is_some();
    }

    pub fn end(&mut self) {
        *self = Search::default();
    }
}

/// Groups and messages of a shard to be looked at.
#[derive(Debug, Default)]
pub struct Stranded {
    groups: BTreeSet<Key>,
    messages: Vec<TaskId>,
    /// Those for when time passed: the rest of a large group, and what a full link did not take.
    groups_later: BTreeSet<Key>,
    /// Once a group was looked at in this turn because members of another shard changed: those for the next.
    changed: Option<BTreeSet<Key>>,
    /// The group that is first in its turn.
    next: Option<Key>,
}

impl Stranded {
    pub fn look_at_group(&mut self, group: Key) {
        self.groups.insert(group);
    }

    /// Members of another shard changed. Of the events that say so, one a turn has groups looked at.
    pub fn look_at_changed(&mut self, group: Key) {
        let waits = self.changed.is_some() && self.groups.is_empty();
        let changed = self.changed.get_or_insert_default();
        let groups = if waits { changed } else { &mut self.groups };
        groups.insert(group);
    }

    /// Returns whether there are such groups to be looked at, in which case others wait for the next turn.
    #[inline(never)]
    pub fn begin_turn(&mut self) -> bool {
        self.changed.take_if(|changed| changed.is_empty());
        let Some(changed) = &mut self.changed else { return false };
        self.groups.append(changed);
        true
    }

    /// A message waits that was not asked for just now.
    pub fn look_at(&mut self, id: TaskId) {
        self.messages.push(id);
    }

    pub fn look_at_group_later(&mut self, group: Key) {
        self.groups_later.insert(group);
    }

    pub fn pass_time(&mut self) {
        self.groups.append(&mut self.groups_later);
    }

    pub fn is_settled(&self) -> bool {
        self.groups.is_empty() && self.messages.is_empty()
    }

    /// What is to be looked at, the groups in turn.
    pub fn take(&mut self) -> (Vec<Key>, Vec<TaskId>) {
        let mut before = std::mem::take(&mut self.groups);
        let after = self.next.map(|next| before.split_off(&next)).unwrap_or_default();
        (after.into_iter().chain(before).collect(), std::mem::take(&mut self.messages))
    }

    /// Those groups are looked at when time passed: enough was.
    pub fn put_off(&mut self, groups: &[Key]) {
        self.next = groups.first().copied();
        self.groups_later.extend(groups);
    }

    /// Whether a group is to be looked at, now or later.
    pub fn knows(&self, group: Key) -> bool {
        [&self.groups, &self.groups_later].into_iter().chain(&self.changed).any(|some| some.contains(&group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::slot_map::SlotMap;

    #[test]
    fn a_new_reason_has_what_was_looked_at_before_looked_at_once_more() {
        let mut search = Search::default();
        search.begin();
        search.begin();
        search.go_on(Some((1, (7, 7))));
        search.begin();
        search.go_on(None);
        assert_eq!(search.place(), Some(BEGINNING), "there was a reason on the way");
        search.go_back((2, (3, 3)));
        assert_eq!(search.place(), Some(BEGINNING), "it is not come to yet");
        search.go_on(Some((3, (1, 1))));
        search.go_back((2, (3, 3)));
        assert_eq!(search.place(), Some((2, (3, 3))));
        search.go_on(None);
        assert_eq!(search.place(), None);
    }

    #[test]
    fn a_search_that_is_interrupted_comes_to_its_end_before_it_begins_again() {
        let mut search = Search::default();
        for place in (1..4).map(|id| (0, (0, id))) {
            search.begin();
            search.go_on(None);
            search.interrupt();
            search.go_back(place);
            assert_eq!(search.place(), Some(place));
        }
        search.go_on(None);
        assert_eq!(search.place(), Some(BEGINNING));
    }

    #[test]
    fn groups_that_changed_meanwhile_are_looked_at_once_a_turn_and_not_behind_those_for_later() {
        let mut table = SlotMap::<_>::default();
        let [first, second, later] = [0, 1, 2].map(|number| table.insert(number));
        let mut stranded = Stranded::default();
        stranded.look_at_group_later(later);
        stranded.look_at_changed(first);
        assert_eq!(stranded.take().0, [first]);
        for _ in 0..2 {
            [first, second].into_iter().for_each(|group| stranded.look_at_changed(group));
            assert!(stranded.is_settled() && stranded.knows(second) && stranded.begin_turn());
            assert_eq!(stranded.take().0, [first, second]);
        }
        assert!(!stranded.begin_turn());
        stranded.look_at_changed(second);
        assert_eq!(stranded.take().0, [second]);
    }

    #[test]
    fn what_was_put_off_is_looked_at_first() {
        let mut table = SlotMap::<_>::default();
        let keys: Vec<Key> = (0..4).map(|number| table.insert(number)).collect();
        let mut stranded = Stranded::default();
        let mut looked_at = Vec::new();
        for _ in 0..4 {
            // All of them have a new reason each time, and there is time for one.
            keys.iter().for_each(|&key| stranded.look_at_group(key));
            stranded.pass_time();
            let (groups, _) = stranded.take();
            assert_eq!(groups.len(), 4);
            looked_at.push(groups[0]);
            stranded.put_off(&groups[1..]);
            assert!(stranded.is_settled() && groups[1..].iter().all(|&group| stranded.knows(group)));
        }
        assert_eq!(looked_at, keys);
    }
}
