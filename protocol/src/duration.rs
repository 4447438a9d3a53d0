//! Durations in Go's syntax, which NATS uses in headers, acknowledgements and configuration files.

/// Parses a duration such as `1h30m` or `1.5s` into nanoseconds. The syntax is that of Go's
/// `time.ParseDuration`, but a sign is not allowed and even `0` needs a unit.
pub fn parse_duration(text: &str) -> Option<u64> {
    let is_number = |letter: char| letter.is_ascii_digit() || letter == '.';
    let (mut rest, mut nanos) = (text, 0.0);
    while !rest.is_empty() {
        let (number, more) = rest.split_at(rest.find(|letter| !is_number(letter))?);
        let (unit, more) = more.split_at(more.find(is_number).unwrap_or(more.len()));
        let factor = match unit {
            "ns" => 1.0,
            "us" | "µs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 6e10,
            "h" => 3.6e12,
            _ => return None,
        };
        nanos += number.parse::<f64>().ok()? * factor;
        rest = more;
    }
    (!text.is_empty() && nanos < i64::MAX as f64).then_some(nanos as u64)
}
