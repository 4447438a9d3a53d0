//! A limit that ringbolt does not apply is valid, and causes a warning.

use super::server::{ringbolt, verdict};
use crate::harness::cluster::{Kind, Node};

const FILE: &str = r#"
    logfile_size_limit: 1GB, logfile_max_num: 3, max_pending: 2MB, max_control_line: 1MB
    jetstream {
        store_dir: store, max_outstanding_catchup: 32MB, max_buffered_size: 1MB, max_buffered_msgs: 10
        request_queue_limit: 10, info_queue_limit: 10, meta_compact: 0, meta_compact_size: 1MB
        max_concurrent_io: 8, limits { max_ha_assets: 5 }
    }
    accounts { A { exports: [{ service: a, response_type: singleton, response_threshold: "1s" }] } }
"#;
const WITHOUT_EFFECT: [&str; 12] = [
    "logfile_size_limit",
    "logfile_max_num",
    "max_outstanding_catchup",
    "max_buffered_size",
    "max_buffered_msgs",
    "request_queue_limit",
    "info_queue_limit",
    "meta_compact_size",
    "max_concurrent_io",
    "max_ha_assets",
    "response_type",
    "response_threshold",
];

fn assert_warnings(output: &str, times: usize) {
    for key in WITHOUT_EFFECT {
        assert_eq!(output.matches(&format!(" {key} has no effect: ")).count(), times, "{key}: {output}");
    }
    assert!(output.contains("max_control_line is changed to 32768"), "{output}");
    assert!(!output.contains("meta_compact has") && !output.contains("max_pending is"), "{output}");
}

#[test]
fn limits_without_effect_are_reported_at_the_start_on_reload_and_by_the_check() {
    let node = Node::start(Kind::Ringbolt(1), FILE);
    node.await_log("response_threshold has no effect");
    assert_warnings(&node.log(), 1);
    assert!(node.reload(FILE));
    assert_warnings(&node.log(), 2);

    let file = node.folder.path().join("nats.conf");
    let (is_valid, output) = verdict(ringbolt(), &file);
    assert!(is_valid, "{output}");
    assert_warnings(&output, 1);

    let mut quiet = ringbolt();
    quiet.args(["--ignore", &WITHOUT_EFFECT.join(",")]);
    assert_warnings(&verdict(quiet, &file).1, 0);
}
