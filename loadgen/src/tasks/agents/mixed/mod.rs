//! Tasks as an application uses them: many capabilities, tenants, sizes and kinds, with retention running.

mod callers;
mod script;
mod workers;

use super::history::{History, Progress};
use super::rig::{Figures, JOBS, Rig};
use crate::engine::Pacer;
use crate::histogram::quantile;
use crate::link::PATIENCE;
use crate::tasks::plan::Mix;
use crate::tasks::queue::create_tasks;
use crate::workload::Pacing;
use crate::workload::Ramp;
use callers::Callers;
use script::Script;
use std::time::{Duration, Instant};
use workers::{TASKS_MAX, Workers};

/// A task needs several answers in a row, for each of which a disk may stall.
const TASK_PATIENCE: Duration = PATIENCE.saturating_mul(3);
/// The suspended tasks that are woken at a time, at the end.
const WAKE_WINDOW: usize = 256;

struct Run<'r, 'p> {
    rig: &'r mut Rig<'p>,
    callers: Callers<'r>,
    workers: Workers<'r>,
    began: Instant,
    /// None in a closed loop.
    pacer: Option<Pacer>,
}

pub fn measure(rig: &mut Rig<'_>, mix: &Mix, history: &mut History) -> Result<Figures, String> {
    let (plan, servers) = (rig.plan, rig.servers);
    let (script, progress) = (Script::new(mix), Progress::default());
    let workload = rig.workload;
    create_tasks(plan, mix.max_age, &script.capabilities, &servers.nodes)?;
    rig.serve(&script.capabilities, plan.prefetch as usize)?;
    let mut run = Run {
        rig,
        callers: Callers::new(&script, &progress),
        workers: Workers::new(&script, &progress),
        began: Instant::now(),
        pacer: mix.rate.map(|rate| Pacer::new(Ramp::constant(rate), 1.0, true, 0x9e37_79b9_7f4a_7c15)),
    };
    run.submit_for(workload.warm_up)?;
    run.callers.latency.reset();
    history.record(servers, &progress, workload.duration, |time| run.submit_for(time))?;
    run.settle()?;
    if run.callers.submitted == 0 {
        return Err("no task was submitted: raise --rate or --duration".to_owned());
    }

    let mut figures = history.figures();
    for (label, share) in [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)] {
        let nanos = quantile(&run.callers.latency, share);
        figures.extend(nanos.map(|nanos| (format!("plain_call_{label}_micros"), nanos as f64 / 1e3)));
    }
    if !run.callers.latency.is_empty() {
        figures.push(("plain_call_max_micros".to_owned(), run.callers.latency.max() as f64 / 1e3));
    }
    for (kind, &count) in &run.callers.finished {
        figures.push((format!("checked_{kind:?}").to_lowercase(), count as f64));
    }
    Ok(figures)
}

impl Run<'_, '_> {
    fn submit_for(&mut self, time: Duration) -> Result<(), String> {
        let end = self.began.elapsed().saturating_add(time);
        loop {
            let now = self.began.elapsed().min(end);
            while let Some(due) = self.next_due(now) {
                if self.callers.submitted == TASKS_MAX {
                    return Err(format!("a run has at most {TASKS_MAX} tasks"));
                }
                self.callers.submit(self.began + due, self.rig.caller(self.callers.submitted as usize));
            }
            if now == end {
                return Ok(());
            }
            let wake = self.pacer.as_ref().map_or(end, |pacer| Duration::from_nanos(pacer.next()).min(end));
            self.turn(wake.saturating_sub(self.began.elapsed()))?;
        }
    }

    fn next_due(&mut self, now: Duration) -> Option<Duration> {
        let Some(pacer) = &mut self.pacer else {
            let open = self.callers.open() as u64;
            return matches!(self.rig.workload.pacing, Pacing::Closed { window } if open < window.into())
                .then_some(now);
        };
        loop {
            let due = Some(Duration::from_nanos(pacer.next())).filter(|&due| due <= now)?;
            if pacer.advance() {
                return Some(due);
            }
        }
    }

    /// Wakes the tasks that have stayed suspended, and waits for every result and confirmation.
    fn settle(&mut self) -> Result<(), String> {
        loop {
            while self.callers.open() < WAKE_WINDOW && !self.callers.lasting.is_empty() {
                self.callers.wake(self.rig.caller(self.callers.lasting.len()));
            }
            if self.callers.open() == 0 && self.workers.oldest().is_none() {
                return Ok(());
            }
            self.turn(PATIENCE)?;
        }
    }

    fn turn(&mut self, sleep: Duration) -> Result<(), String> {
        let Run { rig, callers, workers, .. } = self;
        let first_caller = rig.workers;
        rig.turn(sleep, |message, sender| match sender.connection < first_caller {
            true if message.subscription >= JOBS => workers.start(message, sender),
            true => workers.hear(message, sender),
            false => callers.hear(message, sender),
        })?;
        let mut oldest = callers.oldest().into_iter().chain(workers.oldest());
        match oldest.find(|(_, since)| since.elapsed() > TASK_PATIENCE) {
            Some((member, _)) => Err(format!(
                "task {} is unfinished after {TASK_PATIENCE:?}, with {} in all: it is lost, or the rate is \
                 too high",
                member.id(),
                callers.open()
            )),
            None => Ok(()),
        }
    }
}
