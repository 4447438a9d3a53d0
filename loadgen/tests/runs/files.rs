//! What a run leaves in its folder.

use crate::support::{WHATEVER_RATE, loadgen};
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};
use ringbolt_loadgen::result::RunResult;
use std::collections::BTreeMap;

#[test]
fn a_folder_holds_the_run_in_four_forms_that_agree() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let out = folder.path().to_str().expect("UTF-8");
    let arguments = ["-d", "2s", "--warm-up", "200ms", "-r", "5k", "--quiet", "--name", "a <b>", "-o", out];
    let finished = loadgen(&[&arguments[..], &WHATEVER_RATE].concat());
    assert_eq!(finished.code, Some(0), "{}", finished.stderr);
    let read = |name: &str| std::fs::read_to_string(folder.path().join(name)).expect(name);
    let run = RunResult::load(&folder.path().join("run.json")).expect("it reads its own file");
    assert_eq!(run.name, "a <b>");
    assert!(run.host.facts.contains_key("kernel.release") && !run.command_line.is_empty());

    // By tag: what its lines hold together, and when they start.
    let mut tags: BTreeMap<String, (Histogram<u64>, Vec<f64>)> = BTreeMap::new();
    let mut latest = 0.0;
    for entry in IntervalLogIterator::new(read("run.hlog").as_bytes()) {
        let LogEntry::Interval(line) = entry.expect("the log's lines are right") else { continue };
        let start = line.start_timestamp().as_secs_f64();
        assert!(start >= latest, "a line of {start} s behind one of {latest} s");
        latest = start;
        let bytes = base64_of(line.encoded_histogram());
        let part: Histogram<u64> =
            Deserializer::new().deserialize(&mut bytes.as_slice()).expect("a histogram");
        let tag = line.tag().expect("every line has one").as_str().to_owned();
        let empty = || (Histogram::new(3).expect("three digits"), Vec::new());
        let (sum, starts) = tags.entry(tag).or_insert_with(empty);
        sum.add(&part).expect("it fits");
        starts.push(start);
    }
    let whole = run.latency.decode().expect("histograms");
    for (tag, whole) in
        [("response", whole.response), ("service", whole.service), ("lateness", whole.lateness)]
    {
        let (sum, starts) = &tags[tag];
        assert_eq!(*starts, [0.0, 1.0], "{tag}");
        assert_eq!(sum.len(), whole.len(), "{tag}");
        for quantile in [0.5, 0.9, 0.99, 0.999, 1.0] {
            assert_eq!(sum.value_at_quantile(quantile), whole.value_at_quantile(quantile), "{tag}");
        }
    }

    let page = read("report.html");
    assert!(page.contains("a &lt;b&gt;") && page.contains("<svg"), "names are escaped, plots are inside");
    for fetched in ["src=", "href=", "@import", "url("] {
        assert!(!page.contains(fetched), "the page needs nothing else: {fetched}");
    }
    assert!(read("run.hgrm").contains("#[Mean"));
}

fn base64_of(text: &str) -> Vec<u8> {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.decode(text).expect("base64")
}
