//! Words for a run and its counts, which tables and pages share.

use crate::result::RunResult;

/// Thousands apart: 1 234 567.
pub fn grouped(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place) % 3 == 0 {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}

/// What the rates of a run count.
pub(crate) fn item(run: &RunResult) -> &'static str {
    if run.workload.kind.starts_with("task") { "task" } else { "msg" }
}

/// The load and the length of a run, in a line.
pub fn workload(run: &RunResult) -> String {
    let workload = &run.workload;
    let pacing = match (workload.rate_asked, workload.window) {
        (Some(rate), _) => format!("open loop, {} {}/s requested", grouped(rate), item(run)),
        (None, window) => {
            let sender = if item(run) == "task" { "caller" } else { "publisher" };
            format!("closed loop, {} in flight per {sender}", window.unwrap_or(1))
        }
    };
    format!(
        "{} connections ({} + {}), {} subjects, {} B; {pacing}; {} s after {} s warm-up",
        workload.connections,
        workload.publishers,
        workload.subscribers,
        workload.subjects,
        workload.payload,
        (run.rates.seconds * 1e3).round() / 1e3,
        workload.warm_up_seconds
    )
}
