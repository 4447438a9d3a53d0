//! Two variants in ABBA rounds: a slow drift of the machine falls on both alike.

use crate::compare::{Comparison, Gate, Group, compare, page};
use crate::dialect::Dialect;
use crate::launcher::{Program, Reached};
use crate::output::Destination;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::series::{Series, Turn};
use crate::trial::Trial;
use crate::tuning::{Preview, Reservation, Tuning};
use crate::words::{redact, say, tell};
use crate::{interrupts, output};
use ringbolt_protocol::text;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

pub struct Plan {
    pub variants: [Variant; 2],
    /// What both are measured by.
    pub trial: Trial,
    /// Pairs of runs.
    pub rounds: u32,
    pub gate: Option<Gate>,
    /// Where every run and the comparison are written.
    pub(crate) destination: Destination,
}

/// What one side of the comparison runs.
#[derive(Clone, PartialEq, Debug)]
pub struct Variant {
    pub label: String,
    /// The server to start, and its dialect. Without one, that at the trial's address runs.
    pub server: Option<(Dialect, Program)>,
    /// What is applied to the server's host around the run.
    pub tuning: Option<Tuning>,
}

impl Variant {
    /// Reads `--wait latency`, `nats --wait latency` or `nats@127.0.0.1:4333 command …`.
    pub fn parse(text: &str) -> Result<Variant, String> {
        Variant::parse_for(text, Dialect::Native)
    }

    /// Like `parse`, with the dialect of a variant that names none.
    pub fn parse_for(text: &str, default: Dialect) -> Result<Variant, String> {
        let (head, line) = text.split_once(' ').unwrap_or((text, ""));
        let Some((dialect, address)) = head.split_once('@') else {
            let named = Dialect::named(head);
            let (dialect, flags) = named.map_or((default, text), |dialect| (dialect, line));
            let label = if text.is_empty() {
                "ringbolt".to_owned()
            } else {
                redact([format!("ringbolt {text}")]).concat()
            };
            return Ok(Variant { label, server: Some((dialect, Program::ringbolt(flags))), tuning: None });
        };
        let known = Dialect::named(dialect).ok_or_else(|| {
            format!(
                "'{dialect}' is not a dialect: native, nats, redis, mqtt, mqtt-qos1, mqtt-sessions or raw"
            )
        })?;
        let address = address.parse().map_err(|_| format!("'{address}' is not an address: write IP:PORT"))?;
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        if words.is_empty() {
            return Err("the variant needs a server command after its address".to_owned());
        }
        let program = Program::Command { words, address };
        Ok(Variant { label: program.name().to_owned(), server: Some((known, program)), tuning: None })
    }
}

/// Gives the second variant a profile.
pub fn with_profile(variants: [Variant; 2], profile: &str) -> [Variant; 2] {
    with_tuning(variants, Tuning::of_profile(profile))
}

/// Tunes the host of the second variant. The first has the host as it is, perhaps with a profile.
pub fn with_tuning(mut variants: [Variant; 2], tuning: Tuning) -> [Variant; 2] {
    let is_same_server = variants[0].server == variants[1].server;
    for (variant, host) in variants.iter_mut().zip(["current settings".to_owned(), tuning.to_string()]) {
        variant.label = if is_same_server { host } else { format!("{}, {host}", variant.label) };
    }
    variants[1].tuning = Some(tuning);
    variants
}

/// What the profile would do to the server's host.
pub(crate) fn preview(trial: &Trial, profile: &str) -> Result<Preview, String> {
    Ok(reserve(trial, &Tuning::of_profile(profile))?.preview.clone())
}

/// Reserves the server's host. A running server must have been reached.
fn reserve(trial: &Trial, tuning: &Tuning) -> Result<Reservation, String> {
    let remote = &trial.workload.remote;
    // Even a local address may lead through a tunnel, so only the process shows which host is the server's.
    if let (Some(address), []) = (&trial.server.address, &remote.pids[..]) {
        return Err(match remote.via {
            Some(_) => format!(
                "the server at {address} was not found on the host behind --server-via, so that host is not \
                 tuned: if the server runs there, name its process with --server-pid"
            ),
            None => format!(
                "the server at {address} was not found on this host, so this host is not tuned: reach the \
                 server's host with --server-via 'ssh HOST', or name a local process with --server-pid"
            ),
        });
    }
    let cores = if tuning.cores.is_empty() { trial.server_cores()? } else { tuning.cores.clone() };
    Reservation::new(remote.link()?, &Tuning { cores, ..tuning.clone() })
}

pub(crate) fn changes_nothing(profile: &str, preview: &Preview) -> String {
    without_effect(&Tuning::of_profile(profile), preview)
}

fn without_effect(tuning: &Tuning, preview: &Preview) -> String {
    let rest = if preview.skipped.is_empty() { "" } else { " or cannot be set here" };
    format!("the {tuning} changes nothing, because each of its rows is already in force{rest}")
}

