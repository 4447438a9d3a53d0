//! The systems that take part in a row, each as a trial, and the targets by which those of streams compare.

use super::figures::Entry;
use super::rows::{Aim, Figure, Row};
use crate::check::check;
use crate::dialect::Dialect;
use crate::launcher::Program;
use crate::streams::Bound;
use crate::transport::Transport;
use crate::trial::Trial;
use std::path::PathBuf;

/// Messages a frame, where batches are compared.
const BATCH: u32 = 256;
const PLAIN: &str = "ringbolt, NATS, plain TCP";
const LAZY: &str = "nats-server, default";
const ALWAYS: &str = "nats-server, always";
const BALANCED: &str = "ringbolt, always, balanced";
const SPINNING: &str = "ringbolt, always, latency";

#[derive(clap::Args, Debug)]
pub struct ProgramArgs {
    /// Path of the nats-server executable
    #[arg(long, value_name = "PATH", help_heading = "Peers")]
    nats_server: Option<PathBuf>,
    /// Path of the redis-server executable
    #[arg(long, value_name = "PATH", help_heading = "Peers")]
    redis_server: Option<PathBuf>,
    /// Path of the mosquitto executable
    #[arg(long, value_name = "PATH", help_heading = "Peers")]
    mosquitto: Option<PathBuf>,
}

impl ProgramArgs {
    /// Those that can run a row of messages. The first is what the others are compared with.
    pub fn of_messages(&self, row: &Row, trial: &Trial) -> Vec<Trial> {
        let transport = &trial.workload.transport;
        let waits: &[&str] = match (transport.is_plain(), row.figure) {
            (true, Figure::P50) => &["balanced", "latency"],
            (true, _) | (false, Figure::P50) => &["balanced"],
            // A shard that waits for the generator's TLS would count its spinning.
            (false, _) => &["efficient"],
        };
        let ringbolt = |wait: &str| Program::ringbolt(&format!("--wait {wait}"));
        let nats = self.nats_server.clone().map(|path| Program::Nats { path, syncs_always: false });
        let mut systems = Vec::from_iter(nats.map(|nats| trial.on("nats-server", nats, Dialect::Nats)));
        for wait in waits {
            systems.push(trial.on(&format!("ringbolt, NATS, {wait}"), ringbolt(wait), Dialect::Nats));
            let native = trial.on(&format!("ringbolt, native, {wait}"), ringbolt(wait), Dialect::Native);
            systems.extend(transport.is_plain().then_some(native));
        }
        let (mut batches, mut plain) = (trial.clone(), trial.clone());
        (batches.workload.batch, plain.workload.transport) = (BATCH, Transport::default());
        let (is_plain, has_accounts) = (transport.is_plain(), transport.production);
        let (has_batches, has_relay) =
            (matches!(row.aims, [Aim::Batches]), trial.workload.stalled == 0 && !has_accounts);
        let (relay, framed) =
            (|spins| Some(Program::Relay { spins }), format!("ringbolt, native, {BATCH} a frame"));
        let others = [
            (framed.as_str(), &batches, Some(ringbolt("balanced")), Dialect::Native, has_batches),
            (PLAIN, &plain, Some(ringbolt(waits[0])), Dialect::Nats, !is_plain && !has_accounts),
            ("limit, sleeping", &plain, relay(false), Dialect::Raw, has_relay),
            ("limit, spinning", &plain, relay(true), Dialect::Raw, has_relay && waits.len() > 1),
            ("Redis", trial, self.redis_server.clone().map(Program::Redis), Dialect::Redis, is_plain),
            ("Mosquitto", trial, self.mosquitto.clone().map(Program::Mosquitto), Dialect::Mqtt, is_plain),
        ];
        for (name, trial, program, dialect, is_wanted) in others {
            systems.extend(program.filter(|_| is_wanted).map(|program| trial.on(name, program, dialect)));
        }
        // Not every dialect has every workload.
        systems.retain(|system| check(&system.workload).is_ok());
        systems
    }

