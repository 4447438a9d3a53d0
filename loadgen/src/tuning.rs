//! Switches a profile on and off through `ringbolt-tune try`.
//!
//! The tuner restores the host when its standard input closes. The kernel closes that pipe however this
//! process ends, so not even a crash leaves the host tuned.

use crate::interrupts::{self, Guard};
use crate::words::tell;
use std::io::{self, BufRead, BufReader, PipeReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The tuner's exit code for a user who is not root.
const EXIT_NEEDS_ROOT: i32 = 77;

/// The latest tuner. It holds the host's lock while it runs, so equal requests must share it.
static LATEST: Mutex<Weak<Mutex<Tuner>>> = Mutex::new(Weak::new());

/// The tuner: `RINGBOLT_TUNE` (empty for none), else beside this program, else on the `PATH`, else in the
/// checkout that contains the current directory.
pub fn find() -> Result<PathBuf, String> {
    let in_checkout = || {
        let here = std::env::current_dir().ok()?;
        here.ancestors().map(|folder| folder.join("sysctl/ringbolt-tune")).find(|path| path.exists())
    };
    match std::env::var_os("RINGBOLT_TUNE") {
        Some(path) if path.is_empty() => Err("an empty RINGBOLT_TUNE disables tuning".to_owned()),
        Some(path) => Ok(path.into()),
        None => crate::programs::installed("ringbolt-tune")
            .or_else(in_checkout)
            .ok_or_else(|| "ringbolt-tune is not on the PATH: install it, or set RINGBOLT_TUNE".to_owned()),
    }
}

/// What a profile would do to this host.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Preview {
    /// The number of values that would change.
    pub changes: usize,
    /// The rows that do not apply here, each as `name: reason`.
    pub skipped: Vec<String>,
}

/// Previews a profile without applying it. Fails if this process could not apply it now.
pub fn check(script: &Path, profile: &str, server_cores: &[usize]) -> Result<Preview, String> {
    Ok(reserve(script, profile, server_cores)?.tuner().preview.clone())
}

/// While it exists, no other tuner can change the host, so all runs without the profile see the same host.
#[derive(Clone, Debug)]
pub struct Reservation(Arc<Mutex<Tuner>>);

impl Reservation {
    fn tuner(&self) -> MutexGuard<'_, Tuner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reserves the host for calls of [`Applied::new`] with the same arguments.
pub fn reserve(script: &Path, profile: &str, server_cores: &[usize]) -> Result<Reservation, String> {
    let request =
        Request { script: script.to_owned(), profile: profile.to_owned(), cores: server_cores.to_vec() };
    let mut latest = LATEST.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(held) = latest.upgrade().map(Reservation).filter(|held| held.tuner().request == request) {
        return Ok(held);
    }
    let tuner = Arc::new(Mutex::new(Tuner::start(request)?));
    *latest = Arc::downgrade(&tuner);
    Ok(Reservation(tuner))
}

/// A profile in force. Dropping it restores the settings from before; the tuner's journal never changes.
#[derive(Debug)]
pub struct Applied {
    reservation: Reservation,
    _guard: Guard,
}

impl Applied {
    pub fn new(script: &Path, profile: &str, server_cores: &[usize]) -> Result<Applied, String> {
        let reservation = reserve(script, profile, server_cores)?;
        let at_once = reservation.clone();
        let guard = interrupts::guard(move || at_once.tuner().close());
        reservation.tuner().switch_on()?;
        let applied = Applied { reservation, _guard: guard };
        // A second signal may be ending the program, and a server that started now would outlive it.
        interrupts::check()?;
        Ok(applied)
    }
}

impl Drop for Applied {
    fn drop(&mut self) {
        if let Err(error) = self.reservation.tuner().order("off") {
            tell(error);
        }
    }
}

#[derive(PartialEq, Debug)]
struct Request {
    script: PathBuf,
    profile: String,
    cores: Vec<usize>,
}

impl Request {
    fn command(&self) -> Command {
        let mut command = Command::new(&self.script);
        // In a process group of its own, it survives a signal to this group and can restore the host.
        command.args(["try", &self.profile]).process_group(0);
        if !self.cores.is_empty() {
            let cores: Vec<String> = self.cores.iter().map(usize::to_string).collect();
            command.args(["--cores", &cores.join(",")]);
        }
        command
    }

