//! How the work of a run was divided among the shards of ringbolt-server.

use crate::host::{Order, shard_cpu_seconds};
use crate::metrics::Metrics;
use crate::remote::Remote;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::time::Instant;

/// A shard limits the result if it works this much of the time, and this many times as much as the others.
const SATURATED: f64 = 0.85;
const UNEVEN: f64 = 1.5;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Balance {
    /// For each shard, the share of the measured time in which it worked.
    pub busy: Vec<f64>,
    /// The times are those of the threads, which also run while a shard spins for work.
    pub includes_spinning: bool,
    /// The share of connections on the CPU that received their packets, if the server tells.
    pub on_packet_cpu: Option<f64>,
}

/// The totals of all shards at one moment.
pub(crate) enum Reading {
    Metrics(Metrics),
    Threads(Instant, Vec<f64>),
}

impl Reading {
    /// Reads the metrics if their address is known, or else the threads of the server's process.
    pub fn take(admin: Option<SocketAddr>, remote: &Remote, pid: Option<u32>) -> Result<Reading, String> {
        let times = match (admin, remote.link()?.zip(remote.pids.first())) {
            (Some(admin), _) => return remote.metrics(admin).map(Reading::Metrics),
            (None, Some((link, &pid))) => link.ask(&Order::ShardTimes(pid))?,
            (None, None) => pid.map(shard_cpu_seconds).unwrap_or_default(),
        };
        Ok(Reading::Threads(Instant::now(), times))
    }

    /// `None` for a server with one shard, or of another kind.
    pub fn since(&self, before: &Reading) -> Result<Option<Balance>, String> {
        const MESSAGES: &str = "ringbolt_messages_in_total";
        let balance = match (before, self) {
            (Reading::Metrics(before), Reading::Metrics(after))
                if before.sum(MESSAGES)? >= after.sum(MESSAGES)? =>
            {
                return Err("the metrics show none of the run's messages: check --admin".to_owned());
            }
            (Reading::Metrics(before), Reading::Metrics(after)) => of_metrics(before, after),
            (Reading::Threads(began, before), Reading::Threads(ended, after)) => {
                let seconds = (*ended - *began).as_secs_f64();
                let busy = growth(before, after).iter().map(|cpu| share(*cpu, seconds)).collect();
                Balance { busy, includes_spinning: true, on_packet_cpu: None }
            }
            _ => return Ok(None),
        };
        Ok((balance.busy.len() > 1 && balance.total() > 0.0).then_some(balance))
    }
}

fn growth(before: &[f64], after: &[f64]) -> Vec<f64> {
    before.iter().zip(after).map(|(before, after)| (after - before).max(0.0)).collect()
}

fn share(part: f64, whole: f64) -> f64 {
    if whole > 0.0 { (part / whole).min(1.0) } else { 0.0 }
}

fn of_metrics(before: &Metrics, after: &Metrics) -> Balance {
    let grown = |name, label: &str| growth(&before.values(name, label), &after.values(name, label));
    let [busy, spin, sleep] = ["busy", "spin", "sleep"]
        .map(|state| grown("ringbolt_loop_seconds_total", &format!("state=\"{state}\"")));
    let times = busy.iter().zip(spin).zip(sleep).zip(grown("ringbolt_cpu_seconds_total", ""));
    // A shard that is preempted in a turn counts as busy, although it does no work.
    let busy = times.map(|(((busy, spin), sleep), cpu)| share(busy.min(cpu), busy + spin + sleep)).collect();
    // The generator's connections may be closing by the end of the run.
    let [on, off] = ["on", "off"]
        .map(|side| before.sum(&format!("ringbolt_connections_{side}_packet_cpu")).unwrap_or(0.0));
    Balance { busy, includes_spinning: false, on_packet_cpu: (on + off > 0.0).then(|| on / (on + off)) }
}

impl Balance {
    fn total(&self) -> f64 {
        self.busy.iter().sum()
    }

    fn busiest(&self) -> (usize, f64) {
        self.busy.iter().copied().enumerate().max_by(|a, b| a.1.total_cmp(&b.1)).unwrap_or_default()
    }

    /// The work of all shards over that of the busiest. It bounds the gain over one core.
    pub fn shards_used(&self) -> f64 {
        self.total() / self.busiest().1
    }

    /// Each shard's share of the work, in a line.
    pub fn shares(&self) -> String {
        let percent = |busy: &f64| format!("{:.0}", 100.0 * busy / self.total());
        let what = if self.includes_spinning { "CPU time" } else { "work" };
        format!("{what} by shard, %: {}", self.busy.iter().map(percent).collect::<Vec<_>>().join(" "))
    }

    /// A warning if one shard has no time left while the others have.
    pub fn limit(&self) -> Option<String> {
        let (shard, busy) = self.busiest();
        let others = (self.total() - busy) / (self.busy.len() as f64 - 1.0);
        let (verb, advice) = match self.includes_spinning {
            true => ("may limit", "that includes spinning, which --admin tells from work"),
            false => ("limits", "one connection, subject or stream has too much of the load"),
        };
        (busy >= SATURATED && busy >= UNEVEN * others).then(|| {
            format!(
                "shard {shard} {verb} the result: it was busy {:.0} % of the time and the others {:.0} %; \
                 {advice}",
                100.0 * busy,
                100.0 * others
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balance(busy: &[f64]) -> Balance {
        Balance { busy: busy.to_vec(), includes_spinning: false, on_packet_cpu: None }
    }

    #[test]
    fn a_shard_limits_the_result_only_if_it_is_saturated_and_the_others_are_not() {
        assert_eq!(balance(&[0.95, 0.9, 0.9]).limit(), None);
        assert_eq!(balance(&[0.6, 0.0]).limit(), None);
        let uneven = balance(&[0.25, 1.0, 0.5, 0.25]);
        let warning = uneven.limit().expect("a warning");
        assert!(
            warning.starts_with("shard 1 limits the result: it was busy 100 % of the time and the others 33")
        );
        assert_eq!((uneven.shards_used(), uneven.shares().as_str()), (2.0, "work by shard, %: 12 50 25 12"));
    }
}
