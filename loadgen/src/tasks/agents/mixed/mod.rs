//! Tasks as an application uses them: many capabilities, tenants, sizes and kinds, with retention running.

mod callers;
mod script;
mod workers;

use super::history::History;
use super::requests::{Figures, JOBS, Requests, accept};
use crate::client::{Load, PATIENCE, Session};
use crate::dialect::Message;
use crate::output::PERCENTILES;
use crate::tasks::queue::{create_queue, set_up_tasks};
use crate::tasks::report::micros;
use crate::tasks::rig::Rig;
use crate::workload::{Pacing, Workload};
use callers::Callers;
use hdrhistogram::Histogram;
pub use script::Script;
use std::time::Duration;
use workers::{TASKS_MAX, Workers};

/// A task needs several answers in a row, for each of which a disk may stall.
const TASK_PATIENCE: Duration = PATIENCE.saturating_mul(3);
/// The suspended tasks that are woken at a time, at the end.
const WAKE_WINDOW: usize = 256;

struct Run<'r> {
    requests: &'r Requests<'r>,
    script: &'r Script<'r>,
    callers: Callers<'r>,
    workers: Workers<'r>,
    window: usize,
    /// It also waits for the confirmations that only workers get.
    is_settling: bool,
}

pub fn measure(
    rig: &mut Rig<'_, '_>,
    requests: &Requests<'_>,

    history: &mut History,
) -> Result<Figures, String> {
    let (scene, mix) = (rig.scene, &rig.scene.plan.mix);
    let (script, &Workload { warm_up, duration, pacing, .. }) =
        (&Script::new(mix, &scene.own, scene.is_shared()), &scene.workload);
    if !scene.is_shared() {
        set_up_tasks(scene.plan, mix.max_age, scene.nodes)?;
    }
    script.capabilities.iter().try_for_each(|capability| create_queue(capability, scene.nodes))?;
    requests.serve(&mut rig.client, &script.capabilities, scene.plan.prefetch as usize)?;
    let mut run = Run {
        requests,
        script,
        callers: Callers::new(script, requests),
        workers: Workers::new(script, requests),
        window: if let Pacing::Closed { window } = pacing { window as usize } else { usize::MAX },
        is_settling: false,
    };
    rig.rehearse(warm_up);
    rig.client.run(&mut run, warm_up)?;
    rig.begin_measuring()?;
    history.record(scene, requests.progress, |time| rig.client.press(&mut run, time))?;
    rig.stage.stop_clock(Some(Duration::ZERO));
    rig.client.wait_until(&mut run, Load::settled)?;
    if !rig.end_phase() {
        return Ok(Figures::new());
    }
    run.settle(rig)?;
    if run.callers.submitted == 0 {
        return Err(format!("no task was submitted in {duration:?}: raise --rate or --duration"));
    }

    let mut figures = history.figures();
    for (kind, &count) in &run.callers.finished {
        figures.push((format!("checked_{kind:?}").to_lowercase(), count as f64));
    }
    Ok(figures)
}

/// Only the plain tasks are timed, from when they were due to their result.
pub fn latencies(plain: &Histogram<u64>) -> Figures {
    let figure = |(label, share)| Some((format!("plain_call_{label}_micros"), micros(plain, share)?));
    PERCENTILES.into_iter().chain([("max", 1.0)]).filter_map(figure).collect()
}

impl Run<'_> {
    /// Wakes the tasks that have stayed suspended, and waits for every result and confirmation.
    fn settle(&mut self, rig: &mut Rig<'_, '_>) -> Result<(), String> {
        while !self.callers.lasting.is_empty() {
            self.callers.wake(self.requests.caller(self.callers.lasting.len(), &mut rig.client.session));
            rig.client.wait_until(self, |run| run.callers.open() <= WAKE_WINDOW)?;
        }
        self.is_settling = true;
        rig.client.wait_until(self, Load::settled)
    }
}

impl Load for Run<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        while let Some(due) = session.take_due_if(self.callers.open() < self.window, 1) {
            if self.callers.submitted == TASKS_MAX {
                return Err(format!("a run has at most {TASKS_MAX} tasks"));
            }
            self.callers.submit(due, self.requests.caller(self.callers.submitted as usize, session));
        }
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        accept(message, session)?;
        match self.requests.is_caller(session) {
            true => self.callers.hear(message, session),
            false if message.subscription >= JOBS => self.workers.start(message, session),
            false => self.workers.hear(message, session),
        }
    }

    fn settled(&self) -> bool {
        self.callers.open() == 0 && (!self.is_settling || self.workers.oldest().is_none())
    }

    /// Finds a task that has waited too long, although others are answered.
    fn tend(&mut self, session: &mut Session) -> Result<Option<u64>, String> {
        self.callers.give_up(session);
        self.workers.give_up(session);
        let mut oldest = self.callers.oldest().into_iter().chain(self.workers.oldest());
        match oldest.find(|&(_, since)| Duration::from_nanos(session.now - since) > TASK_PATIENCE) {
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
