//! The phases of each workload of long-running tasks, and the figures that they give.

use super::history::{Figures, History};
use crate::client::{Client, await_cluster};
use crate::histogram::new_histogram;
use crate::interrupts;
use crate::output::PERCENTILES;
use crate::tasks::queue::{create_queue, set_up_tasks};
use crate::tasks::report::micros;
use crate::tasks::rig::{Rig, Scene};
use crate::workload::Workload;
use hdrhistogram::Histogram;
use ringbolt_driver::tasks::mixed::{Mixed, Script};
use ringbolt_driver::tasks::output::{self, Task, Viewing, Writers};
use ringbolt_driver::tasks::requests::{JOBS, Requests, receive};
use ringbolt_driver::tasks::suspended::{Suspender, WINDOW, wake_some};
use ringbolt_protocol::tasks::Verb;
use ringbolt_protocol::tasks::headers::ACK_WAIT;
use ringbolt_protocol::tasks::subjects::{group_of, job_subject};
use serde_json::json;
use std::ops::Range;
use std::time::{Duration, Instant};

pub fn plain_stream(scene: &Scene<'_>) -> String {
    format!("PLAIN_{}", scene.own)
}

/// What stored output costs, beside plain publishes to a stream.
pub fn throughput(rig: &mut Rig<'_, '_>, requests: &Requests<'_>) -> Result<Figures, String> {
    let (all_tasks, gather) = (rig.scene.plan.tasks(), usize::from(rig.scene.plan.gather));
    let Workload { warm_up, duration, .. } = rig.scene.workload;
    let count = rig.scene.workload.share_of(all_tasks as u64, rig.scene.driver) as usize;
    let (mut tasks, mut figures) = (start(rig, requests, count, gather)?, Figures::new());
    for (name, is_plain, per_request) in [("chunks", false, gather), ("publishes", true, 1)] {
        let mut writers = Writers::new(&mut tasks, is_plain);
        rig.rehearse(warm_up);
        rig.client.run(&mut writers, warm_up)?;
        if is_plain {
            rig.rehearse(duration);
        } else {
            rig.begin_measuring()?;
        }
        let (before, began, earlier) = (rig.scene.usage(), Instant::now(), writers.confirmed);
        rig.client.run(&mut writers, duration)?;
        let stored = (per_request * (writers.confirmed - earlier)) as f64;
        figures.push((format!("{name}_per_second"), stored / began.elapsed().as_secs_f64()));
        let cpu_seconds =
            rig.scene.usage().zip(before).map(|(after, before)| after.since(&before).cpu_seconds);
        figures
            .extend(cpu_seconds.map(|seconds| (format!("{name}_per_server_cpu_second"), stored / seconds)));
        if !rig.end_phase() {
            return Ok(figures);
        }
    }
    let began = Instant::now();
    let viewed = output::read_back(&mut rig.client, &mut tasks)? as f64;
    figures.push(("chunks_read_back".to_owned(), viewed));
    figures.push(("chunks_read_back_per_second".to_owned(), viewed / began.elapsed().as_secs_f64()));
    Ok(figures)
}

/// How soon a viewer has output.
pub fn latency(rig: &mut Rig<'_, '_>, requests: &Requests<'_>) -> Result<Figures, String> {
    let Workload { warm_up, duration, .. } = rig.scene.workload;
    let task = start(rig, requests, 1, 1)?.remove(0);
    let mut viewing = Viewing::new(task, rig.scene.workload.is_open_loop(), &mut rig.client.session);
    rig.rehearse(warm_up);
    rig.client.run(&mut viewing, warm_up)?;
    viewing.histograms.fill_with(new_histogram);
    rig.begin_measuring()?;
    rig.client.run(&mut viewing, duration)?;
    let mut figures = vec![("samples".to_owned(), viewing.histograms[0].len() as f64)];
    for (label, share) in [("p50", 0.5), ("p99", 0.99)] {
        for (name, histogram) in ["write_to_viewer", "publish_to_ack"].into_iter().zip(&viewing.histograms) {
            figures.extend(micros(histogram, share).map(|time| (format!("{name}_{label}_micros"), time)));
        }
    }
    Ok(figures)
}

