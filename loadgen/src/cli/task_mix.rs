//! The flags of the workload `tasks mixed`.

use super::given::first_of;
use crate::parse::{parse_share, parse_time};
use crate::tasks::{Kind, Mix};
use clap::{Args, value_parser};
use std::time::Duration;

const KINDS: [(&str, Kind); 6] = [
    ("plain", Kind::Plain),
    ("output", Kind::Output),
    ("children", Kind::Children),
    ("signal", Kind::Signal),
    ("timer", Kind::Timer),
    ("lasting", Kind::Lasting),
];
const SHARES: &str = "output=0.1,children=0.05,signal=0.05,timer=0.05";
/// The least is that of `ringbolt task setup`: half of it is a step's deadline.
const MAX_AGES: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(10_000 * 3600)];

#[derive(Args, Debug)]
pub struct MixArgs {
    /// Number of capabilities [default: 100]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=10_000))]
    #[arg(help_heading = "Mixed")]
    capabilities: Option<u32>,
    /// Number of tenants, or 0 for none [default: 1000, or 10 with --address]
    #[arg(long, value_name = "N", help_heading = "Mixed")]
    tenants: Option<u32>,
    /// Shares of the kinds output, children, signal, timer and lasting; the rest is plain [default:
    /// output=0.1,children=0.05,signal=0.05,timer=0.05]
    #[arg(long, value_name = "KIND=SHARE,...", help_heading = "Mixed")]
    mix: Option<String>,
    /// How long tasks and output are kept [default: 2m]
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = "Mixed")]
    max_age: Option<Duration>,
    /// Fail if memory or disk changes by more than this share from the run's middle third to its last
    #[arg(long, value_name = "SHARE", value_parser = parse_share, help_heading = "Mixed")]
    drift: Option<f64>,
}

impl MixArgs {
    pub fn first_given(&self) -> Option<&'static str> {
        first_of([
            ("capabilities", self.capabilities.is_some()),
            ("tenants", self.tenants.is_some()),
            ("mix", self.mix.is_some()),
            ("max-age", self.max_age.is_some()),
            ("drift", self.drift.is_some()),
        ])
    }

    /// The first given option that needs servers which the run has started on this host.
    pub fn first_local(&self) -> Option<&'static str> {
        self.drift.map(|_| "drift").or(self.max_age.map(|_| "max-age"))
    }

    pub fn mix(&self, payload: Option<u32>, is_shared: bool) -> Result<Mix, String> {
        let max_age = self.max_age.unwrap_or(Duration::from_secs(120));
        if !(MAX_AGES[0]..=MAX_AGES[1]).contains(&max_age) {
            return Err(format!("--max-age must be from 10s to 10000h, not {max_age:?}"));
        }
        let shares = parse_shares(self.mix.as_deref().unwrap_or(SHARES));
        Ok(Mix {
            capabilities: self.capabilities.unwrap_or(100),
            // The deletion of each tenant reads all tasks of a running server.
            tenants: self.tenants.unwrap_or(if is_shared { 10 } else { 1000 }),
            input_bytes: payload.map(|bytes| bytes as usize),
            shares: shares.map_err(|error| format!("--mix: {error}"))?,
            max_age,
            drift_max: self.drift,
        })
    }
}

fn parse_shares(text: &str) -> Result<Vec<(f64, Kind)>, String> {
    let mut shares: Vec<(f64, Kind)> = Vec::new();
    for part in text.split(',') {
        let (name, share) = part.split_once('=').unwrap_or_default();
        let Some((_, kind)) = KINDS.into_iter().find(|&(known, _)| known == name) else {
            let names = KINDS.map(|(name, _)| name).join(", ");
            return Err(format!("'{part}' is not KIND=SHARE with one of {names}"));
        };
        if shares.iter().any(|&(_, earlier)| earlier == kind) {
            return Err(format!("{name} is named twice"));
        }
        shares.push((parse_share(share)?, kind));
    }
    // Rounding must not refuse shares that add up to 1.
    if shares.iter().map(|(share, _)| share).sum::<f64>() > 1.0 + 1e-9 {
        return Err(format!("the shares in '{text}' add up to more than 1"));
    }
    Ok(shares)
}
