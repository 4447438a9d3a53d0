//! What is to be compared, and in which order.

use super::systems::Programs;
use crate::interrupts;
use crate::progress::Reporter;
use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

pub struct Plan {
    pub programs: Programs,
    /// The rows of streams instead, and where their stores are made.
    pub streams: bool,
    pub directory: Option<PathBuf>,
    /// Names; empty: all.
    pub rows: Vec<String>,
    /// The beginnings of the labels of the systems to run; empty: all.
    pub systems: Vec<String>,
    /// Only name the rows.
    pub list: bool,
    pub rounds: u32,
    /// Of each run: not measured, and measured.
    pub warm_up: Duration,
    pub duration: Duration,
    pub server_cores: String,
    pub driver_cores: Vec<usize>,
    /// An earlier comparison to print anew, instead.
    pub again: Option<PathBuf>,
    pub out: Option<PathBuf>,
    pub quiet: bool,
}

impl Plan {
    /// Those of a row's systems that `--system` names.
    pub(super) fn select<S>(&self, mut all: Vec<S>, label: fn(&S) -> String) -> Result<Vec<S>, String> {
        let is_named = |system: &S, name: &String| label(system).starts_with(name);
        if let Some(name) = self.systems.iter().find(|name| !all.iter().any(|system| is_named(system, name)))
        {
            let labels: Vec<String> = all.iter().map(label).collect();
            return Err(format!("--system {name:?} is not in this row: choose from {labels:?}"));
        }
        if !self.systems.is_empty() {
            all.retain(|system| self.systems.iter().any(|name| is_named(system, name)));
        }
        Ok(all)
    }

    /// Runs each system once a round, every second round in reverse. Returns its runs, and why others failed.
    pub(super) fn interleave<R>(
        &self,
        row: &str,
        rounds: u32,
        labels: &[impl Display],
        mut once: impl FnMut(usize) -> Result<R, String>,
    ) -> Vec<(Vec<R>, Vec<String>)> {
        let reporter = Reporter::new(self.quiet);
        let mut results: Vec<_> = labels.iter().map(|_| (Vec::new(), Vec::new())).collect();
        for round in 1..=rounds {
            for turn in 0..labels.len() {
                let place = if round % 2 == 1 { turn } else { labels.len() - 1 - turn };
                reporter.say(&format!("{row}, round {round} of {rounds}: {}", labels[place]));
                match once(place) {
                    // A run that was cut short has no place beside whole ones.
                    _ if interrupts::caught() => return results,
                    Ok(run) => results[place].0.push(run),
                    // One that cannot do a row is said so, and does not end the others'.
                    Err(reason) => results[place].1.push(reason),
                }
            }
        }
        results
    }
}
