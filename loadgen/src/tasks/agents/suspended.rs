//! The memory and the CPU time of a server whose tasks wait for a signal.

use super::rig::{Figures, JOBS, Rig, Scene, header, task_of};
use crate::client::{Load, Session, unexpected};
use crate::dialect::nats::Delivery;
use crate::interrupts;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{DELAY, ID, SIGNAL, STEP, SUSPEND};
use std::collections::HashMap;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Tasks that are submitted and not yet suspended.
pub const WINDOW: usize = 512;
const SUSPENSION: [(&str, &str); 4] =
    [("Ringbolt-Ack", "result"), (SUSPEND, "true"), (SIGNAL, "signal"), (DELAY, "720h")];

/// A task is under way from its submission until its suspension is confirmed.
struct Suspender<'s> {
    scene: &'s Scene<'s>,
    tasks: Range<usize>,
    /// When each task that is under way was due.
    due: HashMap<usize, u64>,
    receipts_owed: usize,
    payload: Vec<u8>,
}

/// The first half of the tasks is the warm-up.
pub fn measure(rig: &mut Rig<'_, '_>, tasks: usize, idle: Duration) -> Result<Figures, String> {
    rig.join(WINDOW)?;
    let (empty, empty_cpu) = (resident_bytes(rig)?, idle_cpu_percent(rig, idle)?);
    rig.begin_phase(rig.scene.workload.duration);
    suspend(rig, 0..tasks / 2)?;
    let half = resident_bytes(rig)?;
    rig.begin_measuring()?;
    suspend(rig, tasks / 2..tasks)?;
    rig.end_phase();
    if interrupts::caught() {
        return Ok(Figures::new());
    }
    let (full, full_cpu) = (resident_bytes(rig)?, idle_cpu_percent(rig, idle)?);
    let growth = |from: Option<f64>, tasks: usize| Some((full? - from?) / tasks as f64);
    let figures = [
        ("tasks", Some(tasks as f64)),
        ("resident_bytes", full),
        ("resident_bytes_per_task", growth(empty, tasks)),
        ("resident_bytes_per_task_of_second_half", growth(half, tasks.div_ceil(2))),
        ("idle_cpu_percent", full_cpu),
        ("idle_cpu_percent_without_tasks", empty_cpu),
        ("tasks_woken", Some(wake_some(rig, tasks)? as f64)),
    ];
    Ok(figures.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect())
}

fn resident_bytes(rig: &mut Rig<'_, '_>) -> Result<Option<f64>, String> {
    rig.idle(rig.scene.workload.warm_up)?;
    Ok(rig.scene.usage().map(|usage| usage.resident_bytes as f64))
}

fn idle_cpu_percent(rig: &mut Rig<'_, '_>, time: Duration) -> Result<Option<f64>, String> {
    let (Some(before), began) = (rig.scene.usage(), Instant::now()) else { return Ok(None) };
    rig.idle(time)?;
    Ok(rig
        .scene
        .usage()
        .map(|after| 100.0 * after.since(&before).cpu_seconds / began.elapsed().as_secs_f64()))
}

fn suspend(rig: &mut Rig<'_, '_>, tasks: Range<usize>) -> Result<(), String> {
    let payload = vec![b'x'; rig.scene.workload.payload.largest()];
    let mut suspender = Suspender { scene: rig.scene, tasks, due: HashMap::new(), receipts_owed: 0, payload };
    // A closed loop takes as long as it needs.
    let time =
        if rig.scene.is_open_loop() { rig.scene.workload.duration } else { Duration::from_nanos(u64::MAX) };
    rig.client.run(&mut suspender, time)?;
    match suspender.tasks.len() {
        left if left == 0 || interrupts::caught() => Ok(()),
        left => Err(format!("{left} tasks were not submitted in time: lower --rate")),
    }
}

impl Suspender<'_> {
    fn under_way(&self) -> usize {
        self.due.len().max(self.receipts_owed)
    }
}

impl Load for Suspender<'_> {
    fn ask(&mut self, session: &mut Session) -> Result<(), String> {
        while let Some(due) = session.take_due_if(self.under_way() < WINDOW && !self.is_exhausted()) {
            let task = self.tasks.next().expect("it is not exhausted");
            self.scene.caller(session, task).submit(task, &self.payload);
            self.due.insert(task, due);
            self.receipts_owed += 1;
        }
        Ok(())
    }

    fn hear(&mut self, message: &Delivery<'_>, session: &mut Session) -> Result<(), String> {
        let mut sender = self.scene.accept(message, session)?;
        if message.subscription == JOBS {
            let task = header(message, ID)?.rsplit('-').next().and_then(|number| number.parse().ok());
            let (task, ack) = task.zip(message.reply).ok_or_else(|| unexpected("a job", message))?;
            sender.request(&String::from_utf8_lossy(ack), task, &SUSPENSION, &self.payload);
        } else if sender.is_caller() {
            self.receipts_owed = self.receipts_owed.saturating_sub(1);
        } else {
            let due = self.due.remove(&task_of(message)?).ok_or_else(|| unexpected("one answer", message))?;
            session.record(due, 1, self.payload.len());
        }
        Ok(())
    }

    fn settled(&self) -> bool {
        self.under_way() == 0
    }

    fn is_exhausted(&self) -> bool {
        self.tasks.is_empty()
    }
}

/// Shows that the tasks were suspended, by the second steps of as many as the workers have slots for.
fn wake_some(rig: &mut Rig<'_, '_>, tasks: usize) -> Result<usize, String> {
    let chosen = (0..tasks).step_by(tasks.div_ceil(WINDOW));
    let count = chosen.len();
    for task in chosen {
        let id = rig.scene.id_of(task);
        rig.caller(task).ask(Verb::Signal, task, &[(ID, &id)], b"");
    }
    rig.receive(count, |message, _| Ok(message.subscription == JOBS && header(message, STEP)? == "2"))?;
    Ok(count)
}
