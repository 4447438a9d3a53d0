//! Switches a profile or an IRQ plan on and off through `ringbolt-tune try`.
//!
//! The tuner restores the host when its standard input closes. The kernel closes that pipe however this
//! process ends, so not even a crash leaves the host tuned.

mod plan;

pub use plan::Tuning;

use crate::host::{Link, Order};
use crate::interrupts::{self, Guard};
use crate::words::tell;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, PipeReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The tuner's exit code for a user who is not root.
const EXIT_NEEDS_ROOT: i32 = 77;

/// The tuner: `RINGBOLT_TUNE` (empty for none), else beside this program, else on the `PATH`, else in the
/// checkout that contains the current directory.
fn find() -> Result<PathBuf, String> {
    let in_checkout = || {
        let here = std::env::current_dir().ok()?;
        here.ancestors().map(|folder| folder.join("sysctl/ringbolt-tune")).find(|path| path.exists())
    };
    match std::env::var_os("RINGBOLT_TUNE") {
        Some(path) if path.is_empty() => Err("an empty RINGBOLT_TUNE disables tuning".to_owned()),
        Some(path) => Ok(path.into()),
        None => crate::launcher::installed("ringbolt-tune")
            .or_else(in_checkout)
            .ok_or_else(|| "ringbolt-tune is not on the PATH: install it, or set RINGBOLT_TUNE".to_owned()),
    }
}

/// What the tuner would do to this host, or has done.
#[derive(Debug, Serialize, Deserialize)]
pub struct Answer {
    /// The number of values that change.
    pub changes: usize,
    /// The rows that do not apply here, each as `name: reason`.
    pub skipped: Vec<String>,
}

/// While it exists, no other tuner can change the host, so all runs without the tuning see the same host.
/// Dropping it restores the settings from before; the tuner's journal never changes.
pub(crate) struct Reservation {
    place: Place,
    pub preview: Answer,
}

enum Place {
    Here { tuner: Arc<Mutex<Tuner>>, _guard: Guard },
    There(Arc<Link>),
}

fn lock(tuner: &Mutex<Tuner>) -> MutexGuard<'_, Tuner> {
    tuner.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Reservation {
    /// Reserves the host behind `link`, or else this one.
    pub fn new(link: Option<Arc<Link>>, tuning: &Tuning) -> Result<Reservation, String> {
        if let Some(link) = link {
            // A plain word is the name of a shipped profile.
            let file = tuning.profile.as_ref().filter(|name| name.contains(['/', '.']));
            let text = file.and_then(|path| std::fs::read(path).ok());
            let text = text.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
            let preview = link.ask(&Order::Reserve(tuning.clone(), text))?;
            return Ok(Reservation { place: Place::There(link), preview });
        }
        let (tuner, preview) = Tuner::start(tuning.clone())?;
        let tuner = Arc::new(Mutex::new(tuner));
        let at_once = Arc::clone(&tuner);
        let _guard = interrupts::guard(move || lock(&at_once).close());
        Ok(Reservation { place: Place::Here { tuner, _guard }, preview })
    }

    pub fn switch(&self, is_on: bool) -> Result<(), String> {
        match &self.place {
            Place::There(link) => link.ask(&Order::Switch(is_on)),
            Place::Here { tuner, .. } if is_on => lock(tuner).switch_on(),
            Place::Here { tuner, .. } => lock(tuner).order("off").map(drop),
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        match &self.place {
            Place::Here { tuner, .. } => lock(tuner).close(),
            // After a lost connection, the helper restores its host.
            Place::There(link) => drop(link.ask::<()>(&Order::Release)),
        }
    }
}

fn command(script: &Path, tuning @ Tuning { profile, nic, cores, .. }: &Tuning) -> Command {
    let mut command = Command::new(script);
    // In a process group of its own, it survives a signal to this group and can restore the host.
    command.arg("try").args(profile).args(nic.iter().flat_map(|nic| ["--nic", nic])).process_group(0);
    if !cores.is_empty() {
        let cores = Vec::from_iter(BTreeSet::from_iter(cores).into_iter().map(usize::to_string));
        command.args(["--cores", &cores.join(",")]);
    }
    command.args(tuning.options());
    command
}

/// A running `ringbolt-tune try`.
#[derive(Debug)]
struct Tuner {
    script: PathBuf,
    tuning: Tuning,
    child: Child,
    output: BufReader<PipeReader>,
    /// The rows that the kernel refused last time. They are reported once, not in every round.
    refused: Vec<String>,
}

impl Tuner {
    fn start(tuning: Tuning) -> Result<(Tuner, Answer), String> {
        let script = find()?;
        let started = io::pipe().and_then(|(reader, writer)| {
            let mut command = command(&script, &tuning);
            Ok((command.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer).spawn()?, reader))
        });
        let (child, output) = started.map_err(|error| format!("cannot run {}: {error}", script.display()))?;
        let mut tuner = Tuner { script, tuning, child, output: BufReader::new(output), refused: Vec::new() };
        let preview = tuner.answer("ready", &["skip"])?;
        Ok((tuner, preview))
    }

    fn switch_on(&mut self) -> Result<(), String> {
        let Answer { changes, skipped: refused } = self.order("on")?;
        if refused != self.refused {
            refused.iter().for_each(|row| tell(format_args!("warning: not applied: {row}")));
            self.refused = refused;
        }
        if changes == 0 {
            return Err(format!("the {} changes nothing on this host", self.tuning));
        }
        Ok(())
    }

    fn order(&mut self, word: &str) -> Result<Answer, String> {
        let input = self.child.stdin.as_mut().ok_or("ringbolt-tune has ended before the comparison")?;
        // If the tuner has ended, its output says why.
        let _ = writeln!(input, "{word}");
        self.answer(word, &["refused", "partial"])
    }

    /// Reads up to the line that begins with `word` and a colon. The lines before it are `STATUS NAME TEXT`,
    /// and those with one of these statuses are the skipped rows.
    fn answer(&mut self, word: &str, statuses: &[&str]) -> Result<Answer, String> {
        let (last, mut lines) = (format!("{word}: "), Vec::<String>::new());
        let row = |line: &String| {
            let (status, rest) = line.trim().split_once(' ')?;
            if status == "note" && word == "ready" {
                tell(format_args!("ringbolt-tune: {}", rest.trim()));
            }
            let (name, text) = rest.trim_start().split_once(' ')?;
            statuses.contains(&status).then(|| format!("{name}: {}", text.trim()))
        };
        for line in (&mut self.output).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            if let Some(rest) = line.strip_prefix(&last) {
                let changes = rest.split(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0);
                return Ok(Answer { changes, skipped: lines.iter().filter_map(row).collect() });
            }
            lines.push(line);
        }
        Err(self.failure(&lines.join("\n")))
    }

    /// Explains why the tuner has ended, from its exit code and what it `said` last.
    fn failure(&mut self, said: &str) -> String {
        self.close();
        let script = self.script.display();
        match self.child.wait().ok().and_then(|status| status.code()) {
            Some(EXIT_NEEDS_ROOT) => "changing kernel settings needs root".to_owned(),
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
        if was_killed
            && !command(&self.script, &self.tuning).output().is_ok_and(|output| output.status.success())
        {
            tell("ringbolt-tune was killed, and the host may still be tuned: see `ringbolt-tune show`");
        }
    }
}

impl Drop for Tuner {
    fn drop(&mut self) {
        self.close();
    }
}
