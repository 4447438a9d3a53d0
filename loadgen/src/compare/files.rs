//! `ringbolt-loadgen compare`: loads the files of each side, compares the sides and writes the results.

use super::comparison::compare_sides;
use super::gate::Gate;
use super::input::{self, Options, Unit};
use super::page::page_of_sides;
use super::side::Side;
use crate::words::{say, tell};
use ringbolt_protocol::text;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const EXIT_USAGE: u8 = 2;

pub struct Plan {
    /// Each is a file, a directory with a run.json, or LABEL=FILE,FILE,…
    pub runs: Vec<String>,
    /// Empty, one for all of `runs`, or one for each. `None` stands for `auto`.
    pub units: Vec<Option<Unit>>,
    /// Empty, one for all of `runs`, or one for each. `None` stands for `auto`.
    pub tags: Vec<Option<String>>,
    pub gate: Option<Gate>,
    pub html: Option<PathBuf>,
    pub json: Option<PathBuf>,
}

pub fn run(plan: &Plan) -> ExitCode {
    execute(plan).unwrap_or_else(|error| {
        tell(format_args!("ringbolt-loadgen: {}", text::line(error.to_string())));
        ExitCode::from(EXIT_USAGE)
    })
}

fn execute(plan: &Plan) -> io::Result<ExitCode> {
    let sides = load_sides(plan).map_err(io::Error::other)?;
    let comparisons = compare_sides(&sides);
    comparisons.iter().for_each(|comparison| say(comparison.table()));
    if let Some(path) = &plan.html {
        write(path, &page_of_sides("Comparison", &sides, &comparisons)?)?;
    }
    if let Some(path) = &plan.json {
        write(path, &serde_json::to_string_pretty(&comparisons)?)?;
    }
    plan.gate.as_ref().map_or(Ok(ExitCode::SUCCESS), |gate| gate.judge(&comparisons))
}

fn write(path: &Path, content: &str) -> io::Result<()> {
    let failed = |error| io::Error::other(format!("cannot write {}: {error}", path.display()));
    std::fs::write(path, content).map_err(failed)
}

fn load_sides(plan: &Plan) -> Result<Vec<Side>, String> {
    let units = per_side("--unit", &plan.units, plan.runs.len())?;
    let tags = per_side("--tag", &plan.tags, plan.runs.len())?;
    let is_unit_shared = plan.units.len() == 1;
    let mut sides = Vec::new();
    let mut units_read = Vec::new();
    for ((argument, unit), tag) in plan.runs.iter().zip(units).zip(tags) {
        if !is_unit_shared {
            units_read.clear();
        }
        sides.push(load(argument, &Options { unit, is_unit_shared, tag }, &mut units_read)?);
        let is_scope_complete = !is_unit_shared || sides.len() == plan.runs.len();
        if let Some(unit) = unit.filter(|unit| is_scope_complete && !units_read.contains(unit)) {
            let files = if is_unit_shared { "these files" } else { argument };
            return Err(format!(
                "--unit {unit} has no effect on {files}, whose unit is already known: remove it, or write \
                 auto in its place"
            ));
        }
    }
    Ok(sides)
}

fn per_side<T: Clone>(flag: &str, values: &[Option<T>], sides: usize) -> Result<Vec<Option<T>>, String> {
    match values.len() {
        0 | 1 => Ok(vec![values.first().cloned().flatten(); sides]),
        count if count == sides => Ok(values.to_vec()),
        count => {
            Err(format!("{flag} has {count} values for {sides} runs: give one for all, or one for each"))
        }
    }
}

/// Adds the unit of each file to `units_read`.
fn load(argument: &str, options: &Options, units_read: &mut Vec<Unit>) -> Result<Side, String> {
    // The name of an existing file may contain the separators.
    let is_path = Path::new(argument).exists();
    let (label, files) = argument.split_once('=').filter(|_| !is_path).unwrap_or(("", argument));
    let mut rounds = Vec::new();
    for file in files.split(|letter| letter == ',' && !is_path) {
        if file.is_empty() {
            return Err(format!("'{argument}' has an empty file name: write FILE or LABEL=FILE,FILE"));
        }
        let path = if Path::new(file).is_dir() { Path::new(file).join("run.json") } else { file.into() };
        let name = path.display().to_string();
        let opened = File::open(&path).map_err(|error| format!("{name}: {error}"))?;
        let (round, unit) = input::read(&name, opened, options)?;
        rounds.push(round);
        units_read.push(unit);
    }
    let label = match rounds.first().and_then(|round| round.run.as_ref()) {
        _ if !label.is_empty() => label.to_owned(),
        Some(run) => format!("{} ({files})", run.name),
        None => files.to_owned(),
    };
    Ok(Side::new(label, rounds))
}
