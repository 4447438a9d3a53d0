//! Manages a stream's `STREAM.SNAPSHOT` and `STREAM.RESTORE` sessions.

use super::restore_session::RestoreSession;
use super::snapshot_session::SnapshotSession;
use crate::api::requests::Snapshot;
use crate::api::restore::{CHUNKS, Marker, RESUMABLE_KEY, Step};
use crate::api::subjects::first;
use crate::base::error::{Result, refuse};
use crate::base::scheduler::earliest;
use crate::base::{codes, filter};
use crate::context::content::Status;
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::machine::bookmarks::{STAGED, Staged};
use crate::machine::command::Command;
use crate::stream::state::Stream;
use crate::stream::waiters::Waiter;
use serde_json::json;

const SNAPSHOTS_MAX: usize = 4;
const SHARE_STEPS: i64 = 4096;
/// The consumers that a staged restore removes in one turn.
const DISMISSED_MAX: usize = 64;

impl Stream {
    pub fn begin_snapshot(&mut self, request: Snapshot, turn: &mut Turn<'_>) -> Result<()> {
        let subject = &request.deliver_subject;
        let name = self.machine.config.name.clone();
        refuse! {
            !filter::is_valid(subject) || !filter::is_literal(subject) => 10015, "deliver subject not valid";
            self.snapshots.len() >= if turn.common.is_out_of_memory { 1 } else { SNAPSHOTS_MAX }
                => codes::SNAPSHOT_FAILED,
                "snapshot failed: too many snapshots of this stream are in progress";
            request.jsck && self.machine.lost() > 0
                => codes::SNAPSHOT_FAILED, "snapshot failed: the stream has lost messages";
        }
        self.snapshots.push(SnapshotSession::new(request, turn));
        let state = self.machine.state();
        self.answer(Ok(json!({ "config": self.machine.config.to_json(), "state": state })), turn);
        let fields = || json!({ "stream": name, "state": state, "client": { "acc": self.account() } });
        turn.advise(self.account(), format_args!("STREAM.SNAPSHOT_CREATE.{name}"), "snapshot_create", fields);
        Ok(())
    }

    /// Continues the snapshots, and drops the finished ones. Returns when to run again.
    pub fn serve_snapshots(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let mut due = None;
        self.snapshots.retain_mut(|session| {
            let session_due =
                turn.share(SHARE_STEPS, |turn| session.serve(&mut self.machine, &self.log, turn));
            due = earliest([due, session_due]);
            session_due.is_some()
        });
        due
    }

    /// Call this when the stream is deleted, or this node stops serving it.
    pub fn end_transfers(&mut self, turn: &mut Turn<'_>) {
        if let Some(session) = self.restore.take() {
            session.abandon(self.account(), turn);
        }
        for session in std::mem::take(&mut self.snapshots) {
            session.end(
                Some(Status::new(500, "the stream was deleted or has another leader")),
                &self.machine,
                turn,
            );
        }
    }

    /// Whether a staged restore has begun and is not finished.
    pub fn is_staged(&self) -> bool {
        Marker::of(&self.machine.config).is_some_and(|marker| marker.staged.is_some())
    }

    /// A transfer can remove messages and replace consumers, so it is refused for a stream that is in use.
    /// A finished one also needs [`RESUMABLE_KEY`], so that only a user who may update it can close it again.
    pub fn check_resumable(&self) -> Result<()> {
        let has_role = self.is_for_tasks || self.holds_dead_letters || self.machine.traits.has_sessions;
        let may_close = !self.machine.is_restoring
            && !has_role
            && self.machine.untouched_copy().is_some()
            && self.machine.config.metadata.contains_key(RESUMABLE_KEY);
        refuse! {
            !may_close && !self.is_staged() => codes::RESTORE_FAILED,
                "cannot resume: the stream is not from a staged restore, has been used since, or lacks the \
                 metadata {RESUMABLE_KEY}";
        }
        Ok(())
    }

    /// The restore session, which is created on first use, or by a chunk if the restore is staged. `None`
    /// unless this node serves a stream that `STREAM.RESTORE` is restoring.
    pub fn restore_session(&mut self, has_chunk: bool, turn: &Turn<'_>) -> Option<&mut RestoreSession> {
        self.restore.take_if(|session| session.is_over(&self.machine.config));
        if !self.machine.is_restoring || self.machine.is_deleted || !self.is_serving() {
            self.restore = None;
        } else if self.restore.is_none() && (has_chunk || !self.is_staged()) {
            self.restore = RestoreSession::new(&self.machine, turn);
        }
        self.restore.as_deref_mut()
    }

    /// Logs what must precede a transfer of a staged restore. Call this until the session is prepared.
    pub fn prepare_transfer(&mut self, turn: &Turn<'_>) {
        let Stream { machine, log, restore: Some(session), .. } = self else { return };
        let Some(staged) = session.unprepared.filter(|_| log.has_applied(log.proposed)) else { return };
        if staged.step == Step::Finish {
            let mark =
                Staged { origin: staged.origin, verified: staged.verified, last: machine.counters.last };
            let command = Command::Bookmarks(vec![STAGED.change(Some(mark))]);
            log.propose(turn.clock.unix, &command, Waiter::Nobody);
        } else if !machine.consumers.all.is_empty() {
            for name in machine.consumers.names.keys().take(DISMISSED_MAX) {
                log.propose(turn.clock.unix, &Command::Dismiss(name), Waiter::Nobody);
            }
            return;
        }
        session.unprepared = None;
    }

    /// Handles a chunk of a restore, or the acknowledgement of a snapshot's chunk.
    pub fn on_transfer_message(&mut self, rest: &str, input: Input<'_>, turn: &mut Turn<'_>) {
        if !input.subject.starts_with(CHUNKS) {
            let (id, _) = first(rest);
            for session in &mut self.snapshots {
                session.acknowledge(id);
            }
            return;
        }
        // The session of a staged restore begins by removing the consumers, which a late chunk must not do.
        let is_first = self.restore.as_ref().is_none_or(|session| session.is_over(&self.machine.config))
            && Marker::of(&self.machine.config).is_some_and(|marker| marker.id == rest);
        if let Some(session) = self.restore_session(is_first, turn) {
            session.on_chunk(rest, input, turn);
        }
    }
}
