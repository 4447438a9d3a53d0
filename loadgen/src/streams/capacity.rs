//! `ringbolt-loadgen streams-capacity`: stores far more than the server's memory limit, restarts the server
//! and verifies every message.

use super::cgroup::Cgroup;
use super::consume::read_back;
use super::get::Getter;
use super::plan::Get;
use super::publish::{Publisher, fill};
use super::site::{Site, usage};
use super::store::{Keys, Store};
use crate::client::Client;
use crate::launcher::ServerProcess;
use crate::words::say;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;

const PUBLISH_WINDOW: u64 = 4000;
const GET_WINDOW: u64 = 64;
/// Memory is sampled this often in each tenth of the messages.
const SAMPLES: u64 = 20;
/// From the first tenth to the last, memory may grow by this fraction of the limit.
const GROWTH_MAX: f64 = 0.125;

pub struct Plan {
    pub site: Site,
    pub memory_mebibytes: u32,
    pub messages: u64,
    pub keys: u64,
    pub payload_bytes: usize,
    /// Of the random gets.
    pub duration: Duration,
}

struct Run<'r> {
    plan: &'r Plan,
    stream: Store,
    bucket: Store,
}

pub fn run(plan: &Plan) -> Result<ExitCode, String> {
    plan.site.say_sync_time()?;
    let cgroup = Cgroup::create(u64::from(plan.memory_mebibytes) << 20)?;
    let log = NamedTempFile::new().map_err(|error| format!("cannot make a file for the log: {error}"))?;
    let run = Run {
        plan,
        stream: Store::new(0, Keys::None, plan.payload_bytes).with_direct_gets(),
        bucket: Store::new(1, Keys::Cycle(plan.keys), plan.payload_bytes),
    };
    let outcome = plan.site.start_in(cgroup.wrapper(log.path())).and_then(|server| run.measure(server));
    crate::interrupts::check()?;
    let fault = match (outcome, cgroup.oom_kills()) {
        (Ok(()), 0) => {
            say("PASS\n");
            return Ok(ExitCode::SUCCESS);
        }
        (Err(fault), 0) => fault,
        _ => "the server was killed for lack of memory".to_owned(),
    };
    say(format_args!("FAIL: {fault}\n{}", std::fs::read_to_string(log).unwrap_or_default()));
    Ok(ExitCode::FAILURE)
}

impl Run<'_> {
    fn measure(&self, mut server: ServerProcess) -> Result<(), String> {
        let Plan { ref site, messages, keys, duration, .. } = *self.plan;
        let growth = site.drive(&server, |client| self.fill_stream(client, server.pid()))?;
        if keys > 0 {
            site.drive(&server, |client| {
                self.bucket.create(client).and_then(|()| fill(client, &self.bucket, keys))
            })?;
            figure("resident MiB with the bucket", resident_mebibytes(server.pid())?);
        }
        server.kill();
        figure("start after kill -9, s", site.restart(&mut server, &self.stream, messages)?);
        if !server.stop() {
            return Err("the server did not shut down cleanly".to_owned());
        }
        figure("start after a clean stop, s", site.restart(&mut server, &self.stream, messages)?);
        site.drive(&server, |client| {
            let replay = client.timed(|client| read_back(client, &self.stream, 1..=messages))?;
            figure("replayed messages per second", replay.rate);
            read_back(client, &self.bucket, 1..=keys)?;
            let mut getter = Getter::new(&self.stream, Get::Key, messages, GET_WINDOW, 1);
            let gets = client.timed(|client| client.run(&mut getter, duration))?;
            figure("random gets per second", gets.rate);
            Ok(())
        })?;
        figure("resident MiB after reading", resident_mebibytes(server.pid())?);
        say(format_args!("verified {messages} messages and {keys} keys\n"));
        if growth > GROWTH_MAX * f64::from(self.plan.memory_mebibytes) {
            return Err(format!("memory grew by {growth:.0} MiB after the first tenth of the messages"));
        }
        Ok(())
    }

    /// Returns the growth of peak memory from the first tenth of the messages to the last, in MiB.
    fn fill_stream(&self, client: &mut Client, pid: u32) -> Result<f64, String> {
        self.stream.create(client)?;
        let mut publisher = Publisher::new([(&self.stream, 0)], PUBLISH_WINDOW, 1);
        let (began, mut peaks) = (Instant::now(), [0.0_f64; 10]);
        for sample in 0..10 * SAMPLES {
            publisher.last = self.plan.messages.saturating_mul(sample + 1) / (10 * SAMPLES);
            client.finish(&mut publisher)?;
            let peak = &mut peaks[(sample / SAMPLES) as usize];
            *peak = peak.max(resident_mebibytes(pid)?);
        }
        figure("published messages per second", self.plan.messages as f64 / began.elapsed().as_secs_f64());
        figure("resident MiB at a tenth of the messages", peaks[0]);
        figure("resident MiB at all messages", peaks[9]);
        Ok(peaks[9] - peaks[0])
    }
}

fn resident_mebibytes(pid: u32) -> Result<f64, String> {
    Ok(usage(pid)?.resident_bytes as f64 / f64::from(1 << 20))
}

/// `benches/measure` reads these lines.
fn figure(label: &str, value: f64) {
    say(format_args!("  {label}: {value:.2}\n"));
}
