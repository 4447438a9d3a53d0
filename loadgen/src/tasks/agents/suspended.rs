//! The memory and the CPU time of a server whose tasks wait for a signal.

use super::rig::{Figures, JOBS, Rig, header, id_of, task_of};
use crate::streams::unexpected;
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::{DELAY, ID, SIGNAL, STEP, SUSPEND};
use std::ops::Range;
use std::time::Instant;

/// Tasks that are submitted and not yet suspended.
const WINDOW: usize = 512;
/// In place of a task's number, for the confirmation of a suspension.
const SUSPENDED: usize = u32::MAX as usize;
const SUSPENSION: [(&str, &str); 4] =
    [("Ringbolt-Ack", "result"), (SUSPEND, "true"), (SIGNAL, "signal"), (DELAY, "720h")];

pub fn measure(rig: &mut Rig<'_>, tasks: usize) -> Result<Figures, String> {
    rig.join(WINDOW)?;
    let empty = resident_bytes(rig)?;
    let empty_cpu = idle_cpu_percent(rig)?;
    suspend(rig, 0..tasks / 2)?;
    let half = resident_bytes(rig)?;
    suspend(rig, tasks / 2..tasks)?;
    let full = resident_bytes(rig)?;
    let full_cpu = idle_cpu_percent(rig)?;
    let woken = wake_some(rig, tasks)?;
    let figures = [
        ("tasks", tasks as f64),
        ("resident_bytes", full),
        ("resident_bytes_per_task", (full - empty) / tasks as f64),
        ("resident_bytes_per_task_of_second_half", (full - half) / tasks.div_ceil(2) as f64),
        ("idle_cpu_percent", full_cpu),
        ("idle_cpu_percent_without_tasks", empty_cpu),
        ("tasks_woken", woken as f64),
    ];
    Ok(figures.map(|(name, value)| (name.to_owned(), value)).into())
}

fn resident_bytes(rig: &mut Rig<'_>) -> Result<f64, String> {
    rig.idle(rig.workload.warm_up)?;
    Ok(rig.usage()?.resident_bytes as f64)
}

fn idle_cpu_percent(rig: &mut Rig<'_>) -> Result<f64, String> {
    let before = rig.usage()?;
    let began = Instant::now();
    rig.idle(rig.workload.duration)?;
    Ok(100.0 * rig.usage()?.since(&before).cpu_seconds / began.elapsed().as_secs_f64())
}

fn suspend(rig: &mut Rig<'_>, mut tasks: Range<usize>) -> Result<(), String> {
    let payload = vec![b'x'; rig.workload.payload.largest()];
    let confirmations = 2 * tasks.len();
    for task in tasks.by_ref().take(WINDOW) {
        rig.caller(task).submit(task, &payload);
    }
    rig.receive(confirmations, |message, mut sender| {
        if message.subscription == JOBS {
            let ack = message.reply.ok_or_else(|| unexpected("a job", message))?;
            sender.request(&String::from_utf8_lossy(ack), SUSPENDED, &SUSPENSION, &payload);
            return Ok(false);
        }
        if task_of(message)? == SUSPENDED
            && let Some(task) = tasks.next()
        {
            sender.submit(task, &payload);
        }
        Ok(true)
    })
}

/// Shows that the tasks were suspended, by the second steps of as many as the workers have slots for.
fn wake_some(rig: &mut Rig<'_>, tasks: usize) -> Result<usize, String> {
    let chosen = (0..tasks).step_by(tasks.div_ceil(WINDOW));
    let count = chosen.len();
    for task in chosen {
        rig.caller(task).ask(Verb::Signal, task, &[(ID, &id_of(task))], b"");
    }
    rig.receive(count, |message, _| Ok(message.subscription == JOBS && header(message, STEP)? == "2"))?;
    Ok(count)
}
