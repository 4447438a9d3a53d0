//! Measures the disk's flush latency and selects the fastest kind of flush.

use super::blocking::{await_call, small_ring};
use super::disk::WriteMode;
use crate::config::allowed_cores;
use crate::io::os::affinity;
use ringbolt_ring::{FileCall, FileOutcome, FlushForm, Ring};
use ringbolt_streams::BLOCK_BYTES;
use rustix::fs::{OFlags, fcntl_setfl, major, minor};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The maximum number of flushes and the time limit, per kind.
type Effort = (usize, Duration);
const AT_START: Effort = (7, Duration::from_millis(4));
const THOROUGH: Effort = (2000, Duration::from_secs(1));

/// An unlinked file, prefilled like a write-ahead log.
struct Probe {
    ring: Ring,
    file: Arc<File>,
    is_direct: bool,
    effort: Effort,
}

impl Probe {
    fn new(directory: &Path, effort: Effort) -> io::Result<Probe> {
        let path = directory.join("ringbolt-probe");
        let _left_by_a_crash = fs::remove_file(&path);
        let file = File::create_new(&path)?;
        fs::remove_file(&path)?;
        let is_direct = fcntl_setfl(&file, OFlags::DIRECT).is_ok();
        let mut probe = Probe { ring: small_ring()?, file: Arc::new(file), is_direct, effort };
        probe.flush(0, vec![0; effort.0 * BLOCK_BYTES], FlushForm::Linked)?;
        Ok(probe)
    }

    fn flush(&mut self, block: usize, bytes: Vec<u8>, form: FlushForm) -> io::Result<Duration> {
        let call = FileCall::Write { offset: (block * BLOCK_BYTES) as u64, bytes, flush: Some(form) };
        let began = Instant::now();
        self.ring.call(0, Arc::clone(&self.file), call, true)?;
        match await_call(&mut self.ring)?.1 {
            FileOutcome::Failed(error, _) | FileOutcome::SyncFailed(error) => Err(error),
            _ => Ok(began.elapsed()),
        }
    }

    /// Median and 99th percentile of flushes of one block, in microseconds.
    fn times(&mut self, form: FlushForm) -> io::Result<[u128; 2]> {
        let (began, mut times) = (Instant::now(), Vec::new());
        while times.is_empty() || times.len() < self.effort.0 && began.elapsed() < self.effort.1 {
            times.push(self.flush(times.len(), vec![0x5a; BLOCK_BYTES], form)?);
        }
        times.sort_unstable();
        Ok([50, 99].map(|percent| times[(times.len() - 1) * percent / 100].as_micros()))
    }

    /// Whether the device supports forced unit access. Without it, `RWF_DSYNC` completes in a kernel thread
    /// bound to one CPU. That takes milliseconds when the CPU is busy, however fast it was at startup.
    fn has_fua(&self) -> io::Result<bool> {
        let device = self.file.metadata()?.dev();
        let read = |file| fs::read(format!("/sys/dev/block/{}:{}/{file}", major(device), minor(device))).ok();
        Ok(["queue/fua", "../queue/fua"].into_iter().find_map(read).is_some_and(|text| text == b"1\n"))
    }

    fn name(&self, form: FlushForm) -> String {
        let sync = if form == FlushForm::Linked { "linked fdatasync" } else { "RWF_DSYNC" };
        format!("{} write, {sync}", if self.is_direct { "direct" } else { "buffered" })
    }
}

/// Selects the write mode and logs the measurement.
pub(super) fn choose(directory: &Path) -> io::Result<WriteMode> {
    let mut probe = Probe::new(directory, AT_START)?;
    let (mut form, [mut micros, _]) = (FlushForm::Linked, probe.times(FlushForm::Linked)?);
    if probe.is_direct && probe.has_fua()? {
        let [other, _] = probe.times(FlushForm::Dsync)?;
        // A smaller gain may be noise.
        if 3 * other < 2 * micros {
            (form, micros) = (FlushForm::Dsync, other);
        }
    }
    tracing::info!("Streams: a sync of this disk takes {micros} µs ({})", probe.name(form));
    Ok(WriteMode { form, is_direct: probe.is_direct, ..WriteMode::DEFAULT })
}

/// Tabulates the latency of both kinds of flush on the first CPU, with no CPU, the other CPUs and all CPUs
/// busy.
pub fn measure(directory: &Path) -> io::Result<String> {
    let cores = allowed_cores();
    affinity::set(&cores[..1])?;
    let mut probe = Probe::new(directory, THOROUGH)?;
    probe.ring.pin_workers(cores[0])?;
    let mut table = format!("{:<34}{:<12}{:>8}{:>8}\n", "flush of 4 KiB", "busy cores", "p50 µs", "p99 µs");
    for (which, busy) in [("none", &[][..]), ("all others", &cores[1..]), ("all", &cores)] {
        for form in [FlushForm::Linked, FlushForm::Dsync] {
            let [median, tail] = while_busy(busy, || probe.times(form))?;
            table += &format!("{:<34}{which:<12}{median:>8}{tail:>8}\n", probe.name(form));
        }
    }
    Ok(table + if probe.has_fua()? { "the device has FUA\n" } else { "the device has no FUA\n" })
}

fn while_busy<T>(cores: &[usize], work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let is_done = AtomicBool::new(false);
    let spin = &|core| {
        affinity::set(&[core]).map(|()| {
            while !is_done.load(Ordering::Relaxed) {
                std::hint::spin_loop();
            }
        })
    };
    std::thread::scope(|scope| {
        let spawn = |&core| std::thread::Builder::new().spawn_scoped(scope, move || spin(core));
        let spinners: Vec<_> = cores.iter().map(spawn).collect();
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        spinners
            .into_iter()
            .try_for_each(|spinner| spinner?.join().expect("a spinner does not panic"))
            .and(result)
    })
}
