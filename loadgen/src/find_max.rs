//! The highest open-loop rate whose response P99 stays under the objective.
//!
//! The search doubles the rate until a run fails, bisects to within 5 %, and confirms the best rate twice.
//! The generator has set the limit if it was saturated, could not send the rate, or caused more of the p99
//! than the server did.

use crate::engine;
use crate::histogram::quantile;
use crate::interrupts;
use crate::judge::{BUSY_SHARE_MAX, OVERLOADED, PATH_OVERLOADED};
use crate::output::{grouped, time};
use crate::parse::name_of;
use crate::result::{HIGHEST_RATE, RunResult, TargetSeen, decode};
use crate::workload::Kind;

/// The search ends when the bounds are this close.
const RESOLUTION: f64 = 0.05;
/// Fewer have no P99 that could be stated.
const P99_MESSAGES_MIN: f64 = 1000.0;
const RATE_MIN: f64 = 100.0;
const TRIALS_MAX: u32 = 40;
/// The rate found must hold this many times more.
const CONFIRMATIONS: usize = 2;

/// A rate that did not hold.
struct Failure {
    rate: f64,
    /// Who set the limit.
    limit: &'static str,
    causes: String,
}

/// Doubles the rate until a run fails, halves the gap, then confirms. `measure` runs a rate for `seconds`.
/// Returns the run at the highest rate.
pub fn search_with(
    mut rate: f64,
    seconds: f64,
    mut measure: impl FnMut(f64) -> Result<RunResult, String>,
) -> Result<RunResult, String> {
    if rate * seconds < P99_MESSAGES_MIN {
        return Err(format!(
            "{rate:.0} msg/s for {seconds} s gives too few samples for a p99: increase --duration"
        ));
    }
    // The margin is for random arrivals.
    let lowest = (1.2 * P99_MESSAGES_MIN / seconds).max(RATE_MIN);
    // The runs that held, by ascending rate, and the lowest rate that failed.
    let (mut held, mut failed) = (Vec::<(f64, RunResult)>::new(), None::<Failure>);
    let times_held = |held: &[(f64, RunResult)], rate| held.iter().filter(|step| step.0 == rate).count();
    let mut is_confirmed = false;
    for _ in 0..TRIALS_MAX {
        let run = measure(rate);
        if interrupts::caught() {
            return cut_short(held.pop().map(|(_, run)| run), run);
        }
        match run {
            Ok(run) if run.verdict.pass => held.push((rate, run)),
            Ok(run) => {
                let (limit, causes) = (limit_of(&run), run.verdict.reasons.join("; "));
                failed = Some(Failure { rate, limit, causes });
            }
            // A load that the server could not even take is a failed step. Any other error ends the search.
            Err(causes) if causes.starts_with(engine::TOO_SLOW) => {
                failed = Some(Failure { rate, limit: "the server", causes });
            }
            Err(error) => return Err(error),
        }
        // If a rate that has failed held before, that was luck.
        held.retain(|step| failed.as_ref().is_none_or(|failure| step.0 < failure.rate));
        is_confirmed = times_held(&held, rate) > CONFIRMATIONS;
        rate = match (held.last(), &failed) {
            _ if is_confirmed => break,
            (_, None) => rate * 2.0,
            (Some(&(lower, _)), Some(upper)) if upper.rate / lower <= 1.0 + RESOLUTION => lower,
            (Some(&(lower, _)), Some(upper)) => (lower + upper.rate) / 2.0,
            (None, Some(_)) if rate > lowest => (rate / 2.0).max(lowest),
            (None, Some(_)) => break,
        };
    }
    let limit = failed.map_or("no rate failed".to_owned(), |Failure { rate, limit, causes }| {
        format!("{limit} set the limit at {} msg/s ({causes})", grouped(rate))
    });
    let (rate, mut best) = held.pop().ok_or_else(|| format!("no rate held: {limit}"))?;
    let seen = format!("{} msg/s; {limit}", grouped(rate));
    best.verdict.targets.push(TargetSeen { asked: HIGHEST_RATE.to_owned(), seen, pass: true });
    if !is_confirmed {
        best.verdict.warnings.push(format!("the rate was not confirmed within {TRIALS_MAX} runs"));
    }
    Ok(best)
}

/// The best run until a signal came, or else the last, which may have ended just before it.
pub fn cut_short(holds: Option<RunResult>, last: Result<RunResult, String>) -> Result<RunResult, String> {
    let mut best = match holds {
        Some(best) if !last.as_ref().is_ok_and(|last| last.verdict.pass) => best,
        _ => last?,
    };
    if !best.interrupted {
        let what = if best.verdict.pass { "a higher rate was ruled out" } else { "any rate met the --slo" };
        best.interrupt(format!("interrupted before {what}"));
    }
    Ok(best)
}

/// Who made a step fail. An open loop does not wait for the server, so late and unsent messages are the
/// generator's. Only a churning client must wait for its previous connection.
fn limit_of(run: &RunResult) -> &'static str {
    let counts = &run.counts;
    let faults = [
        counts.lost,
        counts.duplicated,
        counts.reordered,
        counts.corrupted,
        counts.refused,
        counts.disconnects,
    ];
    let is_saturated = run.usage.generator_busy_share > BUSY_SHARE_MAX;
    let missed_slo = run.verdict.targets.iter().any(|target| !target.pass);
    let is_slow = missed_slo && p99(&run.latency.service) > p99(&run.latency.lateness);
    let has_reason = |start| run.verdict.reasons.iter().any(|reason| reason.starts_with(start));
    let is_server = is_slow
        || has_reason(OVERLOADED)
        || faults.iter().any(|&count| count > 0)
        || run.workload.kind == name_of(Kind::Churn);
    match is_saturated {
        false if has_reason(PATH_OVERLOADED) => "the network or the disk",
        false if is_server => "the server",
        _ => "the generator",
    }
}

pub(crate) fn step_line(rate: f64, run: &Result<RunResult, String>) -> String {
    let time = run.as_ref().ok().and_then(|run| run.response(0.99)).map_or("-".to_owned(), time);
    let outcome = match run {
        Ok(run) if run.verdict.pass => "holds".to_owned(),
        Ok(run) => format!("fails: {}", run.verdict.reasons.join("; ")),
        Err(error) => format!("fails: {error}"),
    };
    format!("{rate:12.0} msg/s  p99 {time:>12}  {outcome}")
}

fn p99(histogram: &str) -> Option<u64> {
    quantile(&decode(histogram).ok()?, 0.99)
}