    /// ringbolt, always synced, beside nats-server by default and always synced.
    pub fn of_streams(&self, row: &Row, trial: &Trial) -> Vec<Trial> {
        let has = |is_wanted: fn(&Aim) -> bool| row.aims.iter().any(is_wanted);
        let nats = |syncs_always| self.nats_server.clone().map(|path| Program::Nats { path, syncs_always });
        let ringbolt = |wait| {
            Some(Program::ringbolt(&format!("--streams-sync always --wait {wait} --admin 127.0.0.1:0")))
        };
        let systems = [
            (LAZY, nats(false), !has(|aim| matches!(aim, Aim::Checkpoints(_)))),
            (ALWAYS, nats(true), has(|aim| matches!(aim, Aim::Always(_)))),
            (BALANCED, ringbolt("balanced"), true),
            (SPINNING, ringbolt("latency"), has(|aim| matches!(aim, Aim::LazySpinning(_)))),
        ];
        let wanted = systems.into_iter().filter(|(_, _, is_wanted)| *is_wanted);
        wanted.filter_map(|(name, program, _)| Some(trial.on(name, program?, Dialect::Nats))).collect()
    }
}

/// What was found beside the target, if the aim has one.
pub fn judge(
    aim: Aim,
    figure: Figure,
    entries: &[Entry],
    sync_micros: f64,
    slowdown: Option<f64>,
) -> Option<String> {
    let of = |label: &str| entries.iter().find(|entry| entry.system == label && entry.failed.is_empty());
    let better = |one, than| of(one)?.ratio(figure, of(than)?);
    let (what, found, bound) = match aim {
        Aim::Batches => return None,
        Aim::Lazy(times) => {
            ("speedup over nats-server's default", better(BALANCED, LAZY), Bound::AtLeast(times))
        }
        Aim::LazySpinning(times) => {
            ("speedup with --wait latency", better(SPINNING, LAZY), Bound::AtLeast(times))
        }
        Aim::Always(bound) if figure == Figure::P50 => {
            ("p50 relative to nats-server with sync always", better(ALWAYS, BALANCED), bound)
        }
        Aim::Always(bound) => {
            ("rate relative to nats-server with sync always", better(BALANCED, ALWAYS), bound)
        }
        Aim::Disk => {
            let p50 = of(BALANCED).and_then(|entry| entry.p50_micros).map(|p50| p50.median);
            ("p50 in µs (limit: 1.5 disk syncs + 30 µs)", p50, Bound::AtMost(1.5 * sync_micros + 30.0))
        }
        Aim::Checkpoints(times) => {
            ("p99 during checkpoints relative to outside", slowdown, Bound::AtMost(times))
        }
    };
    Some(format!("{what}: {}", found.map_or("not measured".to_owned(), |found| bound.verdict(found))))
}

#[cfg(test)]
mod tests {
    use super::super::figures::Spread;
    use super::*;

    #[test]
    fn a_rate_must_be_high_and_a_latency_low() {
        let entries = [(LAZY, 100.0), (ALWAYS, 400.0), (BALANCED, 200.0)].map(|(label, figure)| {
            let spread = Spread::over(&[figure], |&figure| Some(figure));
            Entry { rate_per_second: spread, p50_micros: spread, ..Entry::of(label, &[], &[]) }
        });
        for (aim, figure, end) in [
            (Aim::Lazy(1.5), Figure::Rate, "2.00, target ≥ 1.5: met"),
            (Aim::Lazy(1.5), Figure::P50, "0.50, target ≥ 1.5: MISSED"),
            (Aim::Always(Bound::AtLeast(1.0)), Figure::Rate, "0.50, target ≥ 1.0: MISSED"),
            (Aim::Always(Bound::AtMost(0.6)), Figure::P50, "0.50, target ≤ 0.6: met"),
            (Aim::Disk, Figure::P50, "200.00, target ≤ 180.0: MISSED"),
            (Aim::LazySpinning(3.0), Figure::P50, "not measured"),
        ] {
            let verdict = judge(aim, figure, &entries, 100.0, None).expect("a target");
            assert!(verdict.ends_with(end), "{verdict}");
        }
    }
}
