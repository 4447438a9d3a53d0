//! The options of `ringbolt-loadgen sweep`.

use super::run::RunArgs;
use crate::parse::parse_pace;
use crate::sweep::Plan;

/// Fewer samples have no p99.
const MESSAGES_MIN: f64 = 1100.0;

#[derive(clap::Args, Debug)]
pub struct SweepArgs {
    /// Lowest rate in messages per second, such as 10k
    #[arg(long, value_name = "RATE", value_parser = parse_pace)]
    #[arg(conflicts_with_all = ["rate", "ramp", "closed", "find_max"])]
    from: f64,
    /// Highest rate
    #[arg(long, value_name = "RATE", value_parser = parse_pace)]
    to: f64,
    /// Number of rates, each the same multiple of the previous one
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(2..=1000))]
    steps: u32,
    /// A rate is past the knee if its p99 exceeds the lowest p99 by this factor
    #[arg(long, value_name = "FACTOR", default_value_t = 5.0)]
    knee_factor: f64,
    #[command(flatten)]
    run: RunArgs,
}

impl SweepArgs {
    pub fn plan(&self) -> Result<Plan, String> {
        if self.from >= self.to {
            return Err("--from must be lower than --to".to_owned());
        }
        if !(1.0..).contains(&self.knee_factor) {
            return Err("--knee-factor must be at least 1".to_owned());
        }
        if self.from * self.run.duration.as_secs_f64() < MESSAGES_MIN {
            return Err(
                "the lowest rate gives too few samples for a p99: raise --from or --duration".to_owned()
            );
        }
        let share = |step| f64::from(step) / f64::from(self.steps - 1);
        let rate = |step| (self.from * (self.to / self.from).powf(share(step))).round().max(1.0);
        Ok(Plan {
            trial: self.run.trial()?,
            rates: (0..self.steps).map(rate).collect(),
            factor: self.knee_factor,
            destination: self.run.output.destination(),
        })
    }
}
