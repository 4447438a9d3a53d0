//! Keeps each deletion of a tenant, a list or a family in a bookmark, from which a new leader resumes it.
//!
//! Without that, a crash would leave half a tenant whose remaining tasks start as their keys are freed. The
//! bookmark's name holds the selection, and its sequence is the last submission that the deletion covers.

use std::ops::Bound::{Included, Unbounded};
use std::task::Poll;

use compact_str::CompactString;
use serde::{Deserialize, Serialize};

use super::batch::STORE_IS_FULL;
use super::state::Deletion;
use crate::base::task_protocol::Denied;
use crate::base::time::SECOND;
use crate::machine::command::Position;
use crate::stream::tasks::records::Ancestor;
use crate::stream::tasks::request::{Request, Verb};
use crate::stream::tasks::site::Site;

const PREFIX: &str = " deleting ";

/// This type is stored as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Mark {
    cursor: u64,
    id: CompactString,
    origin: u64,
    tenant: CompactString,
    capability: CompactString,
    denied: Denied,
    generation: Option<u64>,
    cancels: bool,
    erases: bool,
    /// In place of `id`, `generation` and `origin`, those of each listed task.
    #[serde(skip_serializing_if = "Option::is_none")]
    listed: Option<Vec<(CompactString, Option<u64>, u64)>>,
}

fn resume(name: &str, covered: u64, now: u64) -> Option<Deletion> {
    let mark: Mark = serde_json::from_str(name.strip_prefix(PREFIX)?).ok()?;
    let Mark { cursor, id, origin, tenant, capability, denied, generation, cancels, erases, listed } = mark;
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
        marks: vec![name.to_owned()],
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
        let mark = Mark {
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
        let name = format!("{PREFIX}{}", serde_json::to_string(&mark).expect("a mark is plain data"));
        site.turn.budget.charge_bytes(16 * name.len());
        let position = Position { sequence: site.machine.counters.last, ..Position::default() };
        self.covered = Some(position.sequence);
        let earlier = self.marks.iter().map(|name| (name.clone(), None));
        self.command = site.set_bookmarks(earlier.chain([(name.clone(), Some(position))]).collect());
        self.marks.push(name);
    }

    /// A full disk may refuse the removal, and a later leader would resume a mark that has stayed.
    pub(super) fn remove_marks(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let now = site.turn.clock.now;
        if site.log.has_applied(self.command) {
            self.marks.retain(|name| site.machine.counters.positions.contains_key(name));
            if self.marks.is_empty() {
                return Poll::Ready(());
            } else if now < self.repeat_at {
                STORE_IS_FULL.clone_into(&mut self.obstacle);
            } else {
                self.command =
                    site.set_bookmarks(self.marks.iter().map(|name| (name.clone(), None)).collect());
                site.log.require_sync();
                self.repeat_at = now + SECOND;
            }
        }
        Poll::Pending
    }
}

/// The deletions that earlier leaders have marked.
pub(super) fn marked(site: &mut Site<'_, '_>) -> Vec<Deletion> {
    let later = site.machine.counters.positions.range::<str, _>((Included(PREFIX), Unbounded));
    let marks = later.take_while(|(name, _)| name.starts_with(PREFIX));
    let resumed = marks.filter_map(|(name, position)| {
        site.turn.budget.charge_bytes(16 * name.len());
        resume(name, position.sequence, site.turn.clock.now)
    });
    resumed.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marks_that_version_0_6_0_stores_stay_readable() {
        let name = concat!(
            r#" deleting {"cursor":7,"id":"a%2Eb","origin":9,"tenant":"","capability":"","denied":"pay.>","#,
            r#""generation":2,"cancels":true,"erases":true}"#,
        );
        let Deletion { cursor, request, covered, gaps, .. } = resume(name, 5, 0).expect("it is readable");
        assert_eq!((cursor, covered, &*request.id, request.generation), (7, Some(5), "a%2Eb", Some(2)));
        assert!(request.cancels && request.erases && request.reaches("mail") && !request.reaches("pay.card"));
        assert!(gaps.contains(&Ancestor::new("a%2Eb", 9)));
    }

    #[test]
    fn the_marks_of_lists_that_version_0_7_0_stores_stay_readable() {
        let name = r#" deleting {"cursor":7,"cancels":true,"listed":[["a%2Eb",2,9],["c",null,0]]}"#;
        let Deletion { selection, gaps, .. } = resume(name, 5, 0).expect("it is readable");
        let listed = Vec::from_iter(selection.iter().map(|(id, named)| (id.as_str(), named.generation)));
        assert_eq!(listed, [("a%2Eb", Some(2)), ("c", None)]);
        assert!(gaps.into_iter().eq([Ancestor::new("a%2Eb", 9)]));
    }
}
