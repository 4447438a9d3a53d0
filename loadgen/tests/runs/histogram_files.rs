//! `compare` with histogram logs and percentile tables, its own and those of other tools.

use crate::support::{Finished, command};
use ringbolt_loadgen::histogram::LatencySet;
use ringbolt_loadgen::output::write_all;
use ringbolt_loadgen::result::{Histograms, Interval, RunResult};
use ringbolt_needs::needs;
use serde_json::Value;
use std::path::Path;
use tempfile::TempDir;

pub const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/0.1.0");
pub const FORMATS: [&str; 3] = ["run.json", "run.hlog", "run.hgrm"];

/// A run of two intervals with `samples` responses each, spread evenly up to `longest_nanos`.
pub fn run_of(samples: u64, longest_nanos: u64) -> RunResult {
    let mut run = RunResult::load(&Path::new(FIXTURES).join("run.json")).expect("the fixture");
    let template = run.intervals[0].clone();
    let mut whole = LatencySet::default();
    run.intervals.clear();
    for start_seconds in [0.0, 1.0] {
        let mut set = LatencySet::default();
        for sample in 1..=samples {
            let response = longest_nanos * sample / samples;
            set.record(0, response / 4, response, 1);
        }
        whole.merge(&set);
        let latency = Histograms::of(&set);
        run.intervals.push(Interval { start_seconds, seconds: 1.0, latency, ..template.clone() });
    }
    run.latency = Histograms::of(&whole);
    run
}

/// A directory with the runs `a`, up to 1 ms, and `b`, up to 2 ms.
pub struct Runs(TempDir);

impl Runs {
    pub fn empty() -> Runs {
        Runs(tempfile::tempdir().expect("a temporary directory"))
    }

    fn new() -> Runs {
        let runs = Runs::empty();
        runs.add("a", &run_of(10_000, 1_000_000));
        runs.add("b", &run_of(10_000, 2_000_000));
        runs
    }

    pub fn add(&self, name: &str, run: &RunResult) {
        write_all(&self.0.path().join(name), run).expect("the run is written");
    }

    /// Adds equal runs, and returns their names as one side.
    pub fn side(&self, name: &str, count: usize, run: &RunResult) -> String {
        let names = Vec::from_iter((1..=count).map(|number| format!("{name}{number}")));
        names.iter().for_each(|name| self.add(name, run));
        names.join(",")
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).expect(name)
    }

    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.0.path().join(name), content).expect(name);
    }

    pub fn compare(&self, arguments: &str) -> Finished {
        let mut command = command();
        command.current_dir(self.0.path()).arg("compare").args(arguments.split(' '));
        let output = command.output().expect("it runs");
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        Finished { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
    }

    /// The printed table and the rows of the JSON file.
    pub fn rows(&self, arguments: &str) -> (String, Vec<Value>) {
        let finished = self.compare(&format!("{arguments} --json out.json"));
        assert_eq!(finished.code, Some(0), "{arguments}: {}", finished.stderr);
        let json: Value = serde_json::from_str(&self.read("out.json")).expect("JSON");
        (finished.stdout, json[0]["rows"].as_array().expect("rows").clone())
    }

    fn assert_refused(&self, arguments: &str, message: &str) {
        let finished = self.compare(arguments);
        assert_eq!(finished.code, Some(2), "{arguments}: {}", finished.stdout);
        assert!(finished.stderr.contains(message), "{arguments}: {}", finished.stderr);
    }
}

#[track_caller]
fn assert_near(rows: &[Value], metric: &str, field: &str, expected: f64, tolerance: f64) {
    let row = rows.iter().find(|row| row["metric"] == metric).expect(metric);
    let found = row[field].as_f64().unwrap_or(f64::NAN);
    assert!((found - expected).abs() <= tolerance, "{field} should be {expected}: {row}");
}

#[test]
fn one_run_per_side_shows_the_change_in_every_mix_of_formats() {
    let runs = Runs::new();
    for before in FORMATS {
        for after in FORMATS {
            let (table, rows) = runs.rows(&format!("a/{before} b/{after}"));
            for (metric, micros) in [("p50", 500.0), ("p99", 990.0), ("p99.9", 999.0), ("mean", 500.0)] {
                assert_near(&rows, metric, "before", micros, 1.0);
                assert_near(&rows, metric, "change_percent", 100.0, 0.2);
            }
            assert!(rows.iter().all(|row| row["difference"].is_null() && row["finding"] == "unknown"));
            assert!(table.contains("+100.0 %") && table.contains("no confidence interval"), "{table}");
            assert!(!table.contains('~') && !table.contains("workloads differ"), "{table}");
            let metrics: Vec<&str> = rows.iter().filter_map(|row| row["metric"].as_str()).collect();
            let expected = match (before, after) {
                ("run.json", "run.json") => "p50 p90 p99 p99.9 mean rate cpu",
                _ => "p50 p90 p99 p99.9 p99.99 max mean",
            };
            assert_eq!(metrics.join(" "), expected);
        }
    }
}

