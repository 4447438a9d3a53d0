//! The flags of `ab`.

use super::compare::GateArgs;
use super::run::RunArgs;
use crate::ab::{self, Variant};
use crate::words::tell;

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
    /// Apply this ringbolt-tune profile for the second variant
    #[arg(long, value_name = "PROFILE")]
    profile: Option<String>,
    /// Pairs of runs, which measure for 2s each unless --duration is given
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    gate: GateArgs,
    #[command(flatten)]
    run: RunArgs,
}

impl AbArgs {
    pub fn plan(&self) -> Result<ab::Plan, String> {
        let mut variants = [Variant::parse(&self.a)?, Variant::parse(&self.b)?];
        if let Some(profile) = &self.profile {
            variants = ab::with_profile(variants, profile);
        }
        if variants[0] == variants[1] {
            return Err("both variants are the same: set --a, --b or --profile".to_owned());
        }
        if !self.run.trial()?.workload.other_nodes.is_empty() {
            return Err("`ab` starts its own servers: remove the list in --address".to_owned());
        }
        let overridden = [
            ("--address", self.run.address.is_some()),
            ("--server-pid", !self.run.server_pid.is_empty()),
            ("--server-flags", !self.run.server_flags.is_empty()),
            ("--dialect", self.run.transport.is_other_plain_dialect()),
            ("--name", self.run.name.is_some()),
        ];
        for (flag, _) in overridden.into_iter().filter(|(_, is_given)| *is_given) {
            tell(format_args!("ringbolt-loadgen: warning: {flag} has no effect on `ab`: use --a and --b"));
        }
        Ok(ab::Plan {
            variants,
            trial: self.run.trial()?,
            rounds: self.rounds,
            gate: self.gate.gate(),
            out: self.run.out.clone(),
            quiet: self.run.quiet,
        })
    }
}
