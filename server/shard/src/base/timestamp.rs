//! Converts between RFC 3339 text and Unix nanoseconds.

use std::time::{Duration, UNIX_EPOCH};

pub fn text(unix_nanos: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_nanos(unix_nanos)).to_string()
}

/// A time without an offset is UTC.
pub fn parse(text: &[u8]) -> Option<u64> {
    let text = str::from_utf8(text).ok()?;
    let time: jiff::Timestamp = text.parse().or_else(|_| format!("{text}Z").parse()).ok()?;
    time.as_nanosecond().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip() {
        let nanos = 1_794_139_200_250_000_000;
        assert_eq!(text(nanos), "2026-11-08T12:00:00.250Z");
        assert_eq!(parse(text(nanos).as_bytes()), Some(nanos));
        assert_eq!(parse(b"2026-11-08 12:00:00"), Some(1_794_139_200_000_000_000));
        assert_eq!(parse(b"2026-11-08T14:30:00.25+02:30"), Some(nanos));
        assert_eq!(parse(b"2026-11-08T04:00:00.250-08:00"), Some(nanos));
        for nonsense in [&b"soon"[..], b"", b"\xff", b"1969-01-01T00:00:00Z", b"2026-11-08T12:00:00+99:00"] {
            assert_eq!(parse(nonsense), None);
        }
    }
}