    /// Starts the tuner with both of its outputs on one pipe.
    fn spawn(&self) -> io::Result<(Child, PipeReader)> {
        let (reader, writer) = io::pipe()?;
        let child =
            self.command().stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer).spawn()?;
        Ok((child, reader))
    }
}

/// A running `ringbolt-tune try`.
#[derive(Debug)]
struct Tuner {
    request: Request,
    child: Child,
    output: BufReader<PipeReader>,
    preview: Preview,
    /// The rows that the kernel refused last time. They are reported once, not in every round.
    refused: Vec<String>,
}

impl Tuner {
    fn start(request: Request) -> Result<Tuner, String> {
        let (child, output) =
            request.spawn().map_err(|error| format!("cannot run {}: {error}", request.script.display()))?;
        let output = BufReader::new(output);
        let mut tuner = Tuner { request, child, output, preview: Preview::default(), refused: Vec::new() };
        let answer = tuner.answer("ready")?;
        tuner.preview = Preview { changes: answer.count, skipped: answer.rows(&["skip"]) };
        Ok(tuner)
    }

    fn switch_on(&mut self) -> Result<(), String> {
        let answer = self.order("on")?;
        let refused = answer.rows(&["refused", "partial"]);
        if refused != self.refused {
            refused.iter().for_each(|row| tell(format_args!("warning: not applied: {row}")));
            self.refused = refused;
        }
        if answer.count == 0 {
            return Err(format!("the profile {} changes nothing on this host", self.request.profile));
        }
        Ok(())
    }

    fn order(&mut self, word: &str) -> Result<Answer, String> {
        let input = self.child.stdin.as_mut().ok_or("ringbolt-tune has ended before the comparison")?;
        // If the tuner has ended, its output says why.
        let _ = writeln!(input, "{word}");
        self.answer(word)
    }

    /// Reads up to the line that begins with `word` and a colon.
    fn answer(&mut self, word: &str) -> Result<Answer, String> {
        let (last, mut lines) = (format!("{word}: "), Vec::new());
        for line in (&mut self.output).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            if let Some(rest) = line.strip_prefix(&last) {
                let count = rest.split(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0);
                return Ok(Answer { count, lines });
            }
            lines.push(line);
        }
        Err(self.failure(&lines.join("\n")))
    }

    /// Explains why the tuner has ended, from its exit code and what it `said` last.
    fn failure(&mut self, said: &str) -> String {
        self.close();
        let script = self.request.script.display();
        match self.child.wait().ok().and_then(|status| status.code()) {
            Some(EXIT_NEEDS_ROOT) => "changing kernel settings needs root".to_owned(),
            _ if said.contains("unknown command try") => format!(
                "{script} is too old to restore the host exactly: install the ringbolt-tune of this release, \
                 or set RINGBOLT_TUNE"
            ),
            _ if said.is_empty() => format!("{script} ended unexpectedly"),
            _ => format!("ringbolt-tune failed: {}", said.trim().trim_start_matches("ringbolt-tune: ")),
        }
    }

    /// Ends the tuner, and waits until the host is restored.
    fn close(&mut self) {
        if self.child.stdin.take().is_none() {
            return;
        }
        (&mut self.output).lines().map_while(Result::ok).for_each(tell);
        let was_killed = self.child.wait().is_ok_and(|status| status.code().is_none());
        // A new tuner first restores what a killed one left, and ends at once because it has no input.
        if was_killed && !self.request.command().output().is_ok_and(|output| output.status.success()) {
            tell("ringbolt-tune was killed, and the host may still be tuned: see `ringbolt-tune show`");
        }
    }
}

impl Drop for Tuner {
    fn drop(&mut self) {
        self.close();
    }
}

/// The number in the last line of an answer, and the lines before it.
struct Answer {
    count: usize,
    lines: Vec<String>,
}

impl Answer {
    /// The lines `STATUS NAME TEXT` with one of these statuses, as `NAME: TEXT`.
    fn rows(&self, statuses: &[&str]) -> Vec<String> {
        let row = |line: &String| {
            let (status, rest) = line.trim_start().split_once(' ')?;
            let (name, text) = rest.trim_start().split_once(' ')?;
            statuses.contains(&status).then(|| format!("{name}: {}", text.trim()))
        };
        self.lines.iter().filter_map(row).collect()
    }
}
