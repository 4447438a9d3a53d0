//! The columns of tables, and how their values read.

use serde_json::Value;

/// Key, title and unit. A table lists its most important columns first, because narrow screens omit the last.
#[derive(Clone, Copy)]
pub struct Column(pub &'static str, pub &'static str, pub Unit);

#[derive(Clone, Copy, PartialEq)]
pub enum Unit {
    Text,
    /// A number that is never abbreviated.
    Id,
    Count,
    Bytes,
    Seconds,
    /// Seconds from a histogram that ends at 1.
    Latency,
    /// From 0 to 1.
    Share,
    /// The source gives a running total, and the table shows its change per second.
    CountRate,
    ByteRate,
}

impl Unit {
    pub fn is_rate(self) -> bool {
        matches!(self, Unit::CountRate | Unit::ByteRate)
    }

    pub fn format(self, value: &Value) -> String {
        let Some(number) = value.as_f64() else {
            return value.as_str().filter(|text| !text.is_empty()).unwrap_or("-").to_owned();
        };
        match (self, number as u64) {
            (Unit::Text | Unit::Id, _) => value.to_string(),
            (Unit::Count | Unit::CountRate, _) => scaled(number, 1000.0, &["", "k", "M", "G", "T"]),
            (Unit::Bytes | Unit::ByteRate, _) => {
                scaled(number.round(), 1024.0, &[" B", " KiB", " MiB", " GiB", " TiB"])
            }
            (Unit::Latency, 0) => Unit::Seconds.format(value),
            (Unit::Latency, _) => "≥1 s".to_owned(),
            (Unit::Share, _) => format!("{:.0}%", number * 100.0),
            (Unit::Seconds, _) if number == 0.0 => "0 s".to_owned(),
            (Unit::Seconds, 0) => scaled(number * 1e9, 1000.0, &[" ns", " µs", " ms", " s"]),
            (Unit::Seconds, 1..60) => scaled(number, 1.0, &[" s"]),
            (Unit::Seconds, whole @ 60..3600) => format!("{}m {:02}s", whole / 60, whole % 60),
            (Unit::Seconds, whole @ 3600..86400) => format!("{}h {:02}m", whole / 3600, whole / 60 % 60),
            (Unit::Seconds, whole) => format!("{}d {:02}h", whole / 86400, whole / 3600 % 24),
        }
    }
}

/// Three digits and the suffix that goes with them.
fn scaled(mut number: f64, step: f64, suffixes: &[&str]) -> String {
    let mut index = 0;
    while number >= 999.5 && index + 1 < suffixes.len() {
        (number, index) = (number / step, index + 1);
    }
    let is_whole = index == 0 && number.fract() == 0.0;
    let decimals = [99.95, 9.995].iter().filter(|bound| !is_whole && number < **bound).count();
    format!("{number:.decimals$}{}", suffixes[index])
}

#[cfg(test)]
mod tests {
    use super::Unit::*;

    #[test]
    fn values_have_three_digits_at_the_edges_of_their_units() {
        for (unit, value, text) in [
            (Count, 0.0, "0"),
            (Count, 0.25, "0.25"),
            (Count, 999.0, "999"),
            (Count, 999_600.0, "1.00M"),
            (Count, 99_960.0, "100k"),
            (Bytes, 1536.0, "1.50 KiB"),
            (Seconds, 1.23e-5, "12.3 µs"),
            (Seconds, 0.9999, "1.00 s"),
            (Seconds, 60.0, "1m 00s"),
            (Seconds, 90_000.0, "1d 01h"),
            (Latency, 1.0, "≥1 s"),
            (Share, 0.314, "31%"),
            (Share, f64::NAN, "-"),
        ] {
            assert_eq!(unit.format(&value.into()), text);
        }
    }
}
