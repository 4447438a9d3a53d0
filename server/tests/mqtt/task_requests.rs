//! The task requests that version 0.4.0 has stored.

use super::{start_in, tar, v5};
use crate::harness::mqtt::Mqtt;
use crate::harness::nats::Nats;
use crate::harness::server::scratch;
use serde_json::json;
use std::path::Path;

/// The fixture has the stream `SPY` on `$TASKAPI.>` with one request. It retains that request, and `t`.
#[test]
fn a_released_store_opens_whole_and_passes_no_task_request_on() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/mqtt-1/task-requests.tar.gz");
    let folder = scratch();
    tar("-xzf", &fixture, folder.path());
    let server = start_in(folder, &[]);
    let mut spy = Mqtt::connect(&server.mqtt(), v5(""));
    spy.listen("$TASKAPI/#", 1);
    spy.listen("t", 1);
    assert_eq!(spy.payloads(1), ["plain"]);

    let mut client = Nats::connect(&server, "");
    assert!(client.request("$TASKAPI.submit.a", "input").headers.contains("Task-Id"));
    let mut config = json!({ "name": "SPY", "subjects": ["$TASKAPI.>", "more"] });
    let updated = client.api("STREAM.UPDATE.SPY", &config.to_string());
    assert_eq!(updated["state"]["messages"], 1, "{updated}");
    client.api("STREAM.DELETE.SPY", "");
    config["metadata"] = json!({ "_ringbolt.restoring": "true" });
    let restoring = client.api("STREAM.CREATE.SPY", &config.to_string());
    assert_eq!(restoring["config"]["subjects"], config["subjects"], "{restoring}");
}
