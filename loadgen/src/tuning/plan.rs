//! What the tuner is asked to try.

use serde::{Deserialize, Serialize};
use std::fmt;

/// What is tried: a profile, a plan for the interrupts and queues of a network card, or both.
#[derive(clap::Args, Clone, Default, Debug, Serialize, Deserialize)]
pub struct Tuning {
    /// Apply this ringbolt-tune profile to the server's host for the second variant
    #[arg(long, value_name = "PROFILE")]
    pub profile: Option<String>,
    /// Enable an opt-in row of the profile, or override a row's value; may be repeated
    #[arg(long, value_name = "KEY[=VALUE]", requires = "profile", help_heading = "Tuning")]
    pub with: Vec<String>,
    /// Leave out a row of the profile; may be repeated
    #[arg(long, value_name = "KEY", requires = "profile", help_heading = "Tuning")]
    pub without: Vec<String>,
    /// Apply the IRQ plan for this network card of the server's host for the second variant
    #[arg(long, value_name = "NAME", help_heading = "Tuning")]
    pub nic: Option<String>,
    /// Receive packet steering in the IRQ plan [default: auto]
    #[arg(long, value_parser = ["auto", "on", "off"], requires = "nic", help_heading = "Tuning")]
    pub rps: Option<String>,
    /// Interrupt delay of the card in the IRQ plan, in microseconds
    #[arg(long, value_name = "N", requires = "nic", help_heading = "Tuning")]
    pub rx_usecs: Option<String>,
    /// Move other interrupts off the server's cores in the IRQ plan
    #[arg(long, requires = "nic", help_heading = "Tuning")]
    pub isolate: bool,
    /// The server's cores, if they are known.
    #[arg(skip)]
    pub cores: Vec<usize>,
}

impl Tuning {
    pub fn is_given(&self) -> bool {
        self.profile.is_some() || self.nic.is_some()
    }

    /// The words for the tuner that adjust the profile and the plan.
    pub(super) fn options(&self) -> impl Iterator<Item = &str> {
        let values = [&self.with[..], &self.without[..], self.rps.as_slice(), self.rx_usecs.as_slice()];
        let flags = ["--with", "--without", "--rps", "--rx-usecs"].into_iter().zip(values);
        let words = flags.flat_map(|(flag, values)| values.iter().flat_map(move |value| [flag, value]));
        words.chain(self.isolate.then_some("--isolate"))
    }
}

impl fmt::Display for Tuning {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let profile = self.profile.iter().map(|profile| format!("profile {profile}"));
        let parts = Vec::from_iter(profile.chain(self.nic.iter().map(|nic| format!("IRQ plan for {nic}"))));
        write!(out, "{}", parts.join(" and "))?;
        self.options().try_for_each(|word| write!(out, " {word}"))
    }
}
