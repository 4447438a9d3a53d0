//! CPU time, memory and activity, read from /proc.

use super::processes::{cpu_nanos, field, read, threads};
use serde::{Deserialize, Serialize};
use std::io;

/// Clock ticks a second in /proc/PID/stat: USER_HZ is 100 on every Linux that runs io_uring.
const TICKS_A_SECOND: f64 = 100.0;

/// CPU time and memory of a process.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct ProcessUsage {
    pub cpu_seconds: f64,
    pub resident_bytes: u64,
    /// The exact CPU time of the threads that still exist, or 0.
    pub thread_seconds: f64,
    /// How far `cpu_seconds` may be off, if `thread_seconds` is known.
    pub error_seconds: f64,
}

/// Interrupts and context switches of the whole machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Activity {
    pub interrupts: u64,
    pub context_switches: u64,
}

impl ProcessUsage {
    pub fn read(pid: u32) -> io::Result<ProcessUsage> {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
        let usage = parse(&stat).ok_or_else(|| io::Error::other("unexpected format of /proc/PID/stat"))?;
        // Threads that ended, like io_uring's workers, are only in the ticks of /proc/PID/stat.
        let nanos: Option<u64> = threads(pid).iter().map(|thread| cpu_nanos(thread)).sum();
        let Some(thread_seconds) = nanos.filter(|&nanos| nanos > 0).map(|nanos| nanos as f64 / 1e9) else {
            return Ok(usage);
        };
        // User and system time are each rounded down to a tick.
        let (cpu_seconds, error_seconds) = (thread_seconds.max(usage.cpu_seconds), 2.0 / TICKS_A_SECOND);
        Ok(ProcessUsage { cpu_seconds, thread_seconds, error_seconds, ..usage })
    }

    pub fn plus(mut self, other: ProcessUsage) -> ProcessUsage {
        ringbolt_driver::add!(self, other, cpu_seconds resident_bytes thread_seconds error_seconds);
        self
    }

    /// CPU time since then, and memory now. The ticks count only where they show threads that have ended.
    pub fn since(&self, before: &ProcessUsage) -> ProcessUsage {
        let at_least = (self.cpu_seconds - before.cpu_seconds - self.error_seconds).max(0.0);
        ProcessUsage { cpu_seconds: at_least.max(self.thread_seconds - before.thread_seconds), ..*self }
    }
}

fn parse(stat: &str) -> Option<ProcessUsage> {
    // The name in parentheses may contain anything: fields are counted behind it.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let number = |place: usize| fields.get(place)?.parse::<u64>().ok();
    let (user, system, pages) = (number(11)?, number(12)?, number(21)?);
    let cpu_seconds = (user + system) as f64 / TICKS_A_SECOND;
    Some(ProcessUsage {
        cpu_seconds,
        resident_bytes: pages * rustix::param::page_size() as u64,
        ..ProcessUsage::default()
    })
}

impl Activity {
    /// Since boot.
    pub fn now() -> Activity {
        let stat = read("/proc/stat").unwrap_or_default();
        let first =
            |name| field(&stat, name).and_then(|rest| rest.split(' ').next()?.parse().ok()).unwrap_or(0);
        Activity { interrupts: first("intr"), context_switches: first("ctxt") }
    }

    pub fn since(&self, before: &Activity) -> Activity {
        Activity {
            interrupts: self.interrupts.saturating_sub(before.interrupts),
            context_switches: self.context_switches.saturating_sub(before.context_switches),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_ended_earlier_does_not_make_the_time_coarse() {
        let at = |cpu_seconds, thread_seconds| ProcessUsage {
            cpu_seconds,
            thread_seconds,
            error_seconds: 0.02,
            resident_bytes: 0,
        };
        let used = |after: ProcessUsage| (after.since(&at(5.0, 4.0)).cpu_seconds * 1e3).round();
        assert_eq!([at(5.01, 4.019), at(5.03, 4.019), at(5.5, 4.019)].map(used), [19.0, 19.0, 480.0]);
    }

    #[test]
    fn a_process_name_with_blanks_and_parentheses_is_passed_over() {
        let stat = "42 (a b) c) S 1 1 1 0 -1 4194560 1 0 0 0 150 50 0 0 20 0 3 0 100 1000 25 1 1";
        let usage = parse(stat).expect("a stat line");
        assert!((usage.cpu_seconds - 2.0).abs() < 1e-9);
        assert_eq!(usage.resident_bytes, 25 * rustix::param::page_size() as u64);
    }

    #[test]
    fn the_own_process_can_be_read() {
        let usage = ProcessUsage::read(std::process::id()).expect("own stat");
        assert!(usage.resident_bytes > 0);
    }
}
