//! SIGINT, SIGTERM and SIGHUP. The first ends the program in order: what was measured is written, servers are
//! stopped and the host is put back. The second ends it at once, whatever it is doing.

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::collections::BTreeMap;
use std::process::{Child, ExitStatus};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Exit status of a program that was interrupted, as shells have it.
pub const EXIT_INTERRUPTED: u8 = 130;
pub const LOOK_FOR_SIGNALS: Duration = Duration::from_millis(100);
const SIGNALS: [i32; 3] = [SIGINT, SIGTERM, SIGHUP];
/// Signals this close are one: timeout(1) sends its signal to the program and to its process group.
const ONE_SIGNAL: Duration = Duration::from_millis(200);

type Cleanup = Box<dyn FnOnce() + Send>;

static CAUGHT: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);
static CLEANUPS: Mutex<BTreeMap<u64, Cleanup>> = Mutex::new(BTreeMap::new());

/// From here on signals are caught.
pub fn catch() -> Result<(), String> {
    let failed = |error| format!("cannot catch signals: {error}");
    // The handler itself sets the flag. Ctrl-C can also kill a child, and that failure may be noticed before
    // the thread below runs.
    for signal in SIGNALS {
        signal_hook::flag::register(signal, Arc::clone(&CAUGHT)).map_err(failed)?;
    }
    let mut signals = Signals::new(SIGNALS).map_err(failed)?;
    let watch = move || {
        let mut first = None;
        for _ in signals.forever() {
            if first.get_or_insert_with(Instant::now).elapsed() > ONE_SIGNAL {
                end_at_once();
            }
        }
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(watch).map_err(failed)?;
    Ok(())
}

/// Acts like a first signal.
pub fn raise() {
    CAUGHT.store(true, Ordering::Relaxed);
}

pub fn caught() -> bool {
    CAUGHT.load(Ordering::Relaxed)
}

/// An error once a signal came.
pub fn check() -> Result<(), String> {
    if caught() { Err("interrupted".to_owned()) } else { Ok(()) }
}

/// Returns whether the condition ended in time. A signal ends the wait with an error.
pub fn wait_while(deadline: Instant, mut condition: impl FnMut() -> bool) -> Result<bool, String> {
    while condition() {
        if Instant::now() > deadline {
            return Ok(false);
        }
        check()?;
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(true)
}

/// The status of a child, if it ends in time. A signal does not end this wait, which is part of cleaning up.
pub fn await_exit(child: &mut Child, patience: Duration) -> Option<ExitStatus> {
    let started = Instant::now();
    while matches!(child.try_wait(), Ok(None)) && started.elapsed() < patience {
        std::thread::sleep(Duration::from_millis(10));
    }
    child.try_wait().ok().flatten()
}

/// Something that must not outlast the program. Whoever ends it in order drops this.
#[derive(Debug)]
pub struct Guard(u64);

/// Has `cleanup` run if the program ends at once; the latest goes first.
pub fn guard(cleanup: impl FnOnce() + Send + 'static) -> Guard {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    CLEANUPS.lock().unwrap_or_else(PoisonError::into_inner).insert(number, Box::new(cleanup));
    Guard(number)
}

impl Drop for Guard {
    fn drop(&mut self) {
        CLEANUPS.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.0);
    }
}

/// For a cleanup: it kills a child process, and waits until that is gone.
pub fn kill_and_collect(child: Pid) {
    if kill_process(child, Signal::KILL).is_ok() {
        let _ = waitpid(Some(child), WaitOptions::empty());
    }
}

fn end_at_once() -> ! {
    // Locked until the end: nothing is started any more.
    let mut cleanups = CLEANUPS.lock().unwrap_or_else(PoisonError::into_inner);
    while let Some((_, cleanup)) = cleanups.pop_last() {
        cleanup();
    }
    std::process::exit(i32::from(EXIT_INTERRUPTED))
}
