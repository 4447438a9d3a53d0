//! Passes events to the core and applies the effects it returns.

use super::ShardLoop;
use super::state::client_log::{log_closed, log_incident};
use super::state::send_queues::SendClass;
use crate::capture::Recorder;
use crate::io::platform::Platform;
use ringbolt_ring::Slot;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Close, CloseReason, Effects, Event, Nanos, Receive, Shard};
use ringbolt_streams::Incident;
use std::io;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn handle(&mut self, now: Nanos, event: Event<'_>) -> io::Result<()> {
        run_core(&mut self.shard, &mut self.capture, now, event, &mut self.effects);
        self.apply(now)
    }

    /// Applies the effects in full and empties them.
    pub(super) fn apply(&mut self, now: Nanos) -> io::Result<()> {
        for id in self.effects.send.drain(..) {
            let is_first = self.turn_mode.is_short()
                && self.connections.get(id).is_some_and(|connection| connection.take_reply_priority(now));
            self.sends.enqueue(if is_first { SendClass::First } else { SendClass::Small }, id);
        }
        self.mesh.mark_pending(&mut self.effects.mesh);
        if self.shard.announcements() != self.mesh.announcements {
            // At once, since the rest of the turn may take long, or the thread may lose its CPU.
            self.post_mail(now);
        }
        self.drained |= std::mem::take(&mut self.effects.drained);
        if self.effects.is_empty() { Ok(()) } else { self.apply_rest(now) }
    }

    /// Applies the effects that are rare compared with messages.
    #[cold]
    fn apply_rest(&mut self, now: Nanos) -> io::Result<()> {
        self.effects.incidents.iter().for_each(|incident| log_incident(&self.shard, incident));
        for index in 0..self.effects.receive.len() {
            match self.effects.receive[index] {
                (id, Receive::Pause) => self.pause(id)?,
                (id, Receive::Resume) => self.resume(id)?,
            }
        }
        for index in 0..self.effects.close.len() {
            let (id, close, reason) = self.effects.close[index];
            log_closed(&self.shard, id, reason);
            if reason == CloseReason::Authorization && !self.shard.is_dismissed(id) {
                self.admission.count_failed_login(now, id);
            }
            match close {
                Close::Flush => self.flush_then_close(now, id, reason)?,
                Close::Now => self.disconnect(now, id)?,
            }
        }
        self.effects.forgotten.iter().for_each(|id| self.closing.release(Slot(id.slot)));
        for event in self.effects.notices.drain(..) {
            let is_dropped = self.control.send(event);
            self.shard.counters_mut().add(Counter::SystemRequestsDropped, is_dropped.into());
        }
        self.links.effects.extend(self.effects.links.drain(..));
        self.serve_streams();
        self.queue_verifications(now);
        self.effects.clear();
        Ok(())
    }

    fn serve_streams(&mut self) {
        for (incident, text) in self.effects.stream_lines.drain(..) {
            match incident {
                Incident::Disk => tracing::error!("Streams: {text}"),
                Incident::Refused | Incident::Clock => tracing::warn!("Streams: {text}"),
            }
        }
        for (ticket, answer) in self.effects.stream_answers.drain(..) {
            self.stream_io.answer(ticket, answer);
        }
        self.stream_io.queue(&mut self.effects.disk);
    }
}

/// The only call into the core's event handler. Records the event if a capture is running.
#[inline]
pub(super) fn run_core(
    shard: &mut Shard,
    capture: &mut Option<Box<Recorder>>,
    now: Nanos,
    event: Event<'_>,
    effects: &mut Effects,
) {
    match capture {
        None => shard.handle(now, event, effects),
        Some(recorder) => recorder.handle(shard, now, event, effects),
    }
}