#[test]
fn files_of_a_released_version_agree_with_each_other() {
    let runs = Runs::new();
    for name in ["run.hlog", "run.hgrm"] {
        runs.write(name, std::fs::read(Path::new(FIXTURES).join(name)).expect("the fixture"));
    }
    let (table, rows) = runs.rows("run.hlog run.hgrm");
    for metric in ["p50", "max", "mean"] {
        assert_near(&rows, metric, "change_percent", 0.0, 0.001);
    }
    assert_near(&rows, "p99", "before", 30_113.8, 0.1);
    assert_near(&rows, "p99", "change_percent", 0.0, 2.0);
    assert_eq!(rows[2]["interpolated"], serde_json::json!([false, true]));
    assert!(table.contains("~30") && table.contains("run.hgrm states no unit"), "{table}");

    runs.assert_refused("run.hlog run.hgrm --unit ms", "--unit ms is ambiguous");
    assert_near(&runs.rows("run.hlog run.hgrm --unit auto,ms").1, "max", "after", 37_126_100.0, 100.0);
}

#[test]
fn gate_and_page_work_with_rounds_of_histogram_files() {
    let runs = Runs::new();
    let [fast, slow] = ["fast=a/run.hlog,a/run.hgrm,a", "<slow>=b/run.hgrm,b,b/run.hlog"];
    runs.assert_refused("a,./a/run.json b,b/run.hlog --gate p50", "run.json is listed twice");
    assert_eq!(runs.compare(&format!("{fast} {slow} --gate max")).code, Some(1));
    assert_eq!(runs.compare(&format!("{fast} {slow} --gate p99 --fail-over 150")).code, Some(0));
    assert_eq!(runs.compare(&format!("{slow} {fast} --gate p99 --html page.html")).code, Some(0));
    let page = runs.read("page.html");
    assert!(page.contains("&lt;slow&gt;") && !page.contains("<slow>"));
    assert!(page.contains("Latency by percentile") && page.contains("fast p99"));

    let single = runs.compare("b/run.hlog a/run.hlog --gate p99");
    assert!(single.code == Some(1) && single.stdout.contains("at least two"), "{}", single.stdout);
    for metric in ["cpu", "rate"] {
        runs.assert_refused(&format!("{fast} {slow} --gate {metric}"), "use one of p50, p90");
    }
}

#[test]
fn tag_and_unit_apply_or_are_refused() {
    let runs = Runs::new();
    let (_, rows) = runs.rows("a a/run.hlog --tag service,lateness --html page.html");
    assert_near(&rows, "max", "before", 750.0, 1.0);
    assert_near(&rows, "max", "after", 250.0, 1.0);
    runs.assert_refused("a b/run.hgrm --tag service", "b/run.hgrm: a percentile table has no tags");
    runs.assert_refused("a b --tag x", "a/run.json: no histogram has the tag 'x'");
    runs.assert_refused("a/run.hlog b --tag x", "lateness, response, service");
    runs.assert_refused("a b --tag a,b,c", "--tag has 3 values for 2 runs");
    runs.assert_refused("a/run.hlog b/run.hgrm --unit ms", "--unit ms has no effect");
    runs.assert_refused("a/run.hlog b/run.hgrm --unit us,us", "--unit us has no effect on a/run.hlog");

    let foreign = runs.read("a/run.hlog").replace("#[ringbolt-loadgen", "#[other");
    runs.write("tags.hlog", &foreign);
    runs.assert_refused("a tags.hlog --unit ns", "tags.hlog: the log has several tags");
    runs.assert_refused("a tags.hlog --tag service", "tags.hlog: the file does not state the unit");
    runs.write("untagged.hlog", foreign.replace("Tag=lateness,", ""));
    let (table, rows) = runs.rows("a untagged.hlog --unit us");
    assert_near(&rows, "max", "after", 250_000.0, 250.0);
    assert!(table.contains("only the untagged lines"), "{table}");
}

#[test]
fn interrupted_rounds_are_excluded() {
    let runs = Runs::new();
    let mut run = run_of(100, 9_000_000);
    run.interrupt("a signal".to_owned());
    runs.add("c", &run);
    let (table, rows) = runs.rows("a/run.hlog,c/run.hlog,c/run.hgrm c/run.hgrm");
    assert_near(&rows, "max", "before", 1000.0, 1.0);
    assert!(table.contains("2 of 3 runs") && table.contains("1 of 1 runs of c/run.hgrm failed"), "{table}");
}

