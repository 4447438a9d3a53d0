//! Times as nats-server writes them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Formats Unix nanoseconds as RFC 3339.
pub fn rfc3339(unix_nanos: u64) -> String {
    humantime::format_rfc3339_nanos(UNIX_EPOCH + Duration::from_nanos(unix_nanos)).to_string()
}

pub(super) fn unix_nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64
}

pub(super) fn now() -> u64 {
    unix_nanos(SystemTime::now())
}

/// Formats whole seconds as `1y2d3h4m5s`, with 365 days per year.
pub(super) fn since(nanos: u64) -> String {
    let seconds = nanos / 1_000_000_000;
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    let (days, years) = (hours / 24, hours / 24 / 365);
    let parts = [(years, 'y'), (days % 365, 'd'), (hours % 24, 'h'), (minutes % 60, 'm')];
    let parts = parts.iter().skip_while(|(count, _)| *count == 0);
    let parts: String = parts.map(|(count, unit)| format!("{count}{unit}")).collect();
    format!("{parts}{}s", seconds % 60)
}

/// Formats a duration under one minute as Go does.
pub(super) fn duration(nanos: u64) -> String {
    if nanos == 0 { "0s".to_owned() } else { format!("{:?}", Duration::from_nanos(nanos)) }
}

#[cfg(test)]
mod tests {
    use super::since;

    #[test]
    fn a_time_since_then_has_all_units_below_its_first() {
        const SECOND: u64 = 1_000_000_000;
        for (seconds, text) in [
            (0, "0s"),
            (59, "59s"),
            (60, "1m0s"),
            (3 * 3600 + 1, "3h0m1s"),
            (30 * 86400 + 5, "30d0h0m5s"),
            ((365 + 2) * 86400, "1y2d0h0m0s"),
        ] {
            assert_eq!(since(seconds * SECOND + SECOND - 1), text);
        }
    }
}