pub fn run(plan: &Plan) -> Result<ExitCode, String> {
    let mut trial = plan.trial.clone();
    if trial.server.address.is_some() {
        trial.reach()?;
    }
    let tuning = plan.variants[1].tuning.as_ref();
    let host = tuning.map(|tuning| reserve(&trial, tuning)).transpose()?;
    let preview = host.as_ref().map(|host| host.preview.clone()).unwrap_or_default();
    if let Some(tuning) = tuning.filter(|_| preview.changes == 0) {
        skipped_notes(&preview.skipped).iter().map(text::line).for_each(tell);
        return Err(without_effect(tuning, &preview));
    }
    plan.destination.create()?;
    let groups = alternate(&trial, &plan.variants, plan.rounds, host, &mut plan.destination.reporter())?;
    let comparisons = conclude(&groups, &preview.skipped);
    plan.destination.write(|folder| write(&groups, &comparisons, folder))?;
    plan.destination.announce_page();
    match &plan.gate {
        // What was interrupted holds no gate.
        Some(gate) if !interrupts::caught() => gate.judge(&comparisons).map_err(|error| error.to_string()),
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// ABBA: the order turns round every time. A signal ends it with the rounds there are.
pub fn rounds(
    trial: &Trial,
    variants: &[Variant; 2],
    rounds: u32,
    reporter: &mut Reporter,
) -> Result<Vec<Group>, String> {
    let host = variants[1].tuning.as_ref().map(|tuning| reserve(trial, tuning)).transpose()?;
    alternate(trial, variants, rounds, host, reporter)
}

fn alternate(
    trial: &Trial,
    variants: &[Variant; 2],
    rounds: u32,
    host: Option<Reservation>,
    reporter: &mut Reporter,
) -> Result<Vec<Group>, String> {
    let labels = variants.iter().map(|variant| variant.label.clone());
    let mut series = Series::new(labels).in_rounds(rounds).keeping_cut_runs();
    let ended = series.run(reporter, |side, reporter| {
        let variant = &variants[side];
        let run = match host.as_ref().filter(|_| variant.tuning.is_some()) {
            Some(host) => tuned(host, || once(trial, variant, reporter)),
            None => once(trial, variant, reporter),
        };
        run.map(Turn::Ran)
    });
    series.into_groups(ended)
}

/// A run counts only if the tuner is still there after it, because an ended tuner has restored the host.
fn tuned(host: &Reservation, run: impl FnOnce() -> Result<RunResult, String>) -> Result<RunResult, String> {
    host.switch(true)?;
    let run = interrupts::check().and_then(|()| run());
    host.switch(false).and(run)
}

/// One run on the host as it is. A server that it starts has stopped when it returns.
pub(crate) fn once(trial: &Trial, variant: &Variant, reporter: &mut Reporter) -> Result<RunResult, String> {
    let mut trial = trial.clone();
    let servers = match &variant.server {
        None => {
            let address = trial.server.address.clone().ok_or("--address is missing")?;
            Reached::new(Vec::new(), address, trial.server.pid)
        }
        Some((dialect, program)) => {
            trial.workload.dialect = *dialect;
            (trial.server.program, trial.server.pid) = (program.clone(), None);
            // A side that has no Unix socket uses TCP.
            trial.server.unix &= *dialect == Dialect::Native && matches!(program, Program::Ringbolt { .. });
            trial.reach()?
        }
    };
    trial.workload.transport.shm &= matches!(servers.address(), ringbolt_ring::Address::Unix(_));
    trial.workload.name = variant.label.clone();
    trial.search_or_measure(&servers, reporter)
}

/// Compares the groups and prints the result. `skipped` holds the rows of the profile that were not applied.
pub(crate) fn conclude(groups: &[Group], skipped: &[String]) -> Vec<Comparison> {
    // A signal came before the second variant had run.
    if let [only] = groups {
        only.runs.iter().for_each(|run| say(output::table(run)));
    }
    let mut comparisons = compare(groups);
    for comparison in &mut comparisons {
        comparison.notes.extend(skipped_notes(skipped));
        if interrupts::caught() {
            comparison.warnings.push("the comparison was interrupted before its last round".to_owned());
        }
        say(comparison.table());
    }
    comparisons
}

/// One note for each reason, because a virtual machine lacks many settings.
fn skipped_notes(rows: &[String]) -> Vec<String> {
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for row in rows {
        let (name, reason) = row.split_once(": ").unwrap_or((row, "no reason given"));
        by_reason.entry(reason).or_default().push(name);
    }
    by_reason
        .iter()
        .map(|(reason, names)| format!("the tuner skipped {}: {reason}", names.join(", ")))
        .collect()
}

/// Writes every run, the comparison and its page.
pub(crate) fn write(groups: &[Group], comparisons: &[Comparison], folder: &Path) -> std::io::Result<()> {
    for (side, group) in groups.iter().enumerate() {
        for (round, run) in group.runs.iter().enumerate() {
            let letter = char::from(b'a' + side as u8);
            let below: PathBuf = folder.join(format!("{letter}{}", round + 1));
            output::write_all(&below, run)?;
        }
    }
    std::fs::write(folder.join("comparison.json"), serde_json::to_string_pretty(comparisons)?)?;
    std::fs::write(folder.join("index.html"), page("Comparison", groups, comparisons)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variant_is_flags_or_a_command_behind_its_dialect() {
        let flags = Variant::parse("--wait latency").expect("flags");
        assert_eq!(flags.server, Some((Dialect::Native, Program::ringbolt("--wait latency"))));
        let nats = Variant::parse("nats --wait latency").expect("a dialect and flags");
        assert_eq!(nats.server, Some((Dialect::Nats, Program::ringbolt("--wait latency"))));
        let nats = Variant::parse("nats@127.0.0.1:4333 /opt/nats-server -p 4333").expect("a command");
        assert_eq!(nats.label, "nats-server");
        assert!(matches!(nats.server, Some((Dialect::Nats, Program::Command { .. }))));
        for bad in ["amqp@127.0.0.1:1 x", "nats@nowhere x", "nats@127.0.0.1:1"] {
            assert!(Variant::parse(bad).is_err(), "{bad}");
        }
    }
}
