//! `ringbolt-loadgen compare` loads the files of each side.

use crate::compare::input::{self, Options, Unit};
use crate::compare::{self, Gate, Side, compare};
use crate::output::write_json;
use crate::words::say;
use ringbolt_protocol::text;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;

#[derive(clap::Args, Debug)]
pub struct CompareArgs {
    /// A run.json, .hlog or .hgrm file, a directory with a run.json, or LABEL=FILE,FILE,...
    #[arg(required = true, num_args = 2.., value_name = "RUN")]
    runs: Vec<String>,
    /// Unit of histogram files that state none: ns, us, ms, s or auto. One for all runs, or one for each
    #[arg(long, value_name = "UNITS", value_delimiter = ',', value_parser = unless_auto::<Unit>)]
    unit: Vec<Option<Unit>>,
    /// Histogram to compare: response, service, lateness, another tag of a log, or auto. One for all runs, or
    /// one for each
    #[arg(long, value_name = "TAGS", value_delimiter = ',', value_parser = unless_auto::<String>)]
    tag: Vec<Option<String>>,
    #[command(flatten)]
    gate: Gate,
    /// Write an HTML report with the comparison and overlaid plots
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the comparison as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

fn unless_auto<T: FromStr>(text: &str) -> Result<Option<T>, T::Err> {
    if text == "auto" { Ok(None) } else { text.parse().map(Some) }
}

impl CompareArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let sides = load_sides(self).map_err(text::line)?;
        let comparisons = compare(&sides);
        comparisons.iter().for_each(|comparison| say(comparison.table()));
        let failed = |path: &Path, error| format!("cannot write {}: {error}", path.display());
        if let Some(path) = &self.html {
            fs::write(path, compare::page(&sides, &comparisons)).map_err(|error| failed(path, error))?;
        }
        if let Some(path) = &self.json {
            write_json(path, &comparisons).map_err(|error| failed(path, error))?;
        }
        self.gate.judge(&comparisons)
    }
}

fn load_sides(args: &CompareArgs) -> Result<Vec<Side>, String> {
    let units = per_side("--unit", &args.unit, args.runs.len())?;
    let tags = per_side("--tag", &args.tag, args.runs.len())?;
    let is_unit_shared = args.unit.len() == 1;
    let mut sides = Vec::new();
    let mut units_read = Vec::new();
    for ((argument, unit), tag) in args.runs.iter().zip(units).zip(tags) {
        if !is_unit_shared {
            units_read.clear();
        }
        sides.push(load(argument, &Options { unit, is_unit_shared, tag }, &mut units_read)?);
        let is_scope_complete = !is_unit_shared || sides.len() == args.runs.len();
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
    let (mut rounds, mut seen) = (Vec::new(), BTreeSet::new());
    for file in files.split(|letter| letter == ',' && !is_path) {
        if file.is_empty() {
            return Err(format!("'{argument}' has an empty file name: write FILE or LABEL=FILE,FILE"));
        }
        let path = if Path::new(file).is_dir() { Path::new(file).join("run.json") } else { file.into() };
        let name = path.display().to_string();
        let opened = File::open(&path).map_err(|error| format!("{name}: {error}"))?;
        if !seen.insert(path.canonicalize().unwrap_or(path)) {
            return Err(format!("{name} is listed twice, which would make the runs seem to agree"));
        }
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
