//! Values of flags, from text.

use ringbolt_ring::{Address, Backend};
use std::time::Duration;

/// A part of something, from 0 to 1.
pub fn parse_share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| format!("'{text}' is not a fraction: write a number from 0 to 1"))
}

/// `0,1` or `0-3`.
pub fn parse_cores(text: &str) -> Result<Vec<usize>, String> {
    let wrong = || format!("'{text}' is not a list of cores: write 0,1 or 0-3");
    let mut cores = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first: usize = first.trim().parse().map_err(|_| wrong())?;
        let last: usize = last.trim().parse().map_err(|_| wrong())?;
        if first > last || last > 4096 {
            return Err(wrong());
        }
        cores.extend(first..=last);
    }
    Ok(cores)
}

/// The first tokens of a subject in any of the protocols.
pub fn parse_prefix(text: &str) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_token = |token: &str| !token.is_empty() && token.bytes().all(is_allowed);
    (text.len() <= 64 && text.split('.').all(is_token)).then(|| text.to_owned()).ok_or_else(|| {
        format!("'{text}' is not a prefix: use up to 64 letters, digits, - and _, with dots between tokens")
    })
}

pub fn parse_rate(text: &str) -> Result<f64, String> {
    let (number, factor) = match text.trim_end_matches("/s") {
        text if text.ends_with(['k', 'K']) => (&text[..text.len() - 1], 1e3),
        text if text.ends_with(['m', 'M']) => (&text[..text.len() - 1], 1e6),
        text => (text, 1.0),
    };
    let rate: f64 = number.parse().map_err(|_| format!("'{text}' is not a rate: write 5000, 50k or 2.5M"))?;
    let rate = rate * factor;
    if (0.0..=1e9).contains(&rate) {
        Ok(rate)
    } else {
        Err(format!("'{text}' is out of range: use 0 to 1000M"))
    }
}

pub fn parse_count(text: &str) -> Result<u64, String> {
    let count = parse_rate(text).map(|count| count.round() as u64);
    count.map_err(|_| format!("'{text}' is not a count: write 5000, 50k or 2.5M, up to 1000M"))
}

/// One that something is sent at.
pub fn parse_pace(text: &str) -> Result<f64, String> {
    let rate = parse_rate(text)?;
    if rate > 0.0 { Ok(rate) } else { Err("the rate must be greater than zero".to_owned()) }
}

pub fn parse_time(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text)
        .map_err(|_| format!("'{text}' is not a time: write 250us, 500ms, 10s, 2m or 1h"))
}

/// Reads an address as it is displayed.
pub fn parse_address(text: &str) -> Result<Address, String> {
    match text.strip_prefix("unix:") {
        Some(path) => Ok(Address::Unix(path.into())),
        None => text.parse().map(Address::Inet).map_err(|error| format!("{text}: {error}")),
    }
}

/// The value of `--io` that gives another process the backend which was chosen for this one.
pub fn io_choice() -> &'static str {
    Backend::CHOICES.into_iter().find(|(_, io)| *io == Backend::forced()).map_or("auto", |(name, _)| name)
}

/// The name of a value on the command line.
pub fn name_of(value: impl clap::ValueEnum) -> String {
    value.to_possible_value().expect("the value is not hidden").get_name().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_and_times_are_read() {
        assert_eq!(parse_rate("50k"), Ok(50_000.0));
        assert_eq!(parse_rate("2.5M"), Ok(2_500_000.0));
        assert_eq!(parse_time("250us"), Ok(Duration::from_micros(250)));
        assert_eq!(parse_time("1.5h"), Ok(Duration::from_secs(5400)));
        assert!(parse_time("10").is_err() && parse_rate("fast").is_err() && parse_share("1.1").is_err());
    }
}
