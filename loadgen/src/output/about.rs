//! What was measured, when, and on which hosts, for a terminal and for every page.
//!
//! A result is read by people who did not run it. Each fact names its host, because the `host` of a run is
//! the generator's, and describes the server only if both ran on one machine.

use super::phrases::workload;
use super::report::Report;
use crate::host::Fingerprint;
use crate::result::RunResult;
use std::time::{Duration, UNIX_EPOCH};

/// A name and its value.
pub type Fact = (&'static str, String);

pub const NOT_RECORDED: &str = "not recorded";
/// A page lists this many values of a fact that differs between its runs.
const VALUES_MAX: usize = 3;
/// The end of the year 9999.
const UNIX_MILLIS_MAX: u64 = 253_402_300_799_000;

fn date(unix_millis: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(unix_millis.min(UNIX_MILLIS_MAX));
    humantime::format_rfc3339_seconds(time).to_string().replace('T', " ").replace('Z', " UTC")
}

/// When the first and the last of some runs started.
pub fn dates(starts: impl Iterator<Item = u64> + Clone) -> Fact {
    let text = match [starts.clone().min(), starts.max()].map(|start| start.map(date)) {
        [Some(first), Some(last)] if first != last => format!("{first} to {last}"),
        [first, _] => first.unwrap_or_else(|| NOT_RECORDED.to_owned()),
    };
    ("measured", text)
}

/// A command line as a shell would take it, without the directory of the program.
pub fn command(words: &[String]) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_=+.,:/@%".contains(letter);
    let quoted = |word: &str| {
        if word.chars().all(is_plain) && !word.is_empty() {
            return word.to_owned();
        }
        format!("'{}'", word.replace('\'', r"'\''"))
    };
    let program = words.first().and_then(|path| path.rsplit('/').next());
    let words = program.into_iter().chain(words.iter().skip(1).map(String::as_str));
    words.map(quoted).collect::<Vec<_>>().join(" ")
}

/// Files of 0.5.0 and earlier have the usage of a server only if it ran beside the generator.
pub fn is_local(run: &RunResult) -> bool {
    run.server.as_ref().map_or(run.usage.server.is_some(), |server| server.is_local)
}

pub fn server_host(run: &RunResult) -> Option<&Fingerprint> {
    if is_local(run) { Some(&run.host) } else { run.server.as_ref()?.host.as_ref() }
}

/// The name and the version, if the run has recorded one of them.
pub fn server(run: &RunResult) -> Option<String> {
    let server = run.server.as_ref()?;
    let version = server.version.as_ref().map(|version| format!("version {version}"));
    let parts = Vec::from_iter(server.name.clone().into_iter().chain(version));
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn both_hosts(host: &Fingerprint) -> Fact {
    ("both hosts", format!("the same machine: {}", host.summary()))
}

pub fn hosts(run: &RunResult) -> Vec<Fact> {
    if is_local(run) {
        return vec![both_hosts(&run.host)];
    }
    let summary = server_host(run).map(Fingerprint::summary).filter(|summary| !summary.is_empty());
    let summary = summary.unwrap_or_else(|| NOT_RECORDED.to_owned());
    vec![("server's host", summary), ("generator's host", run.host.summary())]
}

/// The facts of a command that starts all its servers on the generator's host.
pub fn of_command(started_unix_millis: Option<u64>, words: &[String], host: &Fingerprint) -> [Fact; 3] {
    [dates(started_unix_millis.into_iter()), ("command", command(words)), both_hosts(host)]
}

pub fn now_unix_millis() -> Option<u64> {
    UNIX_EPOCH.elapsed().ok().map(|time| time.as_millis() as u64)
}

fn of_run(run: &RunResult) -> Vec<Fact> {
    let place = format!("at {}", run.workload.address);
    let mut facts = vec![
        ("command", command(&run.command_line)),
        ("workload", format!("{}: {}", run.workload.kind, workload(run))),
        ("server", server(run).map_or(place.clone(), |server| format!("{server}, {place}"))),
    ];
    facts.extend(hosts(run));
    facts
}

/// The dates and the other facts of runs. A fact in which they differ has a line for each value, with the
/// run's label.
pub fn of_runs<'r>(runs: impl IntoIterator<Item = (&'r str, &'r RunResult)>) -> Vec<Fact> {
    let runs = Vec::from_iter(runs);
    let mut merged = vec![dates(runs.iter().map(|(_, run)| run.started_unix_millis))];
    let runs = Vec::from_iter(runs.into_iter().map(|(label, run)| (label, of_run(run))));
    for fact @ (name, value) in runs.iter().flat_map(|(_, facts)| facts) {
        if merged.iter().any(|(known, _)| known == name) {
            continue;
        }
        if runs.iter().all(|(_, facts)| facts.contains(fact)) {
            merged.push((name, value.clone()));
            continue;
        }
        let mut lines = Vec::new();
        for (label, facts) in &runs {
            let values = facts.iter().filter(|(other, _)| other == name);
            lines.extend(values.map(|(_, value)| format!("{label}: {value}")));
        }
        if lines.len() > VALUES_MAX {
            let others = lines.len() - 1;
            lines.splice(1.., [format!("The pages of the other {others} runs have their own.")]);
        }
        merged.push((name, lines.join("\n")));
    }
    merged
}

/// Every recorded setting of the hosts of a run, folded away.
pub fn add_settings(page: &mut Report, run: &RunResult) {
    page.heading(&format!("Host settings during the run '{}'", run.name));
    let own = if is_local(run) { "the host of the server and the generator" } else { "the generator's host" };
    let other = server_host(run).filter(|_| !is_local(run)).map(|host| ("the server's host", host));
    for (whose, host) in other.into_iter().chain([(own, &run.host)]) {
        let mut settings = Report::default();
        settings.facts(&host.facts);
        page.folded(&format!("Settings of {whose}"), &settings);
    }
}
