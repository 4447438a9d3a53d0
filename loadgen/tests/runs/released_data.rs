//! A `run.json` written by a released version loads with every field and can be compared.

use crate::support::loadgen;
use ringbolt_loadgen::result::RunResult;
use serde_json::Value;

/// Later versions may add fields to an object.
fn assert_contains(actual: &Value, recorded: &Value, path: &str) {
    match (actual, recorded) {
        (Value::Object(_), Value::Object(fields)) => {
            for (key, field) in fields {
                assert_contains(&actual[key], field, &format!("{path}/{key}"));
            }
        }
        (Value::Array(actual), Value::Array(recorded)) if actual.len() == recorded.len() => {
            actual.iter().zip(recorded).for_each(|(actual, item)| assert_contains(actual, item, path));
        }
        _ => assert_eq!(actual, recorded, "{path}"),
    }
}

#[test]
fn run_file_loads_whole_and_can_be_compared() {
    for version in ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "builds-1", "0.5.0", "server-1", "0.6.0"] {
        assert_run_loads(&format!("{}/tests/fixtures/{version}/run.json", env!("CARGO_MANIFEST_DIR")));
    }
}

#[test]
fn histogram_files_can_be_compared_with_their_run() {
    for (version, name) in
        ["0.5.0", "server-1", "0.6.0"].into_iter().flat_map(|one| [(one, "run.hlog"), (one, "run.hgrm")])
    {
        let path = |name| format!("{}/tests/fixtures/{version}/{name}", env!("CARGO_MANIFEST_DIR"));
        let finished = loadgen(&["compare", &path("run.json"), &path(name)]);
        assert_eq!(finished.code, Some(0), "{}", finished.stderr);
        assert!(
            finished.stdout.starts_with("\nMedian latency shows no change larger than"),
            "{}",
            finished.stdout
        );
    }
}

fn assert_run_loads(path: &str) {
    let recorded = serde_json::from_slice(&std::fs::read(path).expect("the fixture")).expect("JSON");
    let run = RunResult::load(path.as_ref()).expect("the run loads");
    assert_contains(&serde_json::to_value(&run).expect("JSON"), &recorded, "");
    assert_eq!(run.latency.decode().expect("histograms").response.len(), 200);

    let finished = loadgen(&["compare", &format!("before={path}"), &format!("after={path}")]);
    assert_eq!(finished.code, Some(0), "{}", finished.stderr);
    let text = finished.stdout;
    assert!(text.starts_with("\nMedian latency ") && text.contains("+0.0 %"), "{text}");
    assert!(text.contains("no difference seen") && !text.contains("builds differ"), "{text}");
}
