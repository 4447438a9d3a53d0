//! Keeps each deletion of a tenant or a family in a bookmark, from which a new leader resumes it.
//!
//! Without that, a crash would leave half a tenant whose remaining tasks start as their keys are freed. The
//! bookmark's name holds the selection, and its sequence is the last submission that the deletion covers.

use std::ops::Bound::{Included, Unbounded};

use compact_str::CompactString;
use serde::{Deserialize, Serialize};

use super::state::Deletion;
use crate::base::task_protocol::{Denied, decode};
use crate::machine::command::Position;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::ledger::state::Ledger;
use crate::stream::tasks::records::{Ancestor, Submission};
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
}

fn resume(name: &str, covered: u64, now: u64) -> Option<Deletion> {
    let mark: Mark = serde_json::from_str(name.strip_prefix(PREFIX)?).ok()?;
    let Mark { cursor, id, origin, tenant, capability, denied, generation, cancels, erases } = mark;
    let verb = Verb::Delete;
    let request =
        Request { verb, id, tenant, capability, denied, generation, cancels, erases, ..Request::default() };
    (request.id.is_empty() != request.tenant.is_empty()).then(|| Deletion {
        cursor,
        // The named task may be gone already, while descendants behind an expired one are not.
        gaps: (origin != 0).then(|| Ancestor::new(&request.id, origin)).into_iter().collect(),
        request: Box::new(request),
        unhindered_at: now,
        covered: Some(covered),
        mark: Some(name.to_owned()),
        is_resumed: true,
        ..Deletion::default()
    })
}

impl Deletion {
    /// Covers all that is stored by now. The mark replaces that of a deletion which this one has taken over.
    pub(super) fn propose_mark(&mut self, site: &mut Site<'_, '_>) {
        let request = &self.request;
        let mark = Mark {
            cursor: self.cursor,
            id: request.id.clone(),
            origin: self.origin,
            tenant: request.tenant.clone(),
            capability: request.capability.clone(),
            denied: request.denied.clone(),
            generation: request.generation,
            cancels: request.cancels,
            erases: request.erases,
        };
        let name = format!("{PREFIX}{}", serde_json::to_string(&mark).expect("a mark is plain data"));
        let position = Position { sequence: site.machine.counters.last, ..Position::default() };
        self.covered = Some(position.sequence);
        let earlier = self.mark.replace(name.clone()).map(|name| (name, None));
        self.command = site.set_bookmarks(earlier.into_iter().chain([(name, Some(position))]).collect());
    }

    pub(super) fn remove_mark(&mut self, site: &mut Site<'_, '_>) {
        self.covered = None;
        if let Some(name) = self.mark.take() {
            site.set_bookmarks(vec![(name, None)]);
            site.log.require_sync();
        }
    }
}

impl Ledger {
    /// Takes over the deletions and the erasure of earlier leaders.
    pub(in super::super) fn resume_deletions(&mut self, site: &mut Site<'_, '_>) {
        let later = site.machine.counters.positions.range::<str, _>((Included(PREFIX), Unbounded));
        for (name, position) in later.take_while(|(name, _)| name.starts_with(PREFIX)) {
            site.turn.budget.charge_bytes(16 * name.len());
            self.deletions.items.extend(resume(name, position.sequence, site.turn.clock.now));
        }
        self.eraser.resume(site.machine);
    }

    /// Refuses the retry of a covered task, whose new submission would escape its deletion.
    pub(in super::super) fn check_not_covered(
        &self,
        id: &str,
        position: u64,
        Submission { tenant, capability, .. }: &Submission,
    ) -> Result<(), Refusal> {
        if self.deletions.items.iter().any(|it| it.covers((id, position), tenant, capability)) {
            return Err(Refusal::new(412, format!("task {:?} is being deleted", decode(id.as_bytes()))));
        }
        Ok(())
    }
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
}
