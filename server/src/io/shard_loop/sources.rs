//! The sources of work of the event loop.
//!
//! One list gives their order in a turn, decides whether the shard may sleep, and sets the sleep timeout.
//! To add a source, implement [`Source`] and put it in the list.

use super::ShardLoop;
use crate::io::platform::Platform;
use ringbolt_shard::{Event, Nanos, StreamsEvent, TICK_NANOS};
use std::io;

/// Expands `$body` once per source, in turn order, so that every call is static.
macro_rules! for_each_source {
    (|$source:ident| $body:expr) => {
        for_each_source!($source, $body;
            Commands Mail ControlPlane DeferredWork LayerTimeouts LayerInput Completions
            Backlogs HandOvers NewConnections MeshInput Credentials Tick TlsHandshakes Closes
            Dials
            Streams MeshOutput Outboxes DiskOperations Receives
        )
    };
    ($source:ident, $body:expr; $($name:ident)*) => {
        $({ let $source = $name; $body; })*
    };
}

trait Source<P: Platform> {
    /// Whether there is work that no completion will announce. The shard does not sleep while there is.
    fn is_ready(&self, _: &ShardLoop<P>) -> bool {
        false
    }

    /// When the source needs a turn even if nothing else happens.
    fn deadline(&self, _: &ShardLoop<P>) -> Option<Nanos> {
        None
    }

    #[inline]
    fn is_due(&self, state: &ShardLoop<P>, now: Nanos) -> bool {
        self.is_ready(state) || self.deadline(state).is_some_and(|deadline| deadline <= now)
    }

    /// Keep this check cheap: most turns skip most sources, and after a sleep their code is not cached.
    #[inline]
    fn should_run(&self, state: &ShardLoop<P>, now: Nanos) -> bool {
        self.is_due(state, now)
    }

    /// Does a bounded amount of work, and returns whether that makes the turn a busy one. `worked` is true if
    /// an earlier source has done so.
    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, worked: bool) -> io::Result<bool>;
}

impl<P: Platform> ShardLoop<P> {
    #[inline]
    pub(super) fn run_sources(&mut self, now: Nanos) -> io::Result<bool> {
        let mut worked = false;
        for_each_source!(|source| worked |= source.should_run(self, now) && source.run(self, now, worked)?);
        Ok(worked)
    }

    /// Whether there is work that no completion will announce.
    pub fn has_work(&self) -> bool {
        let mut is_ready = false;
        for_each_source!(|source| is_ready = is_ready || source.is_ready(self));
        is_ready
    }

    pub(super) fn sleep_nanos_max(&self, now: Nanos) -> u64 {
        let mut until = Nanos(now.0 + TICK_NANOS);
        for_each_source!(|source| until = source.deadline(self).map_or(until, |due| due.min(until)));
        until.since(now).max(1)
    }
}

/// Reload, shutdown and admin queries. They precede mesh input, because a batch may depend on settings that
/// were published before it was sent.
struct Commands;

impl<P: Platform> Source<P> for Commands {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.commands.has_pending()
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.apply_commands(now).map(|()| false)
    }
}

/// The control records of other shards. Unless they are urgent, they wait for a turn that has another cause.
struct Mail;

impl<P: Platform> Source<P> for Mail {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.mesh.has_urgent_mail()
    }

    fn should_run(&self, state: &ShardLoop<P>, _: Nanos) -> bool {
        state.mesh.has_mail() || self.is_ready(state)
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        let is_urgent = self.is_ready(state);
        state.empty_mailboxes(now).map(|()| is_urgent)
    }
}

/// Auth results, system messages and rate leases.
struct ControlPlane;

impl<P: Platform> Source<P> for ControlPlane {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.control.has_pending()
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.apply_control_commands(now).map(|()| true)
    }
}

/// Work that the core left for a later turn, and its timers.
struct DeferredWork;

impl<P: Platform> Source<P> for DeferredWork {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.shard.is_behind()
    }

    fn deadline(&self, state: &ShardLoop<P>) -> Option<Nanos> {
        state.shard.due()
    }

    fn should_run(&self, _: &ShardLoop<P>, _: Nanos) -> bool {
        true
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        let is_pending = self.is_due(state, now);
        if state.timers.schedule_deferred(is_pending, state.sends.have_backlog()) {
            state.handle(now, Event::Continue)?;
        }
        Ok(is_pending)
    }
}

/// TLS and WebSocket deadlines.
struct LayerTimeouts;

impl<P: Platform> Source<P> for LayerTimeouts {
    fn deadline(&self, state: &ShardLoop<P>) -> Option<Nanos> {
        state.layers.due()
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.expire_layers(now).map(|()| false)
    }
}

/// TLS and WebSocket input that an earlier turn had no time for.
struct LayerInput;

impl<P: Platform> Source<P> for LayerInput {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.layers.have_backlog()
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.poll_layers(now)
    }
}

/// Finished I/O. A completion ends the sleep by itself.
struct Completions;

