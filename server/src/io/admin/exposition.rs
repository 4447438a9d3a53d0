//! Chooses between OpenMetrics and the older Prometheus text format for `/metrics`.

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Whether an `Accept` header ranks plain text above OpenMetrics, which is the default.
pub(super) fn prefers_plain_text(accept: &[u8]) -> bool {
    let accept = String::from_utf8_lossy(accept).to_ascii_lowercase();
    rank(&accept, ["text/plain", "text/*", "*/*"])
        > rank(&accept, ["application/openmetrics-text", "application/*", "*/*"]).max((0, usize::MAX))
}

/// The weight in thousandths of the most specific range that is listed, and how specific that range is.
fn rank(accept: &str, ranges: [&str; 3]) -> (u32, usize) {
    let entries = accept.split(',').filter_map(|entry| {
        let mut parts = entry.split(';').map(str::trim);
        let name = parts.next()?;
        let specificity = ranges.iter().rev().position(|range| *range == name)?;
        let weight: f32 = parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1").parse().ok()?;
        Some((specificity, (weight * 1000.0) as u32))
    });
    entries.max().map_or((0, 0), |(specificity, weight)| (weight, specificity))
}

/// Returns the content type and body. The older format declares a counter under the name of its samples.
pub(super) fn to_plain_text(open_metrics: &str) -> (&'static str, String) {
    let mut text = String::with_capacity(open_metrics.len());
    let mut lines = open_metrics.split_inclusive('\n').peekable();
    while let Some(line) = lines.next() {
        let declaration = if line.starts_with("# HELP ") { lines.peek().unwrap_or(&line) } else { &line };
        match declaration.strip_prefix("# TYPE ").and_then(|rest| rest.strip_suffix(" counter\n")) {
            Some(name) => text += &line.replacen(name, &format!("{name}_total"), 1),
            None => text += line,
        }
    }
    (PROMETHEUS_TEXT, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringbolt_shard::internal::random::Random;

    #[test]
    fn the_format_with_the_higher_weight_is_chosen() {
        for (accept, is_plain) in [
            ("", false),
            ("*/*", false),
            ("application/json", false),
            ("Text/Plain", true),
            ("text/plain, */*", true),
            ("text/plain; q=0", false),
            ("application/openmetrics-text;q=0, */*", true),
            ("application/vnd.google.protobuf;q=0.7,text/plain;version=0.0.4;q=0.3", true),
            ("application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3,*/*;q=0.1", false),
        ] {
            assert_eq!(prefers_plain_text(accept.as_bytes()), is_plain, "{accept}");
        }
    }

    #[test]
    fn random_entries_do_not_change_the_choice() {
        let words: [&[u8]; 10] =
            [b",", b";", b"q=", b" ", b"\xff", b"nan", b"-", b"1e99", b".5", b"image/png"];
        let mut random = Random::new(1);
        for _ in 0..if ringbolt_testkit::is_long() { 1_000_000 } else { 1000 } {
            let junk = [(); 12].map(|()| words[random.below(10) as usize]).concat();
            assert!(!prefers_plain_text(&junk));
            assert!(prefers_plain_text(&[b"text/*;", &junk[..], b",text/plain"].concat()));
        }
    }
}