#[test]
fn files_saved_on_windows_read_like_clean_ones() {
    let runs = Runs::new();
    for name in FORMATS {
        let text = runs.read(&format!("a/{name}"));
        runs.write("saved,as=text", format!("\u{feff}{}", text.trim_end().replace('\n', " \r\n\r\n")));
        assert_eq!(runs.rows("b saved,as=text").1, runs.rows(&format!("b a/{name}")).1, "{name}");
    }
}

#[test]
fn a_table_with_localised_numbers_is_refused_and_not_misread() {
    let runs = Runs::new();
    for (table, message) in [
        ("Value;Percentile;TotalCount\n1,250;0;1\n2.000;1;2.000\n", "saved:1: unknown format"),
        ("Value,Percentile,TotalCount\n\"1,234.5\",0.5,\"1,001\"\n2000,1,2000\n", "saved:2: the row is"),
        ("Value\tPercentile\tTotalCount\n1234,5\t0,5\t1001\n2000\t1\t2000\n", "saved:2: the row is"),
    ] {
        runs.write("saved", table);
        runs.assert_refused("a saved --unit us", message);
    }
}

#[test]
fn complete_table_needs_no_footer() {
    let runs = Runs::new();
    runs.write("bare", runs.read("a/run.hgrm").split('#').next().expect("the rows"));
    runs.assert_refused("a bare", "does not state the unit");
    let (_, rows) = runs.rows("a/run.hgrm bare --unit us");
    for metric in ["p50", "p90", "p99", "p99.9", "max"] {
        assert_near(&rows, metric, "change_percent", 0.0, 0.0);
    }
}

#[test]
fn change_too_small_to_matter_is_no_finding() {
    let runs = Runs::new();
    let mut run = run_of(100, 1000);
    run.workload.rate_asked = None;
    let [a, b, c] = [("a", 50_000.3), ("b", 49_999.9), ("c", 49_500.0)].map(|(name, rate)| {
        run.rates.delivered_per_second = rate;
        runs.side(name, 3, &run)
    });
    for (before, after, finding) in [(&a, &b, "not_seen"), (&b, &a, "not_seen"), (&a, &c, "worse")] {
        let sides = format!("{before} {after}");
        let (table, rows) = runs.rows(&sides);
        assert!(rows.iter().any(|row| row["metric"] == "rate" && row["finding"] == finding), "{table}");
        assert_eq!(runs.compare(&format!("{sides} --gate rate")).code, Some((finding == "worse").into()));
    }
    assert_eq!(runs.compare(&format!("{a} {b} --gate rate --fail-over 0.0001")).code, Some(3));
}

#[test]
fn errors_name_the_file_and_the_line() {
    let runs = Runs::new();
    let [log, table] = ["a/run.hlog", "a/run.hgrm"].map(|name| runs.read(name));
    let head = |text: &str, lines| text.split_inclusive('\n').take(lines).collect::<String>();
    let second_header = format!("bad:{}: a second table", table.lines().count() + 1);
    for (content, message) in [
        (String::new(), "bad:1: the file is empty"),
        ("time,latency\n1,2\n".to_owned(), "bad:1: unknown format"),
        (head(&log, 7), "bad:7: the log ends before its first interval"),
        (head(&log, 10), "bad:10: the log is truncated after 1 of 2 intervals"),
        (head(&log, 8) + "Tag=service,0.000,1.000,1.000,HISTFAAA", "bad:9: the histogram is truncated"),
        (head(&log, 8) + "Tag=serv", "bad:9: the line is truncated"),
        (head(&log, 7) + &"x".repeat(17 << 20), "bad:8: the line exceeds"),
        (head(&table, 1), "bad:1: the table contains no samples"),
        (head(&table, 20), "bad:20: the table is truncated"),
        (head(&table, 20) + "9999,5 0.99 19999\n", "bad:21: the row is truncated or invalid"),
        (head(&table, 20) + "9999.5 1.000000 19999 2097152.00\n", "bad:21: the table is truncated"),
        (head(&table, 20) + "0.001 0.99 19999\n", "bad:21: the row is truncated or out of order"),
        (table.repeat(2), &second_header),
    ] {
        runs.write("bad", content);
        runs.assert_refused("a bad", message);
    }
}