impl<P: Platform> Source<P> for Completions {
    fn should_run(&self, _: &ShardLoop<P>, _: Nanos) -> bool {
        true
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.completions(now)
    }
}

/// Connections that wait in the kernel, if shards give each other what they accept.
struct Backlogs;

impl<P: Platform> Source<P> for Backlogs {
    fn deadline(&self, state: &ShardLoop<P>) -> Option<Nanos> {
        state.hand_overs.as_ref().filter(|own| !own.backlogs.is_empty()).map(|own| own.accepts_from)
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.accept_backlog(now).map(|()| true)
    }
}

/// Sockets that other shards have accepted for this one.
struct HandOvers;

impl<P: Platform> Source<P> for HandOvers {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.hand_overs.as_ref().is_some_and(|own| {
            own.endpoint.has_inbound() || !own.held.is_empty() && !state.listeners.accepts_only_routes
        })
    }

    fn run(&self, state: &mut ShardLoop<P>, _: Nanos, _: bool) -> io::Result<bool> {
        state.receive_hand_overs().map(|()| true)
    }
}

struct NewConnections;

impl<P: Platform> Source<P> for NewConnections {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.admission.has_accepted()
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.start_accepted(now).map(|()| true)
    }
}

struct MeshInput;

impl<P: Platform> Source<P> for MeshInput {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.mesh.has_inbound()
    }

    fn should_run(&self, _: &ShardLoop<P>, _: Nanos) -> bool {
        true
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.receive_batches(now)
    }
}

/// Queued jobs do not prevent sleep: a worker wakes the shard when it has finished one.
struct Credentials;

impl<P: Platform> Source<P> for Credentials {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.verifications.has_results()
    }

    fn should_run(&self, state: &ShardLoop<P>, _: Nanos) -> bool {
        self.is_ready(state) || state.verifications.has_queued()
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.finish_verifications(now).map(|()| false)
    }
}

struct Tick;

impl<P: Platform> Source<P> for Tick {
    fn deadline(&self, state: &ShardLoop<P>) -> Option<Nanos> {
        Some(state.timers.next_tick())
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.tick(now).map(|()| false)
    }
}

/// Key exchange and certificate checks. [`LayerInput`] keeps the shard awake for them.
struct TlsHandshakes;

impl<P: Platform> Source<P> for TlsHandshakes {
    fn should_run(&self, state: &ShardLoop<P>, _: Nanos) -> bool {
        state.layers.handshakes_waiting() > 0
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, worked: bool) -> io::Result<bool> {
        state.handshake_step(now, !worked)
    }
}

struct Closes;

impl<P: Platform> Source<P> for Closes {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.closing.is_ready()
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.report_closed(now)?;
        state.close_released().map(|()| true)
    }
}

/// Dials and signatures that the core has asked for.
struct Dials;

impl<P: Platform> Source<P> for Dials {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        !state.links.effects.is_empty()
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.apply_link_effects(now).map(|()| false)
    }
}

struct Streams;

impl<P: Platform> Source<P> for Streams {
    fn deadline(&self, state: &ShardLoop<P>) -> Option<Nanos> {
        state.shard.streams_due()
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.handle(now, Event::Streams(StreamsEvent::Turn)).map(|()| true)
    }
}

struct MeshOutput;

impl<P: Platform> Source<P> for MeshOutput {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.mesh.can_flush(|shard| state.shard.has_control(shard))
            || state.mesh.has_pending() && state.shard.has_confirmations()
    }

    fn should_run(&self, state: &ShardLoop<P>, _: Nanos) -> bool {
        state.mesh.has_pending()
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.send_batches(now).map(|()| false)
    }
}

struct Outboxes;

impl<P: Platform> Source<P> for Outboxes {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        !state.sends.is_empty()
    }

    fn should_run(&self, _: &ShardLoop<P>, _: Nanos) -> bool {
        true
    }

    fn run(&self, state: &mut ShardLoop<P>, now: Nanos, _: bool) -> io::Result<bool> {
        state.send_outboxes(now).map(|()| false)
    }
}

/// A flush starts within the system call that submits it, so it would delay the sends that follow it.
struct DiskOperations;

impl<P: Platform> Source<P> for DiskOperations {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.stream_io.has_queued()
    }

    fn run(&self, state: &mut ShardLoop<P>, _: Nanos, _: bool) -> io::Result<bool> {
        state.stream_io.begin_queued(&mut state.ring).map(|()| true)
    }
}

/// Receives follow the sends: the kernel copies in submission order, so output leaves first and while cached.
struct Receives;

impl<P: Platform> Source<P> for Receives {
    fn is_ready(&self, state: &ShardLoop<P>) -> bool {
        state.quotas.has_waiting() || state.must_shrink_receives()
    }

    fn should_run(&self, _: &ShardLoop<P>, _: Nanos) -> bool {
        true
    }

    fn run(&self, state: &mut ShardLoop<P>, _: Nanos, worked: bool) -> io::Result<bool> {
        if worked {
            state.fit_window();
        }
        if state.quotas_are_due() {
            state.grant_quotas()?;
        }
        Ok(false)
    }
}
