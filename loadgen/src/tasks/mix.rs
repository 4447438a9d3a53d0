//! The flags of the workload `tasks mixed`, and the kinds of its tasks.

use crate::parse::{parse_share, parse_time};
use clap::builder::ArgPredicate;
use clap::{Args, value_parser};
use ringbolt_driver::tasks::mixed::Kind;
use std::time::Duration;

const KINDS: [(&str, Kind); 6] = [
    ("plain", Kind::Plain),
    ("output", Kind::Output),
    ("children", Kind::Children),
    ("signal", Kind::Signal),
    ("timer", Kind::Timer),
    ("lasting", Kind::Lasting),
];
/// The least is that of `ringbolt task setup`: half of it is a step's deadline.
const MAX_AGES: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(10_000 * 3600)];

#[derive(Args, Clone, Debug)]
pub struct Mix {
    /// Number of capabilities
    #[arg(long, value_name = "N", default_value_t = 100, help_heading = "Mixed")]
    #[arg(value_parser = value_parser!(u32).range(1..=10_000))]
    pub capabilities: u32,
    /// Number of tenants, or 0 for none [default: 1000, or 10 with --address]
    #[arg(long, value_name = "N", default_value_t = 1000, hide_default_value = true, help_heading = "Mixed")]
    // The deletion of each tenant reads all tasks of a running server.
    #[arg(default_value_if("address", ArgPredicate::IsPresent, "10"))]
    pub tenants: u32,
    /// Without this, the sizes vary.
    #[arg(skip)]
    pub input_bytes: Option<usize>,
    /// Shares of the kinds output, children, signal, timer and lasting; the rest is plain
    #[arg(long, value_name = "KIND=SHARE,...")]
    #[arg(default_value = "output=0.1,children=0.05,signal=0.05,timer=0.05", help_heading = "Mixed")]
    pub mix: String,
    #[arg(skip)]
    pub shares: Vec<(f64, Kind)>,
    /// How long tasks and output are kept
    #[arg(long, value_name = "TIME", value_parser = parse_age, default_value = "2m", help_heading = "Mixed")]
    pub max_age: Duration,
    /// Fail if memory or disk changes by more than this share from the run's middle third to its last
    #[arg(long, value_name = "SHARE", value_parser = parse_share, help_heading = "Mixed")]
    pub drift: Option<f64>,
}

fn parse_age(text: &str) -> Result<Duration, String> {
    let age = Some(parse_time(text)?).filter(|age| (MAX_AGES[0]..=MAX_AGES[1]).contains(age));
    age.ok_or_else(|| "it must be from 10s to 10000h".to_owned())
}

pub fn parse_shares(text: &str) -> Result<Vec<(f64, Kind)>, String> {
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
