//! The first part of the demo: the same two workloads against ringbolt and, if installed, nats-server.

use super::chart::{Chart, Series};
use crate::ab::{self, Variant};
use crate::compare::Group;
use crate::dialect::Dialect;
use crate::histogram::new_histogram;
use crate::launcher::Program;
use crate::progress::Reporter;
use crate::result::decode;
use crate::series::{self, Turn};
use crate::trial::Read;
use crate::words::say;
use crate::{interrupts, programs};
use std::io;
use std::time::Duration;

/// Two rounds in opposite order cancel a steady drift of the machine.
const ROUNDS_MAX: u32 = 2;
pub(super) const DURATION_MAX: Duration = Duration::from_secs(5);
pub(super) const WARM_UP_MAX: Duration = Duration::from_millis(500);

pub(super) struct Topic {
    pub name: &'static str,
    pub title: &'static str,
    flags: &'static str,
}

pub(super) const LATENCY: Topic = Topic {
    name: "latency",
    title: "Latency: request and reply, 64 B, one at a time",
    flags: "--workload request -p 1 -s 1 --payload 64 --closed",
};

pub(super) const THROUGHPUT: Topic = Topic {
    name: "throughput",
    title: "Throughput: 4 publishers, 4 subscribers, 128 B",
    flags: "-p 4 -s 4 --payload 128 --closed --window 2048",
};

/// The servers to measure, ringbolt first.
pub(super) fn servers() -> Result<Vec<Variant>, String> {
    let mut servers = vec![Variant { label: "ringbolt".to_owned(), ..Variant::parse("nats")? }];
    if let Some(path) = programs::on_path("nats-server") {
        say("Measuring ringbolt and nats-server over the NATS protocol, each on one core.\n");
        let server = Some((Dialect::Nats, Program::Nats { path, syncs_always: false }));
        servers.push(Variant { label: "nats-server".to_owned(), server, tuning: None });
    } else {
        say("Measuring ringbolt on one core. Put nats-server on the PATH to compare the two.\n");
    }
    Ok(servers)
}

impl Topic {
    /// Removes nats-server from `servers` if it cannot be run.
    pub fn measure(
        &self,
        read: Read,
        servers: &mut Vec<Variant>,
        rounds: u32,
        duration: Duration,
        reporter: &mut Reporter,
    ) -> Result<Vec<Group>, String> {
        let mut trial = read(self.flags)?;
        trial.workload.duration = duration.min(DURATION_MAX);
        trial.workload.warm_up = duration.min(WARM_UP_MAX);
        let labels = servers.iter().map(|server| server.label.clone());
        let mut series = series::Series::new(labels).in_rounds(rounds.min(ROUNDS_MAX)).keeping_cut_runs();
        let ended = series.run(reporter, |side, reporter| match ab::once(&trial, &servers[side], reporter) {
            Err(error) if side > 0 && !interrupts::caught() => {
                say(format_args!("Skipping {}: {error}\n", servers.remove(side).label));
                Ok(Turn::Withdrawn)
            }
            run => run.map(Turn::Ran),
        });
        series.into_groups(ended)
    }
}

pub(super) fn latency_chart(groups: &[Group]) -> io::Result<Chart> {
    let series = groups.iter().map(latencies).collect::<io::Result<_>>()?;
    Ok(Chart { title: LATENCY.title, samples: "requests", series })
}

fn latencies(group: &Group) -> io::Result<Series> {
    let mut histogram = new_histogram();
    for run in &group.runs {
        histogram.add(decode(&run.latency.response)?).map_err(io::Error::other)?;
    }
    Ok(Series::of_latencies(&group.label, histogram))
}
