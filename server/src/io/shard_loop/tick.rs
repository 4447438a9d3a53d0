//! Periodic work: timeouts, the wall clock, counters and recovery from a stall.

use super::ShardLoop;
use crate::io::platform::{Platform, Ring, WorkKind};
use crate::io::telemetry::profile::Profile;
use ringbolt_ring::Wait;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Event, Nanos};
use std::io;

/// The core is notified when the wall clock has moved by more than this.
const CLOCK_NANOS_MAX: u64 = 10_000_000;

impl<P: Platform> ShardLoop<P> {
    #[cold]
    #[inline(never)]
    pub(super) fn tick(&mut self, now: Nanos) -> io::Result<()> {
        self.timers.tick(now);
        self.ring.tick();
        self.read_wall_clock(now)?;
        self.handle(now, Event::Tick)?;
        self.expire_openings(now)?;
        self.close_excess(now)?;
        self.expire_closes(now)?;
        self.listeners.accepts_only_routes = self.shard.is_starting();
        self.listeners.arm(&mut self.ring)?;
        self.fit_window();
        self.publish_counters();
        self.publish_load(now);
        self.publish_profile();
        self.usage.trim_memory(self.shard.memory_bytes() + self.layers.bytes(), self.shard.is_behind());
        self.close_revoked(now)?;
        self.log.tick();
        Ok(())
    }

    #[cold]
    pub(super) fn recover_from_stall(&mut self, now: Nanos, stall_nanos: u64) -> io::Result<()> {
        self.layers.extend_deadlines(stall_nanos);
        // The tick is postponed, and until then the other shards would pass this one over.
        self.commands.loads().publish(self.shard.id(), now, self.usage.load);
        if self.timers.try_postpone_tick(now) {
            self.read_wall_clock(now)?;
            self.ring.turn(Wait::Poll)?;
        }
        Ok(())
    }

    /// Message deadlines use the wall clock, which can be set while the server runs.
    fn read_wall_clock(&mut self, now: Nanos) -> io::Result<()> {
        let epoch = self.platform.unix_epoch_nanos();
        if epoch.abs_diff(self.shard.unix_epoch_nanos()) > CLOCK_NANOS_MAX {
            self.shard.add_sleep(self.platform.take_sleep());
            self.handle(now, Event::ClockSet(epoch))?;
        }
        if self.shard.id() == 0 {
            self.platform.share_agreed_time(now, self.shard.agreed_unix_nanos(now));
        }
        Ok(())
    }

    /// Tells the other shards how busy this one is. Shard 0 places streams and dials by that.
    fn publish_load(&mut self, now: Nanos) {
        self.stopwatch.set_thread_times(self.platform.thread_times());
        self.usage.measure_load(now, &self.stopwatch.times);
        let (loads, own) = (self.commands.loads(), self.shard.id());
        loads.publish(own, now, self.usage.load);
        if own == 0 {
            self.shard.set_busy_shards(loads.strained(now, own, self.shard.limits().shards).busy);
        }
    }

    fn publish_profile(&mut self) {
        let Some(mut report) = self.usage.shared.try_report() else { return };
        let limits = self.shard.limits();
        report.profile = Profile {
            latency: *self.shard.latency(),
            publishes: *self.shard.publish_latency(),
            times: self.stopwatch.times,
            load: self.usage.load,
            memory_bytes_max: limits.memory_bytes_max as u64,
            connections_max: self.admission.connections_limit(limits.shards) as u64,
        };
        self.shard.traffic_mut().hand_over(&mut report.traffic);
        self.shard.counters_mut().drops.hand_over(&mut report.drops);
        if report.stalls.is_empty() {
            report.stalls.append(&mut self.stopwatch.stalls);
        }
    }

    pub(super) fn publish_counters(&mut self) {
        self.shard.refresh_gauges();
        let (free, fill_bytes) = (u64::from(self.ring.buffers_free()), self.quotas.fill_bytes());
        let counters = self.shard.counters_mut();
        counters.set(Counter::ReceiveBuffers, self.ring.buffers_total().into());
        counters.set(Counter::ReceiveBuffersFree, free);
        counters.set(Counter::ReceiveFillBytes, fill_bytes as u64);
        counters.set(Counter::TlsHandshakesWaiting, self.layers.handshakes_waiting() as u64);
        counters.set(Counter::Unadmitted, self.admission.unadmitted() as u64);
        counters.set(Counter::LayersBytes, self.layers.bytes() as u64);
        let [off, on] = self.hand_overs.as_ref().map_or([0; 2], |own| own.by_packet_cpu);
        counters.set(Counter::ConnectionsOffPacketCpu, off);
        counters.set(Counter::ConnectionsOnPacketCpu, on);
        self.ring.report(counters);
        for kind in WorkKind::ALL {
            counters.set(kind.waiting(), self.verifications.waiting(kind) as u64);
        }
        if let Some(recorder) = &self.capture {
            counters.set(Counter::Capturing, u64::from(recorder.is_running()));
            counters.set(Counter::CaptureBytes, recorder.bytes());
        }
        self.usage.publish(counters);
    }
}
