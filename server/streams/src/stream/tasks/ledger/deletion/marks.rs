//! Keeps each deletion of a tenant, a list or a family in a bookmark, from which a new leader resumes it.
//!
//! Without that, a crash would leave half a tenant whose remaining tasks start as their keys are freed.

use std::task::Poll;

use super::batch::STORE_IS_FULL;
use super::state::Deletion;
use crate::base::time::SECOND;
use crate::machine::bookmarks::{Bookmark, DELETIONS, DeletionMark};
use crate::stream::tasks::records::Ancestor;
use crate::stream::tasks::request::{Request, Verb};
use crate::stream::tasks::site::Site;

fn resume((bookmark, mark, covered): (Bookmark<u64>, DeletionMark, u64), now: u64) -> Option<Deletion> {
    let DeletionMark { cursor, id, origin, tenant, capability, denied, generation, cancels, erases, listed } =
        mark;
    // A named task may be gone already, while descendants behind an expired one are not.
    let origins = listed.iter().flatten().map(|(id, _, origin)| (id, *origin)).chain([(&id, origin)]);
    let gaps =
        origins.filter(|&(_, origin)| origin != 0).map(|(id, origin)| Ancestor::new(id, origin)).collect();
    let listed =
        listed.map(|listed| listed.into_iter().map(|(id, generation, _)| (id, generation)).collect());
    let is_valid = listed.is_some() || id.is_empty() != tenant.is_empty();
    let verb = Verb::Delete;
    let request = Request {
        verb,
        id,
        tenant,
        capability,
        denied,
        generation,
        cancels,
        erases,
        listed,
        ..Request::default()
    };
    is_valid.then(|| Deletion {
        gaps,
        covered: Some(covered),
        marks: vec![bookmark],
        resumed_at: Some(now),
        ..Deletion::new(Box::new(request), cursor, now)
    })
}

impl Deletion {
    /// Covers all that is stored by now. The mark replaces that of a deletion which this one has taken over.
    pub(super) fn propose_mark(&mut self, site: &mut Site<'_, '_>) {
        let request = &self.request;
        let origin_of = |id: &str| match self.selection.get(id) {
            Some(named) if named.is_absent => {
                let earlier = self.gaps.range(Ancestor::new(id, 0)..=Ancestor::new(id, u64::MAX)).next_back();
                earlier.map_or(0, |it| it.origin)
            }
            named => named.map_or(0, |named| named.origin),
        };
        let listed = request.listed.as_ref().map(|listed| {
            listed.iter().map(|(id, &generation)| (id.clone(), generation, origin_of(id))).collect()
        });
        let mark = DeletionMark {
            cursor: self.cursor,
            id: request.id.clone(),
            origin: origin_of(&request.id),
            tenant: request.tenant.clone(),
            capability: request.capability.clone(),
            denied: request.denied.clone(),
            generation: request.generation,
            cancels: request.cancels,
            erases: request.erases,
            listed,
        };
        let bookmark = DELETIONS.of(&mark);
        site.turn.budget.charge_bytes(16 * bookmark.name().len());
        self.covered = Some(site.machine.counters.last);
        let earlier = self.marks.iter().map(|mark| mark.change(None));
        self.command = site.set_bookmarks(earlier.chain([bookmark.change(self.covered)]).collect());
        self.marks.push(bookmark);
    }

    /// A full disk may refuse the removal, and a later leader would resume a mark that has stayed.
    pub(super) fn remove_marks(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let now = site.turn.clock.now;
        if site.log.has_applied(self.command) {
            self.marks.retain(|mark| mark.get(&site.machine.counters.positions).is_some());
            if self.marks.is_empty() {
                return Poll::Ready(());
            } else if now < self.repeat_at {
                STORE_IS_FULL.clone_into(&mut self.obstacle);
            } else {
                self.command = site.set_bookmarks(self.marks.iter().map(|mark| mark.change(None)).collect());
                site.log.require_sync();
                self.repeat_at = now + SECOND;
            }
        }
        Poll::Pending
    }
}

/// The deletions that earlier leaders have marked.
pub(super) fn marked(site: &mut Site<'_, '_>) -> Vec<Deletion> {
    let resumed = DELETIONS.iter(&site.machine.counters.positions).filter_map(|entry| {
        site.turn.budget.charge_bytes(16 * entry.0.name().len());
        resume(entry, site.turn.clock.now)
    });
    resumed.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::Position;

    fn resume_stored(name: &str) -> Deletion {
        let table = [(name.to_owned(), Position { sequence: 5, ..Position::default() })].into();
        DELETIONS.next(&table, None).and_then(|entry| resume(entry, 0)).expect("it is readable")
    }

    #[test]
    fn the_marks_that_version_0_6_0_stores_stay_readable() {
        let name = concat!(
            r#" deleting {"cursor":7,"id":"a%2Eb","origin":9,"tenant":"","capability":"","denied":"pay.>","#,
            r#""generation":2,"cancels":true,"erases":true}"#,
        );
        let Deletion { cursor, request, covered, gaps, .. } = resume_stored(name);
        assert_eq!((cursor, covered, &*request.id, request.generation), (7, Some(5), "a%2Eb", Some(2)));
        assert!(request.cancels && request.erases && request.reaches("mail") && !request.reaches("pay.card"));
        assert!(gaps.contains(&Ancestor::new("a%2Eb", 9)));
    }

    #[test]
    fn the_marks_of_lists_that_version_0_7_0_stores_stay_readable() {
        let name = r#" deleting {"cursor":7,"cancels":true,"listed":[["a%2Eb",2,9],["c",null,0]]}"#;
        let Deletion { selection, gaps, .. } = resume_stored(name);
        let listed = Vec::from_iter(selection.iter().map(|(id, named)| (id.as_str(), named.generation)));
        assert_eq!(listed, [("a%2Eb", Some(2)), ("c", None)]);
        assert!(gaps.into_iter().eq([Ancestor::new("a%2Eb", 9)]));
    }
}
