//! Our histogram files, read by PyPI's `hdrhistogram`, which shares no code with ours.

use crate::histogram_files::run_of;
use ringbolt_loadgen::output::write_all;
use ringbolt_needs::needs;

/// Prints the count and percentiles of the log's response lines, then what each tag has in each second, read
/// by time; then how many samples are no greater than the value of each line of the percentile file, beside
/// the count that stands there.
const SCRIPT: &str = r#"
import sys
from hdrh.histogram import HdrHistogram
from hdrh.log import HistogramLogReader
total = HdrHistogram(1, 120_000_000_000, 3)
reader = HistogramLogReader(sys.argv[1], total)
while True:
    part = reader.get_next_interval_histogram()
    if part is None:
        break
    if part.get_tag() == "response":
        total.add(part)
print(total.get_total_count(), *[total.get_value_at_percentile(p) for p in (50, 90, 99, 99.9, 100)])
for tag in ("response", "service", "lateness"):
    counts = []
    for second in (0, 1):
        reader = HistogramLogReader(sys.argv[1], total)
        parts = iter(lambda: reader.get_next_interval_histogram(second, second + 0.5), None)
        counts.append(sum(part.get_total_count() for part in parts if part.get_tag() == tag))
    print(*counts)
up_to = {total.get_highest_equivalent_value(item.value_iterated_to): item.total_count_to_this_value
         for item in total.get_recorded_iterator()}
for line in open(sys.argv[2]):
    if not line.startswith('#') and line.strip() and "Percentile" not in line:
        value, percentile, count = line.split()[:3]
        found = up_to[round(float(value) * 1000)]
        assert float(percentile) <= found / total.get_total_count() + 1e-9, line
        print(count, found)
"#;

#[needs(python)]
#[test]
fn python_reads_the_same_percentiles_from_our_files() {
    let mut python = ringbolt_testkit::python();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let run = run_of(20_000, 30_000_000);
    write_all(folder.path(), &run).expect("the run is written");
    let response = run.latency.decode().expect("histograms").response;
    // Every percentile below is a whole rank of it: implementations differ in how they round ranks.
    assert_eq!(response.len(), 40_000);

    let output = python
        .args(["-c", SCRIPT])
        .args([folder.path().join("run.hlog"), folder.path().join("run.hgrm")])
        .output()
        .expect("Python runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    let mut lines = text
        .lines()
        .map(|line| -> Vec<u64> { line.split(' ').map(|word| word.parse().expect("a number")).collect() });
    let mut ours = vec![response.len()];
    ours.extend([0.5, 0.9, 0.99, 0.999, 1.0].map(|quantile| response.value_at_quantile(quantile)));
    assert_eq!(lines.next().expect("a line"), ours, "count, p50, p90, p99, p99.9, max");
    let seconds: Vec<Vec<u64>> = lines.by_ref().take(3).collect();
    for counts in &seconds {
        assert!(counts.iter().all(|&count| count > 0), "each tag has samples in each second: {seconds:?}");
        assert_eq!(counts.iter().sum::<u64>(), response.len(), "{seconds:?}");
    }
    let counts: Vec<Vec<u64>> = lines.collect();
    assert!(counts.len() > 20, "the percentile file has lines");
    for pair in counts {
        assert_eq!(pair[0], pair[1], "the count of a line of run.hgrm");
    }
}
