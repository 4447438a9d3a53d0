//! `ringbolt-loadgen streams-capacity`: stores far more than the server's memory limit, restarts the server
//! and verifies every message.

use super::cgroup::Cgroup;
use super::site::{Site, conclude, timed, usage};
use crate::client::Client;
use crate::launcher::ServerProcess;
use crate::parse::parse_count;
use crate::words::say;
use clap::{Args, value_parser};
use ringbolt_driver::streams::{Get, Getter, Keys, Publisher, Store, fill, read_back};
use std::process::ExitCode;
use std::time::Instant;
use tempfile::NamedTempFile;

const PUBLISH_WINDOW: u64 = 4000;
const GET_WINDOW: u64 = 64;
/// Memory is sampled this often in each tenth of the messages.
const SAMPLES: u64 = 20;
/// From the first tenth to the last, memory may grow by this fraction of the limit.
const GROWTH_MAX: f64 = 0.125;

#[derive(Args, Debug)]
pub struct Plan {
    /// Memory limit of the server's cgroup
    #[arg(long, value_name = "MIB", default_value_t = 256, value_parser = value_parser!(u32).range(16..))]
    pub memory: u32,
    /// Messages in the stream
    #[arg(long, value_name = "N", default_value = "50M", value_parser = parse_count)]
    pub messages: u64,
    /// Keys in a bucket beside the stream; 0 omits the bucket
    #[arg(long, value_name = "N", default_value = "1M", value_parser = parse_count)]
    pub keys: u64,
}

pub fn run(plan: &Plan, site: &Site) -> Result<ExitCode, String> {
    if !(1..=u32::MAX.into()).contains(&plan.messages) {
        return Err(format!("--messages must be 1 to {}", u32::MAX));
    }
    site.server.say_sync_time()?;
    let cgroup = Cgroup::create(u64::from(plan.memory) << 20)?;
    let log = NamedTempFile::new().map_err(|error| format!("cannot make a file for the log: {error}"))?;
    let outcome = site.start(cgroup.wrapper(log.path())).and_then(|server| measure(plan, site, server));
    crate::interrupts::check()?;
    let is_killed = cgroup.oom_kills() > 0;
    let outcome =
        if is_killed { Err("the server was killed for lack of memory".to_owned()) } else { outcome };
    Ok(conclude(
        outcome.map_err(|fault| format!("{fault}\n{}", std::fs::read_to_string(log).unwrap_or_default())),
    ))
}

fn measure(plan: &Plan, site: &Site, mut server: ServerProcess) -> Result<(), String> {
    let Plan { messages, keys, memory } = *plan;
    let mut stream = Store::new(0, Keys::None, site.payload_bytes);
    stream.permission = Some("allow_direct");
    let bucket = Store::new(1, Keys::Cycle(keys), site.payload_bytes);
    let growth = site.drive(&server, |client| fill_stream(client, &stream, messages, server.pid()))?;
    if keys > 0 {
        site.drive(&server, |client| bucket.create(client).and_then(|()| fill(client, &bucket, keys)))?;
        figure("resident MiB with the bucket", resident_mebibytes(server.pid())?);
    }
    figure("start after kill -9, s", site.restart(&mut server, true, &stream, messages)?);
    figure("start after a clean stop, s", site.restart(&mut server, false, &stream, messages)?);
    site.drive(&server, |client| {
        let (rate, _) = timed(client, |client| read_back(client, &stream, 1..=messages))?;
        figure("replayed messages per second", rate);
        read_back(client, &bucket, 1..=keys)?;
        let mut getter = Getter::new(&stream, Get::Key, messages, GET_WINDOW, 1);
        let (rate, _) = timed(client, |client| client.run(&mut getter, site.duration))?;
        figure("random gets per second", rate);
        Ok(())
    })?;
    figure("resident MiB after reading", resident_mebibytes(server.pid())?);
    say(format_args!("verified {messages} messages and {keys} keys\n"));
    if growth > GROWTH_MAX * f64::from(memory) {
        return Err(format!("memory grew by {growth:.0} MiB after the first tenth of the messages"));
    }
    Ok(())
}

/// Returns the growth of peak memory from the first tenth of the messages to the last, in MiB.
fn fill_stream(client: &mut Client, stream: &Store, messages: u64, pid: u32) -> Result<f64, String> {
    stream.create(client)?;
    let mut publisher = Publisher::new([(stream, 0)], PUBLISH_WINDOW, 1);
    let (began, mut peaks) = (Instant::now(), [0.0_f64; 10]);
    for sample in 0..10 * SAMPLES {
        publisher.last = messages.saturating_mul(sample + 1) / (10 * SAMPLES);
        client.finish(&mut publisher)?;
        let peak = &mut peaks[(sample / SAMPLES) as usize];
        *peak = peak.max(resident_mebibytes(pid)?);
    }
    figure("published messages per second", messages as f64 / began.elapsed().as_secs_f64());
    figure("resident MiB at a tenth of the messages", peaks[0]);
    figure("resident MiB at all messages", peaks[9]);
    Ok(peaks[9] - peaks[0])
}

fn resident_mebibytes(pid: u32) -> Result<f64, String> {
    Ok(usage(pid)?.resident_bytes as f64 / f64::from(1 << 20))
}

/// `benches/measure` reads these lines.
fn figure(label: &str, value: f64) {
    say(format_args!("  {label}: {value:.2}\n"));
}
