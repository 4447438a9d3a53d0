//! `ringbolt-loadgen ab`: two variants of a server or of its host, in alternating rounds.

use super::pairs::{self, Pairs};
use super::run::RunArgs;
use crate::compare::Gate;
use crate::interrupts;
use crate::launcher::{Program, is_local};
use crate::parse::parse_cores;
use crate::trial::Trial;
use crate::tuning::Tuning;
use crate::words::tell;
use std::process::ExitCode;

#[derive(clap::Args, Debug)]
// Runs differ more from each other than the seconds of one run do, so many short runs show the most.
#[command(mut_arg("duration", |flag| flag.default_value("2s")))]
#[command(mut_arg("warm_up", |flag| flag.default_value("500ms")))]
pub struct AbArgs {
    /// First variant: ringbolt-server flags, or DIALECT@ADDRESS and a server command
    #[arg(long, value_name = "VARIANT", default_value = "", allow_hyphen_values = true)]
    a: String,
    /// Second variant, in the same form as --a
    #[arg(long, value_name = "VARIANT", default_value = "", allow_hyphen_values = true)]
    b: String,
    #[command(flatten)]
    tuning: Tuning,
    /// Pairs of runs, which measure for 2s each unless --duration is given
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    gate: Gate,
    #[command(flatten)]
    run: RunArgs,
}

impl AbArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let (trial, tuning) = self.plan()?;
        let mut pairs = Pairs::new(trial, [&self.a, &self.b])?;
        if let Some(tuning) = tuning {
            pairs.tune(tuning)?;
        }
        let destination = self.run.shared.output.clone();
        destination.create()?;
        let (sides, comparisons) = pairs.compare(self.rounds, &mut destination.reporter())?;
        destination.write(|folder| pairs::write(&folder.join("index.html"), &sides, &comparisons))?;
        destination.announce("index.html");
        // What was interrupted holds no gate.
        if interrupts::caught() { Ok(ExitCode::SUCCESS) } else { self.gate.judge(&comparisons) }
    }

    /// Checks the flags before any host is reached.
    fn plan(&self) -> Result<(Trial, Option<Tuning>), String> {
        let trial = self.run.trial()?;
        let is_running = trial.server.address.is_some();
        if is_running && !(self.a.is_empty() && self.b.is_empty()) {
            return Err("--a and --b start their own servers: remove them, or --address".to_owned());
        }
        let cores =
            self.run.process.server_cores.as_deref().map(parse_cores).transpose()?.unwrap_or_default();
        let tuning = self.tuning.is_given().then(|| Tuning { cores, ..self.tuning.clone() });
        if tuning.is_none() && self.a == self.b {
            return Err("both variants are the same: set --a, --b, --profile or --nic".to_owned());
        }
        for text in [&self.a, &self.b] {
            // A command such as `ssh` may start its server on a host whose settings are not this one's.
            if let Program::Command { address, .. } = pairs::variant(&trial, text)?.server.program
                && tuning.is_some()
                && self.run.shared.remote.server_via.is_none()
                && !is_local(&address.into())
            {
                return Err(format!(
                    "the server at {address} is not on this host, so this host is not tuned: reach the \
                     server's host with --server-via 'ssh HOST', and give the command as it runs there"
                ));
            }
        }
        let overridden = [
            ("--server-pid", !is_running && !self.run.shared.server_pid.is_empty()),
            ("--server-flags", self.run.process.server_flags.is_some()),
            ("--name", self.run.shared.name.is_some()),
        ];
        for (flag, _) in overridden.into_iter().filter(|(_, is_given)| *is_given) {
            tell(format_args!("ringbolt-loadgen: warning: {flag} has no effect on `ab`: use --a and --b"));
        }
        Ok((trial, tuning))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Alone {
        #[command(flatten)]
        ab: AbArgs,
    }

    #[test]
    fn this_host_is_not_tuned_for_a_server_on_another() {
        let error = |flags: &[&str]| Alone::parse_from([&["ab"], flags].concat()).ab.plan().err();
        let (here, there) =
            ("--b=nats@127.0.0.1:4333 nats-server", "--b=nats@192.0.2.1:4333 ssh bus nats-server");
        let refusal = error(&["--profile=latency", there]).expect("a refusal");
        assert!(refusal.contains("192.0.2.1") && refusal.contains("--server-via"), "{refusal}");
        assert_eq!(error(&["--profile=latency", here]), None);
        assert_eq!(error(&["--profile=latency", there, "--server-via=ssh bus"]), None);
        assert_eq!(error(&[there]), None);
    }
}