/// Creates the plain stream, and returns once the workers have so many jobs.
fn start<'r>(
    rig: &mut Rig<'_, '_>,
    requests: &'r Requests<'r>,
    count: usize,
    gather: usize,
) -> Result<Vec<Task<'r>>, String> {
    let (name, plain) = (plain_stream(rig.scene), format!("{}.plain", rig.scene.workload.prefix));
    let config = json!({ "name": name, "subjects": [format!("{plain}.*")], "storage": "file" });
    Client::connect(&rig.scene.nodes[0])?.api(&format!("STREAM.CREATE.{name}"), &config)?;
    join(rig, requests, count)?;
    output::start(&mut rig.client, requests, &plain, count, gather, rig.scene.workload.payload.largest())
}

/// The memory and the CPU time of a server whose tasks wait. The first half of the tasks is the warm-up.
pub fn suspended(rig: &mut Rig<'_, '_>, requests: &Requests<'_>) -> Result<Figures, String> {
    let (tasks, idle) = (rig.scene.plan.tasks(), rig.scene.plan.idle);
    join(rig, requests, WINDOW)?;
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
    let mut suspender = Suspender::new(requests, tasks, rig.scene.workload.payload.largest());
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

pub fn script<'s>(scene: &'s Scene<'_>) -> Script<'s> {
    let mix = &scene.plan.mix;
    // A run needs a tenant to delete its tasks from a running server.
    let tenants = mix.tenants.max(scene.is_shared().into());
    Script::new(&scene.own, mix.capabilities, tenants, &mix.shares, mix.input_bytes)
}

pub fn mixed(
    rig: &mut Rig<'_, '_>,
    requests: &Requests<'_>,
    history: &mut History,
) -> Result<Figures, String> {
    let (scene, mix) = (rig.scene, &rig.scene.plan.mix);
    let (script, &Workload { warm_up, duration, pacing, .. }) = (&script(scene), &scene.workload);
    if !scene.is_shared() {
        set_up_tasks(scene.plan, mix.max_age, scene.nodes)?;
    }
    script.capabilities.iter().try_for_each(|capability| create_queue(capability, scene.nodes))?;
    serve(rig, requests, &script.capabilities, scene.plan.prefetch as usize)?;
    let mut run = Mixed::new(script, requests, pacing);
    rig.rehearse(warm_up);
    rig.client.run(&mut run, warm_up)?;
    rig.begin_measuring()?;
    history.record(scene, requests.progress, |time| rig.client.press(&mut run, time))?;
    rig.stage.stop_clock(Some(Duration::ZERO));
    rig.client.session.meter.is_over = true;
    rig.client.settle(&mut run)?;
    if !rig.end_phase() {
        return Ok(Figures::new());
    }
    run.settle(&mut rig.client)?;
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

/// Starts the workers of the default capability, which share so many slots.
fn join(rig: &mut Rig<'_, '_>, requests: &Requests<'_>, slots: usize) -> Result<(), String> {
    create_queue(&rig.scene.own, rig.scene.nodes)?;
    // With this lease, a worker needs no heartbeats.
    requests.ask(Verb::Configure, 0, &[(ACK_WAIT, "24h")], b"", rig.client.session.select(0));
    receive(&mut rig.client, 1, |_, _| Ok(true))?;
    serve(rig, requests, std::slice::from_ref(&rig.scene.own), slots.div_ceil(requests.workers))
}

/// Gives each worker so many slots for each capability.
fn serve(
    rig: &mut Rig<'_, '_>,
    requests: &Requests<'_>,
    capabilities: &[String],
    slots: usize,
) -> Result<(), String> {
    for (subscription, capability) in (JOBS..).zip(capabilities) {
        let group = format!("{};ack;durable;task;slots={slots}", group_of(capability));
        for index in 0..requests.workers {
            rig.client.session.select(index).subscribe(subscription, &job_subject(capability), Some(&group));
        }
    }
    rig.client.flush(&mut ())?;
    await_cluster(rig.scene.nodes)
}
