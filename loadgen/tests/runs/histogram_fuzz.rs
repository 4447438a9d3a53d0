//! Random and damaged input for the readers of histogram files. `RINGBOLT_FUZZ_SECONDS` extends the run.

use crate::histogram_files::run_of;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use fastrand::Rng;
use flate2::Compression;
use flate2::write::ZlibEncoder;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Serializer, V2Serializer};
use ringbolt_loadgen::compare::Distribution;
use ringbolt_loadgen::compare::input::{self, Options, Unit};
use ringbolt_loadgen::histogram::{LatencySet, QUANTILES, quantile};
use ringbolt_loadgen::output::{hgrm, hlog};
use ringbolt_loadgen::result::{Histograms, RunResult};
use ringbolt_testkit::seeds;
use std::io::Write;
use std::time::Instant;

const WORDS: [&str; 19] = [
    ";",
    "\t",
    "\"",
    "%",
    "\r",
    "\n",
    ",",
    ".",
    "#[",
    "]",
    "Tag=",
    "-1",
    "NaN",
    "1e308",
    "18446744073709551615",
    "\u{feff}",
    "\n#[Intervals: 18446744073709551615]\n",
    "\nValue Percentile TotalCount\n",
    "\n#[Unit: s]\n",
];

fn read(bytes: &[u8]) -> Result<Distribution, String> {
    let options = Options { unit: Some(Unit::Micros), ..Options::default() };
    input::read("file", bytes, &options).map(|(round, _)| round.latency)
}

/// Replaces the intervals with random ones, and returns their sum.
fn randomize(run: &mut RunResult, random: &mut Rng) -> Histogram<u64> {
    let mut whole = LatencySet::default();
    for interval in &mut run.intervals {
        let mut set = LatencySet::default();
        let [value_bits, count_bits] = [random.u32(1..37), random.u32(0..24)];
        for _ in 0..random.usize(1..200) {
            let nanos = random.u64(..1 << value_bits) >> random.u32(..value_bits);
            set.record(0, 0, nanos, random.u64(1..=1 << count_bits));
        }
        interval.latency = Histograms::of(&set);
        whole.merge(&set);
    }
    whole.response
}

fn assert_same(found: &Distribution, written: &Histogram<u64>) {
    assert_eq!(found.samples(), written.len());
    for (name, share) in QUANTILES {
        let nanos = found.quantile(share).map(|reading| (reading.value * 1e3).round() as u64);
        assert_eq!(nanos, quantile(written, share), "{name}");
    }
}

/// Whatever is accepted has finite, ascending percentiles. Whatever is not has an error that names the file.
fn assert_sound(bytes: &[u8]) {
    match read(bytes) {
        Ok(found) => {
            let readings = QUANTILES.iter().filter_map(|&(_, share)| found.quantile(share));
            let values: Vec<f64> = readings.chain(found.max()).map(|reading| reading.value).collect();
            assert!(values.is_sorted() && values.iter().all(|value| value.is_finite()), "{values:?}");
            assert!(found.samples() > 0);
        }
        Err(error) => assert!(error.starts_with("file:"), "{error}"),
    }
}

fn damaged(bytes: &[u8], random: &mut Rng) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..random.usize(1..4) {
        let start = random.usize(..=bytes.len());
        let end = bytes.len().min(start + random.usize(..12));
        let replacement = match random.u8(..4) {
            0 => WORDS[random.usize(..WORDS.len())].as_bytes().to_vec(),
            1 => (start..end).map(|_| random.u8(..)).collect(),
            2 => vec![[0, 0x7f, 0xff, b'9'][random.usize(..4)]; end - start],
            _ => Vec::new(),
        };
        bytes.splice(start..end, replacement);
    }
    bytes
}

/// A log of two intervals with this encoded histogram, deflated with a valid checksum.
fn log_of(encoded: &[u8]) -> String {
    let mut deflater = ZlibEncoder::new(Vec::new(), Compression::fast());
    deflater.write_all(encoded).expect("writes to memory");
    let deflated = deflater.finish().expect("writes to memory");
    let framed = [&[0x1c, 0x84, 0x93, 0x14], &(deflated.len() as u32).to_be_bytes(), &deflated[..]].concat();
    format!("0.000,1.000,1.000,{}\n", STANDARD.encode(framed)).repeat(2)
}

fn encoded(histogram: &Histogram<u64>) -> Vec<u8> {
    let mut bytes = Vec::new();
    V2Serializer::new().serialize(histogram, &mut bytes).expect("writes to memory");
    bytes
}

/// The rows of a table as CSV, with random quotes, line ending and encoding.
fn as_csv(table: &str, random: &mut Rng) -> Vec<u8> {
    let ending = ["\n", "\r\n", "\r"][random.usize(..3)];
    let quote = if random.bool() { "\"" } else { "" };
    let mut text = "\u{feff}".to_owned();
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let cells = Vec::from_iter(line.split_whitespace().map(|cell| format!("{quote}{cell}{quote}")));
        text.extend([&cells.join(","), ending]);
    }
    if random.bool() { text.into() } else { text.encode_utf16().flat_map(u16::to_le_bytes).collect() }
}

fn check(seed: u64, run: &mut RunResult) {
    let random = &mut Rng::with_seed(seed);
    let written = randomize(run, random);
    let table = hgrm::render(&written);
    for bytes in &[hlog::render(run).expect("a log").into(), as_csv(&table, random), table.into()] {
        assert_same(&read(bytes).expect("a valid file"), &written);
        for _ in 0..10 {
            assert_sound(&damaged(bytes, random));
            // A truncated file is accepted only if nothing that counts is missing.
            if let Ok(found) = read(&bytes[..random.usize(..bytes.len())]) {
                assert_same(&found, &written);
            }
        }
    }
    // Damage to the text rarely passes the checksum, so this damages the histogram itself.
    let plain = encoded(&written);
    for _ in 0..10 {
        let (header, counts) = plain.split_at(40);
        let header = if random.bool() { damaged(header, random) } else { header.to_vec() };
        let mut bytes = [header, damaged(counts, random)].concat();
        if let Some(length) = bytes.len().checked_sub(40) {
            bytes[4..8].copy_from_slice(&(length as u32).to_be_bytes());
        }
        assert_sound(log_of(&bytes).as_bytes());
    }
}

#[test]
fn readers_return_what_was_written_and_survive_damage() {
    let (started, seconds) = (Instant::now(), seeds::number("RINGBOLT_FUZZ_SECONDS").unwrap_or(0));
    let (quick, mut run) = (seeds::range(20), run_of(1, 1000));
    let mut seed = quick.start;
    while seed < quick.end || started.elapsed().as_secs() < seconds {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| check(seed, &mut run)));
        assert!(outcome.is_ok(), "repeat with RINGBOLT_SEED={seed}");
        seed += 1;
    }
    println!("{} seeds", seed - quick.start);
}

#[test]
fn histogram_that_claims_or_inflates_to_a_huge_size_is_refused() {
    let valid = encoded(&run_of(100, 1000).latency.decode().expect("histograms").response);
    assert_eq!(read(log_of(&valid).as_bytes()).expect("a valid log").samples(), 400);
    let mut claims = valid.clone();
    claims[4..8].fill(0xff);
    let inflates = [valid, vec![0; 17 << 20]].concat();
    for (bytes, message) in [(claims, "damaged"), (inflates, "limit of 16 MiB")] {
        let error = read(log_of(&bytes).as_bytes()).expect_err(message);
        assert!(error.starts_with("file:1: ") && error.contains(message), "{error}");
    }
}
