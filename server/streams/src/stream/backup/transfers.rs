//! Manages a stream's `STREAM.SNAPSHOT` and `STREAM.RESTORE` sessions.

use super::restore_session::RestoreSession;
use super::snapshot_session::SnapshotSession;
use crate::api::requests::Snapshot;
use crate::api::restore::CHUNKS;
use crate::api::subjects::first;
use crate::base::error::{Result, refuse};
use crate::base::scheduler::earliest;
use crate::base::{codes, filter};
use crate::context::content::Status;
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::stream::state::Stream;
use serde_json::json;

const SNAPSHOTS_MAX: usize = 4;
const SHARE_STEPS: i64 = 4096;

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
        self.restore = None;
        for session in std::mem::take(&mut self.snapshots) {
            session.end(
                Some(Status::new(500, "the stream was deleted or has another leader")),
                &self.machine,
                turn,
            );
        }
    }

    /// The restore session, which is created on first use. `None` unless this node serves a stream that
    /// `STREAM.RESTORE` is restoring.
    pub fn restore_session(&mut self, turn: &Turn<'_>) -> Option<&mut RestoreSession> {
        if !self.machine.is_restoring || self.machine.is_deleted || !self.is_serving() {
            self.restore = None;
        } else if self.restore.is_none() {
            self.restore = RestoreSession::new(&self.machine, turn);
        }
        self.restore.as_deref_mut()
    }

    /// Handles a chunk of a restore, or the acknowledgement of a snapshot's chunk.
    pub fn on_transfer_message(&mut self, rest: &str, input: Input<'_>, turn: &mut Turn<'_>) {
        if !input.subject.starts_with(CHUNKS) {
            let (id, _) = first(rest);
            for session in &mut self.snapshots {
                session.acknowledge(id);
            }
        } else if let Some(session) = self.restore_session(turn) {
            session.on_chunk(rest, input, turn);
        }
    }
}