#[test]
fn report_of_wrk2_is_read_in_the_given_unit() {
    const REPORT: &str = "Running 30s test @ http://127.0.0.1:80/\n  Detailed Percentile spectrum:
       Value   Percentile   TotalCount 1/(1-Percentile)

       0.921     0.000000            1         1.00
       6.671     0.500000          501         2.00
      12.447     1.000000         1000          inf
#[Mean    =        6.602, StdDeviation   =        1.919]
#[Max     =       12.440, Total count    =         1000]
#[Buckets =           27, SubBuckets     =         2048]
----------------------------------------------------------
Requests/sec:   2000.28\n";
    let runs = Runs::new();
    runs.write("wrk2.txt", REPORT);
    runs.assert_refused("a/run.hgrm wrk2.txt", "wrk2.txt: the file does not state the unit");
    let (_, rows) = runs.rows("a/run.hgrm wrk2.txt --unit ms");
    assert_near(&rows, "p50", "before", 500.0, 1.0);
    assert_near(&rows, "p50", "after", 6671.0, 0.001);
}

#[needs(python)]
#[test]
fn files_written_by_python_are_read() {
    const SCRIPT: &str = r#"
from hdrh.histogram import HdrHistogram
from hdrh.log import HistogramLogWriter
total = HdrHistogram(1, 3_600_000_000, 3)
with open("py.hlog", "w") as log:
    writer = HistogramLogWriter(log)
    writer.output_log_format_version()
    writer.output_legend()
    for second in (1, 2):
        part = HdrHistogram(1, 3_600_000_000, 3)
        for micros in range(1, 1001):
            part.record_value(micros, 10)
        total.add(part)
        writer.output_interval_histogram(part, second, second + 1)
for name, use_csv in (("py.hgrm", False), ("py.csv", True)):
    with open(name, "wb") as table:
        total.output_percentile_distribution(table, 1000, use_csv=use_csv)
"#;
    let mut python = ringbolt_testkit::python();
    let runs = Runs::new();
    let output = python.current_dir(runs.0.path()).args(["-c", SCRIPT]).output().expect("Python runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    for arguments in ["py.hlog --unit us", "py.hgrm --unit ms", "py.csv --unit ms"] {
        let (_, rows) = runs.rows(&format!("a {arguments} --html page.html"));
        for metric in ["p50", "p90", "p99", "p99.9", "max"] {
            assert_near(&rows, metric, "change_percent", 0.0, 0.3);
        }
    }
}

#[test]
fn tables_of_other_libraries_and_tools_are_read() {
    const HEADER: &str = "Value    Percentile    TotalCount    1/(1-Percentile)";
    const ROWS: &str = "1.500000    0.500000    500    2.000000\n4.000000    1.000000    1000";
    let runs = Runs::new();
    for (tool, table) in [
        ("nats", format!("{HEADER}\n\n{ROWS}    10000000.000000\n")),
        ("java", format!("{HEADER}\n\n{ROWS}\n#[Max = 4.000, Total count = 1000]\n")),
        ("c", format!("{HEADER}\n\n{ROWS}    inf\n")),
        ("aeron", format!("{HEADER}\n\n{ROWS}    +Inf\n")),
        ("go", format!(" {}\n\n{ROWS}    inf\n", HEADER.replace("    ", "\t"))),
        ("js", format!("{HEADER}\n{ROWS}    Infinity\n").replace("    ", ",")),
        (
            "rust",
            "Value QuantileValue QuantileIteration TotalCount 1/(1-Quantile)\n\n\
             1.5 0.60 0.50 600 2.00\n4 1.00 1.00 1000 ∞\n"
                .to_owned(),
        ),
        (
            "vegeta",
            "Value(ms)  Percentile  TotalCount  1/(1-Percentile)\n1.0  0.0  0  1.0\n1.5  0.5  500  2.0\n\
             3.9  0.9999  1000  10000.0\n4.0  1.0  1000  10000000.0\n"
                .to_owned(),
        ),
    ] {
        runs.write(tool, table);
        let unit = if tool == "vegeta" { "" } else { " --unit ms" };
        let (_, rows) = runs.rows(&format!("a {tool}{unit}"));
        assert_near(&rows, "p50", "after", 1500.0, 0.001);
        assert_near(&rows, "max", "after", 4000.0, 0.001);
    }
    runs.write("uncounted", format!("{HEADER}\n1.5 0.5 0 2.0\n4.0 1.0 0 +Inf\n"));
    runs.assert_refused("a uncounted --unit ms", "the table has no counts");
}

/// Version 3.0.1 wrote this. Its header has the integer 1 where the format has a floating-point ratio.
#[test]
fn log_of_hdr_histogram_js_is_read() {
    let runs = Runs::new();
    let interval = "0.000,1.000,4.000,HISTFAAAACh4nJNpmSzMwMDAzsDAwMjAwMDMAAGMEIr/P4y/XfwC/1NxJgBZhwUN";
    runs.write("js.hlog", format!("#[Histogram log format version 1.3]\n{interval}\n"));
    let (_, rows) = runs.rows("a js.hlog --unit us");
    assert_near(&rows, "p50", "after", 1500.0, 0.001);
    assert_near(&rows, "max", "after", 4001.0, 0.001);
}
