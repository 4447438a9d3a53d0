//! The memory and the CPU time of a server whose tasks wait for a signal.

use super::requests::{Figures, JOBS, Requests, accept, header, receive, task_id, task_of};
use crate::client::{Client, Load, Session, unexpected};
use crate::dialect::Message;
use crate::interrupts;
use crate::tasks::rig::Rig;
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
    requests: &'s Requests<'s>,
    tasks: Range<usize>,
    /// When each task that is under way was due, and when it was submitted.
    due: HashMap<usize, (u64, u64)>,
    receipts_owed: usize,
    payload: Vec<u8>,
}

/// The first half of the tasks is the warm-up.
pub fn measure(rig: &mut Rig<'_, '_>, requests: &Requests<'_>) -> Result<Figures, String> {
    let (tasks, idle) = (rig.scene.plan.tasks(), rig.scene.plan.idle);
    requests.join(&mut rig.client, WINDOW)?;
    let (empty, empty_cpu) = (resident_bytes(rig)?, idle_cpu_percent(rig, idle)?);
    rig.rehearse(rig.scene.workload.duration);
    suspend(rig, requests, 0..tasks / 2)?;
    let half = resident_bytes(rig)?;
    rig.begin_measuring()?;
    suspend(rig, requests, tasks / 2..tasks)?;
    if !rig.end_phase() {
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
        ("tasks_woken", Some(wake_some(&mut rig.client, requests, tasks)? as f64)),
    ];
    Ok(figures.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect())
}

fn resident_bytes(rig: &mut Rig<'_, '_>) -> Result<Option<f64>, String> {
    rig.client.idle(&mut (), rig.scene.workload.warm_up)?;
    Ok(rig.scene.usage().map(|usage| usage.resident_bytes as f64))
}

fn idle_cpu_percent(rig: &mut Rig<'_, '_>, time: Duration) -> Result<Option<f64>, String> {
    let (Some(before), began) = (rig.scene.usage(), Instant::now()) else { return Ok(None) };
    rig.client.idle(&mut (), time)?;
    Ok(rig
        .scene
        .usage()
        .map(|after| 100.0 * after.since(&before).cpu_seconds / began.elapsed().as_secs_f64()))
}

fn suspend(rig: &mut Rig<'_, '_>, requests: &Requests<'_>, tasks: Range<usize>) -> Result<(), String> {
    let payload = vec![b'x'; rig.scene.workload.payload.largest()];
    let mut suspender = Suspender { requests, tasks, due: HashMap::new(), receipts_owed: 0, payload };
    // A closed loop takes as long as it needs.
    let time = if rig.scene.workload.is_open_loop() {
        rig.scene.workload.duration
    } else {
        Duration::from_nanos(u64::MAX)
    };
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
        while let Some(due) = session.take_due_if(self.under_way() < WINDOW && !self.is_exhausted(), 1) {
            let task = self.tasks.next().expect("it is not exhausted");
            self.requests.submit(task, &self.payload, session);
            self.due.insert(task, (due, session.now));
            self.receipts_owed += 1;
        }
        Ok(())
    }

    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        accept(message, session)?;
        if message.subscription == JOBS {
            let task = header(message, ID)?.rsplit('-').next().and_then(|number| number.parse().ok());
            let (task, ack) = task.zip(message.reply).ok_or_else(|| unexpected("a job", message))?;
            self.requests.send(&String::from_utf8_lossy(ack), task, &SUSPENSION, &self.payload, session);
        } else if self.requests.is_caller(session) {
            self.receipts_owed = self.receipts_owed.saturating_sub(1);
        } else {
            let (due, _) =
                self.due.remove(&task_of(message)?).ok_or_else(|| unexpected("one answer", message))?;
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

    fn tend(&mut self, session: &mut Session) -> Result<Option<u64>, String> {
        if session.is_troubled {
            self.due.retain(|_, (_, sent_at)| !session.gives_up(*sent_at));
            self.receipts_owed = 0;
        }
        Ok(None)
    }
}

/// Shows that the tasks were suspended, by the second steps of as many as the workers have slots for.
fn wake_some(client: &mut Client, requests: &Requests<'_>, tasks: usize) -> Result<usize, String> {
    let chosen = (0..tasks).step_by(tasks.div_ceil(WINDOW));
    let count = chosen.len();
    for task in chosen {
        let session = requests.caller(task, &mut client.session);
        requests.ask(Verb::Signal, task, &[(ID, &task_id(&requests.scene.own, task))], b"", session);
    }
    receive(client, count, |message, _| Ok(message.subscription == JOBS && header(message, STEP)? == "2"))?;
    Ok(count)
}
