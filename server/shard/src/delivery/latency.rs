//! Follows sampled deliveries through their outboxes until the kernel has taken them.

use super::outbox::Outbox;
use crate::base::ids::{ConnectionId, HashSeed, Nanos};
use crate::base::lanes::{LANES, Lane};
use crate::monitoring::latency::LatencyHistogram;
use crate::monitoring::sampling::Sampler;

/// More than all lanes sample in [`AGE_NANOS_MAX`] under steady load.
const PROBES_MAX: usize = 2048;
/// An older probe belongs in the last bucket. It is recorded at once, since its subscriber may never read.
const AGE_NANOS_MAX: u64 = 1_000_000_000;

/// A sampled delivery that has not been sent.
#[derive(Debug)]
struct Probe {
    connection: ConnectionId,
    lane: Lane,
    received: Nanos,
    weight: u64,
    /// The queued bytes of the lane up to the end of the message, or `None` once it is being sent.
    position: Option<usize>,
}

#[derive(Debug)]
pub struct Latency {
    pub histograms: [LatencyHistogram; LANES],
    /// The time until streams answer a publish: those with one replica, and those with several.
    pub publishes: [LatencyHistogram; 2],
    samplers: [Sampler; LANES],
    probes: Vec<Probe>,
}

impl Latency {
    pub fn new(seed: HashSeed) -> Latency {
        let samplers = Lane::ALL.map(|_| Sampler::new(seed));
        Latency {
            histograms: Default::default(),
            publishes: Default::default(),
            samplers,
            probes: Vec::with_capacity(PROBES_MAX),
        }
    }

    /// Counts queued messages. If this returns true, the caller must call [`Latency::follow`].
    #[inline(always)]
    pub fn is_due(&mut self, lane: Lane, messages: u64) -> bool {
        self.samplers[lane as usize].is_due(messages)
    }

    /// Starts to follow the last message in a lane.
    #[cold]
    #[inline(never)]
    pub fn follow(&mut self, connection: ConnectionId, outbox: &mut Outbox, lane: Lane, received: Nanos) {
        let weight = self.samplers[lane as usize].take();
        if self.probes.len() < PROBES_MAX {
            let position = Some(outbox.lane_bytes()[lane as usize]);
            self.probes.push(Probe { connection, lane, received, weight, position });
            outbox.has_probes = true;
        }
    }

    /// Advances the probes of an outbox whose lanes held `before`. The difference was dropped unless it
    /// `is_sent`.
    #[cold]
    pub fn advance(&mut self, id: ConnectionId, outbox: &Outbox, before: [usize; LANES], is_sent: bool) {
        let after = outbox.lane_bytes();
        self.probes.retain_mut(|probe| {
            let Some(position) = probe.position.filter(|_| probe.connection == id) else { return true };
            let removed = before[probe.lane as usize] - after[probe.lane as usize];
            probe.position = (position > removed).then(|| position - removed);
            is_sent || probe.position.is_some()
        });
    }

    /// Records the probes of a completed send.
    #[cold]
    #[inline(never)]
    pub fn sent(&mut self, id: ConnectionId, outbox: &mut Outbox, now: Nanos) {
        self.record(now, |probe| probe.connection == id && probe.position.is_none());
        outbox.has_probes = self.probes.iter().any(|probe| probe.connection == id);
    }

    /// Forgets the probes of an outbox that is discarded.
    pub fn forget(&mut self, id: ConnectionId, outbox: &mut Outbox) {
        if std::mem::take(&mut outbox.has_probes) {
            self.probes.retain(|probe| probe.connection != id);
        }
    }

    pub fn tick(&mut self, now: Nanos) {
        self.samplers.iter_mut().for_each(|sampler| _ = sampler.tick());
        self.record(now, |probe| now.since(probe.received) > AGE_NANOS_MAX);
    }

    fn record(&mut self, now: Nanos, is_done: impl Fn(&Probe) -> bool) {
        for probe in self.probes.extract_if(.., |probe| is_done(probe)) {
            self.histograms[probe.lane as usize].observe(now.since(probe.received), probe.weight);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::buffer_pool::BufferPool;
    use super::*;
    use crate::event::Dialect;
    use crate::limits::Shares;

    const ID: ConnectionId = ConnectionId::NOBODY;
    /// One send of an outbox with several lanes.
    const BYTES: usize = 64 << 10;

    fn queue(lanes: &[Lane]) -> (Latency, Outbox, BufferPool) {
        let (mut latency, mut outbox) = (Latency::new(HashSeed::new(1)), Outbox::new(Dialect::Nats));
        let mut pool = BufferPool::new(4, BYTES);
        for &lane in lanes {
            outbox.tail_in(lane, BYTES, BYTES, &mut pool).resize(BYTES, 0);
            let _notify = outbox.wrote_in(lane, BYTES);
            assert!(latency.is_due(lane, 1));
            latency.follow(ID, &mut outbox, lane, Nanos(0));
        }
        (latency, outbox, pool)
    }

    #[test]
    fn a_message_is_timed_by_the_send_that_carries_it() {
        let (mut latency, mut outbox, mut pool) = queue(&[Lane::Normal, Lane::Low, Lane::Normal, Lane::High]);
        for now in [1, 10, 100, 1000].map(Nanos) {
            let before = outbox.lane_bytes();
            assert_eq!(outbox.take(now, &Shares([0; LANES]), &mut Vec::new()), BYTES);
            latency.advance(ID, &outbox, before, true);
            latency.sent(ID, &mut outbox, now);
            let _notify = outbox.sent(now, &mut pool);
        }
        assert_eq!(latency.histograms.map(|lane| lane.sum_nanos), [0, 1, 110, 1000, 0]);
        assert!(!outbox.has_probes);
    }

    #[test]
    fn an_unread_message_counts_as_slow_unless_its_connection_closed() {
        for is_closed in [false, true] {
            let (mut latency, mut outbox, _) = queue(&[Lane::Critical]);
            latency.tick(Nanos(AGE_NANOS_MAX));
            if is_closed {
                latency.forget(ID, &mut outbox);
            }
            latency.tick(Nanos(AGE_NANOS_MAX + 1));
            assert_eq!(latency.histograms[0].counts.last(), Some(&u64::from(!is_closed)));
        }
    }
}
