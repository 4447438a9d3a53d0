//! Two variants of a trial in alternating rounds, for `ab` and the demo.
//!
//! [`Pairs`] owns the running server's address and the reservation of the server's host, so every run without
//! the tuning sees the same host, and dropping it restores that host.

use crate::compare::{self, Comparison, Side, compare};
use crate::dialect::Dialect;
use crate::interrupts;
use crate::launcher::{Program, Reached};
use crate::output::{self, write_json};
use crate::progress::Reporter;
use crate::series::{Series, Turn};
use crate::trial::Trial;
use crate::tuning::{Reservation, Tuning};
use crate::words::{redact, say, tell};
use ringbolt_protocol::text;
use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

pub(super) struct Pairs {
    /// The name of each workload is the label of its side.
    sides: [Trial; 2],
    /// Without it, each run starts a server.
    running: Option<Reached>,
    /// It is switched on around each run of the second side.
    tuned_host: Option<Reservation>,
}

/// The trial on the server that `text` describes: `--wait latency`, `nats --wait latency` or
/// `nats@127.0.0.1:4333 command …`.
pub(super) fn variant(trial: &Trial, text: &str) -> Result<Trial, String> {
    let (head, line) = text.split_once(' ').unwrap_or((text, ""));
    let Some((dialect, address)) = head.split_once('@') else {
        let (dialect, flags) =
            Dialect::named(head).map_or((trial.workload.dialect, text), |named| (named, line));
        let label = redact([format!("ringbolt {text}")]).concat();
        return Ok(trial.on(&label, Program::ringbolt(flags), dialect));
    };
    let dialect = Dialect::named(dialect).ok_or_else(|| {
        format!("'{dialect}' is not a dialect: native, nats, redis, mqtt, mqtt-qos1, mqtt-sessions or raw")
    })?;
    let address = address.parse().map_err(|_| format!("'{address}' is not an address: write IP:PORT"))?;
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    if words.is_empty() {
        return Err("the variant needs a server command after its address".to_owned());
    }
    let program = Program::Command { words, address };
    Ok(trial.on(program.name(), program.clone(), dialect))
}

impl Pairs {
    /// With an address, both sides drive the server there.
    pub fn new(mut trial: Trial, variants: [&str; 2]) -> Result<Pairs, String> {
        let running = trial.server.address.is_some().then(|| trial.reach()).transpose()?;
        Ok(Pairs {
            sides: [variant(&trial, variants[0])?, variant(&trial, variants[1])?],
            running,
            tuned_host: None,
        })
    }

    /// Tunes the server's host for the second side. Returns how many of its settings that changes.
    pub fn tune(&mut self, mut tuning: Tuning) -> Result<usize, String> {
        let (trial, remote) = (&self.sides[1], &self.sides[1].remote);
        // Even a local address may lead through a tunnel, so only the process shows the server's host.
        if let (Some(address), []) = (&trial.server.address, &remote.pids[..]) {
            let others = trial.workload.other_nodes.iter().map(|node| format!(" or {}", node.address));
            let address = address.to_string() + &String::from_iter(others);
            return Err(match remote.via {
                Some(_) => format!(
                    "the server at {address} was not found on the host behind --server-via, so that host is \
                     not tuned: if the server runs there, name its process with --server-pid"
                ),
                None => format!(
                    "the server at {address} was not found on this host, so this host is not tuned: reach \
                     the server's host with --server-via 'ssh HOST', or name a local process with \
                     --server-pid"
                ),
            });
        }
        if tuning.cores.is_empty() {
            tuning.cores = trial.server_cores()?;
        }
        let host = Reservation::new(remote.link()?, &tuning)?;
        if host.preview.changes == 0 {
            skipped_notes(&host.preview.skipped).iter().map(text::line).for_each(tell);
            let rest = if host.preview.skipped.is_empty() { "" } else { " or cannot be set here" };
            return Err(format!(
                "the {tuning} changes nothing, because each of its rows is already in force{rest}"
            ));
        }
        let has_one_server = self.sides[0].workload.name == self.sides[1].workload.name;
        for (side, host) in self.sides.iter_mut().zip(["current settings".to_owned(), tuning.to_string()]) {
            side.workload.name =
                if has_one_server { host } else { format!("{}, {host}", side.workload.name) };
        }
        Ok(self.tuned_host.insert(host).preview.changes)
    }

    /// Runs the rounds, and prints their comparison. A signal ends it with the rounds there are.
    pub fn compare(
        self,
        rounds: u32,
        reporter: &mut Reporter,
    ) -> Result<(Vec<Side>, Vec<Comparison>), String> {
        let mut series = Series::of(&self.sides).in_rounds(rounds).keeping_cut_runs();
        let ended = series.run(reporter, |side, reporter| {
            let host = self.tuned_host.as_ref().filter(|_| side == 1);
            let switch = |is_on| host.map_or(Ok(()), |host| host.switch(is_on));
            switch(true)?;
            let run = interrupts::check().and_then(|()| match &self.running {
                Some(server) => self.sides[side].search_or_measure(server, reporter),
                None => self.sides[side].measure(reporter),
            });
            // A run counts only if the tuner is still there, because an ended tuner has restored the host.
            switch(false).and(run).map(Turn::Ran)
        });
        let sides = series.into_sides(ended)?;
        // A signal came before the second side had run.
        if let [only] = &sides[..] {
            only.all_runs().for_each(|run| say(output::table(run)));
        }
        let mut comparisons = compare(&sides);
        for comparison in &mut comparisons {
            comparison
                .notes
                .extend(self.tuned_host.iter().flat_map(|host| skipped_notes(&host.preview.skipped)));
            if interrupts::caught() {
                comparison.warnings.push("the comparison was interrupted before its last round".to_owned());
            }
            say(comparison.table());
        }
        Ok((sides, comparisons))
    }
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

/// Writes every run and the comparison beside their page.
pub(super) fn write(page: &Path, sides: &[Side], comparisons: &[Comparison]) -> io::Result<()> {
    for (letter, side) in ('a'..).zip(sides) {
        let mut folders = (1..).map(|round| page.with_file_name(format!("{letter}{round}")));
        side.all_runs().zip(&mut folders).try_for_each(|(run, folder)| output::write_all(&folder, run))?;
        // The further rounds of an earlier comparison would pass for those of this one.
        folders.take_while(|folder| folder.join("run.json").exists()).try_for_each(fs::remove_dir_all)?;
    }
    write_json(&page.with_file_name("comparison.json"), &comparisons)?;
    fs::write(page, compare::page(sides, comparisons))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variant_is_flags_or_a_command_behind_its_dialect() {
        let trial = super::super::run::read("").expect("the defaults");
        let read = |text| variant(&trial, text).map(|side| (side.workload.dialect, side.server.program));
        assert_eq!(read("--wait latency"), Ok((Dialect::Native, Program::ringbolt("--wait latency"))));
        assert_eq!(read("nats --wait latency"), Ok((Dialect::Nats, Program::ringbolt("--wait latency"))));
        let command = "nats@127.0.0.1:4333 /opt/nats-server -p 4333";
        assert_eq!(variant(&trial, command).expect("a command").workload.name, "nats-server");
        assert!(matches!(read(command), Ok((Dialect::Nats, Program::Command { .. }))));
        for bad in ["amqp@127.0.0.1:1 x", "nats@nowhere x", "nats@127.0.0.1:1"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
