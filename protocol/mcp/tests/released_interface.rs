//! The flags of the last release still exist, and so do its tools with their parameters.

use crate::PROGRAM;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

#[test]
fn released_flags_are_accepted() {
    let recorded = include_str!("fixtures/0.6.0/flags.txt");
    ringbolt_testkit::released::assert_flags_accepted(|| Command::new(PROGRAM), recorded);
}

/// Listing the tools needs no server.
fn list_tools() -> Vec<Value> {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "0".repeat(32)).unwrap();
    let mut command = Command::new(PROGRAM);
    let kinds = ["call", "request", "publish", "replay", "signal", "delete"];
    command.args(kinds.map(|kind| format!("--allow-{kind}=a")));
    command.arg("--admin-token-file").arg(token.path()).env_clear();
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let client = json!({ "name": "test", "version": "1" });
    let hello = json!({ "protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client });
    for request in [
        json!({ "jsonrpc": "2.0", "id": 1, "method": "initialize", "params": hello }),
        json!({ "jsonrpc": "2.0", "method": "notifications/initialized" }),
        json!({ "jsonrpc": "2.0", "id": 2, "method": "tools/list" }),
    ] {
        writeln!(process.stdin.as_mut().unwrap(), "{request}").unwrap();
    }
    let line = BufReader::new(process.stdout.as_mut().unwrap()).lines().nth(1).unwrap().unwrap();
    process.wait().unwrap();
    serde_json::from_str::<Value>(&line).unwrap()["result"]["tools"].as_array().unwrap().clone()
}

/// A schema may gain optional parameters, types and choices.
fn assert_accepts(current: &Value, released: &Value, path: &str) {
    match released {
        Value::Object(fields) => {
            for name in current["required"].as_array().into_iter().flatten() {
                let was_required = released["required"].as_array().is_some_and(|names| names.contains(name));
                assert!(was_required, "{path} now requires {name}");
            }
            for (key, field) in fields.iter().filter(|(key, _)| *key != "required") {
                assert_accepts(&current[key], field, &format!("{path}/{key}"));
            }
        }
        Value::Array(choices) if path.ends_with("/enum") => {
            for choice in choices {
                assert!(current.as_array().is_some_and(|all| all.contains(choice)), "{path} lacks {choice}");
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                assert_accepts(&current[index], item, path);
            }
        }
        _ => assert_eq!(current, released, "{path}"),
    }
}

#[test]
fn released_tools_keep_their_parameters() {
    let tools = list_tools();
    let recorded = include_str!("fixtures/0.6.0/tools.jsonl");
    for line in recorded.lines() {
        let released: Value = serde_json::from_str(line).unwrap();
        let name = released["name"].as_str().unwrap();
        assert_accepts(tools.iter().find(|tool| tool["name"] == name).expect(name), &released, name);
    }
}
