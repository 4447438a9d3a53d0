//! Advances the snapshots and the restore of a stream. Restored messages have the limits of published ones.

use super::state::Engine;
use crate::base::time::MILLISECOND;
use crate::context::host::StreamId;
use crate::context::reply::Reply;
use crate::context::turn::Turn;

/// The work budget for decoding restored data per turn.
const SHARE_STEPS: i64 = 4096;

impl Engine {
    /// Call this after a stream's turn.
    #[cold]
    pub fn work_transfers(&mut self, id: StreamId, turn: &mut Turn<'_>) {
        let due = self.advance_transfers(id, turn);
        self.scheduler.wake_at(id, due, turn.clock.now);
        let loads = self.change(id, |stream| stream.machine.messages.pager.take_requests());
        for load in loads.into_iter().flatten() {
            self.reads.push(id, load);
        }
    }

    /// Returns when there is more to do.
    fn advance_transfers(&mut self, id: StreamId, turn: &mut Turn<'_>) -> Option<u64> {
        let is_backlogged = self.is_backlogged(id, turn.common);
        let (stream, _) = self.streams.get_mut(&id)?;
        if stream.machine.is_deleted || !stream.is_serving() || turn.common.is_shutting_down {
            stream.end_transfers(turn);
            return None;
        }
        let Some(session) = stream.restore_session(false, turn) else { return stream.serve_snapshots(turn) };
        if is_backlogged {
            return Some(turn.clock.now + 2 * MILLISECOND);
        }
        if session.unprepared.is_some() {
            self.change(id, |stream| stream.prepare_transfer(turn));
            return Some(turn.clock.now + MILLISECOND);
        }
        if turn.common.is_out_of_memory {
            session.fail("insufficient memory");
        }
        let Some(records) = turn.share(SHARE_STEPS, |turn| session.decode(turn)) else {
            let session = stream.restore.as_mut()?;
            session.conclude(&stream.machine, stream.log.has_applied(stream.log.proposed), turn);
            return Some(if session.is_over(&stream.machine.config) { 0 } else { session.deadline });
        };
        if !records.is_empty()
            && let Err(error) =
                self.propose_import(id, &records, Reply::default(), Engine::check_capacity, turn)
        {
            let (stream, _) = self.streams.get_mut(&id)?;
            stream.restore.as_mut()?.fail(&error.description);
        }
        Some(0)
    }
}
