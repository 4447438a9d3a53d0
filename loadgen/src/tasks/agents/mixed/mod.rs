//! Tasks as an application uses them: many capabilities, tenants, sizes and kinds, with retention running.

mod callers;
mod script;
mod workers;

use super::history::{History, Progress};
use super::rig::{Figures, JOBS, Rig, Scene};
use crate::client::{Load, PATIENCE, Session};
use crate::dialect::nats::Delivery;
use crate::histogram::quantile;
use crate::interrupts;
use crate::tasks::plan::Mix;
use crate::tasks::queue::{create_queue, set_up_tasks};
use crate::workload::{Pacing, Workload};
use callers::Callers;
use script::Script;
use std::time::Duration;
use workers::{TASKS_MAX, Workers};

/// A task needs several answers in a row, for each of which a disk may stall.
const TASK_PATIENCE: Duration = PATIENCE.saturating_mul(3);
/// The suspended tasks that are woken at a time, at the end.
const WAKE_WINDOW: usize = 256;

struct Run<'r> {
    scene: &'r Scene<'r>,
    script: &'r Script<'r>,
    callers: Callers<'r>,
    workers: Workers<'r>,
    window: usize,
    /// It also waits for the confirmations that only workers get.
    is_settling: bool,
}

pub fn capabilities(scene: &Scene<'_>, mix: &Mix) -> Vec<String> {
    Script::new(mix, &scene.own, scene.is_shared).capabilities
}

pub fn measure(rig: &mut Rig<'_, '_>, mix: &Mix, history: &mut History) -> Result<Figures, String> {
    let (scene, progress) = (rig.scene, Progress::default());
    let (script, &Workload { warm_up, duration, pacing, .. }) =
        (&Script::new(mix, &scene.own, scene.is_shared), scene.workload);
    if !scene.is_shared {
        set_up_tasks(scene.plan, mix.max_age, scene.nodes)?;
    }
    script.capabilities.iter().try_for_each(|capability| create_queue(capability, scene.nodes))?;
    rig.serve(&script.capabilities, scene.plan.prefetch as usize)?;
    let mut run = Run {
        scene,
        script,
        callers: Callers::new(script, &progress),
        workers: Workers::new(script, &progress),
        window: if let Pacing::Closed { window } = pacing { window as usize } else { usize::MAX },
        is_settling: false,
    };
    rig.begin_phase(warm_up);
    rig.client.run(&mut run, warm_up)?;
    run.callers.latency.reset();
    rig.begin_measuring()?;
    history.record(scene, &progress, |time| rig.client.press(&mut run, time))?;
    rig.stop_clock();
    rig.client.wait_until(&mut run, Load::settled)?;
    rig.end_phase();
    if interrupts::caught() {
        return Ok(Figures::new());
    }
    run.settle(rig)?;
    if run.callers.submitted == 0 {
        return Err(format!("no task was submitted in {duration:?}: raise --rate or --duration"));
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

impl Run<'_> {
    /// Wakes the tasks that have stayed suspended, and waits for every result and confirmation.
    fn settle(&mut self, rig: &mut Rig<'_, '_>) -> Result<(), String> {
        while !self.callers.lasting.is_empty() {
            self.callers.wake(rig.caller(self.callers.lasting.len()));
            rig.client.wait_until(self, |run| run.callers.open() <= WAKE_WINDOW)?;
        }
        self.is_settling = true;
        rig.client.wait_until(self, Load::settled)
    }
}

impl Load for Run<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        while let Some(due) = session.take_due_if(self.callers.open() < self.window) {
            if self.callers.submitted == TASKS_MAX {
                return Err(format!("a run has at most {TASKS_MAX} tasks"));
            }
            self.callers.submit(due, self.scene.caller(session, self.callers.submitted as usize));
        }
        Ok(())
    }

    fn hear(&mut self, message: &Delivery<'_>, session: &mut Session) -> Result<(), String> {
        let sender = self.scene.accept(message, session)?;
        match sender.is_caller() {
            true => self.callers.hear(message, sender),
            false if message.subscription >= JOBS => self.workers.start(message, sender),
            false => self.workers.hear(message, sender),
        }
    }

    fn settled(&self) -> bool {
        self.callers.open() == 0 && (!self.is_settling || self.workers.oldest().is_none())
    }

    /// Finds a task that has waited too long, although others are answered.
    fn tend(&mut self, _: &mut Session) -> Result<Option<u64>, String> {
        let mut oldest = self.callers.oldest().into_iter().chain(self.workers.oldest());
        match oldest.find(|(_, since)| since.elapsed() > TASK_PATIENCE) {
            Some((member, _)) => Err(format!(
                "task {} is unfinished after {TASK_PATIENCE:?}, with {} in all: it is lost, or the rate is \
                 too high",
                self.script.id(member),
                self.callers.open()
            )),
            None => Ok(None),
        }
    }
}
