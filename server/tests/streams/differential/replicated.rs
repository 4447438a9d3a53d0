//! Lets a script for one server run on streams with three replicas.

use crate::streams::wire::INBOX;
use serde_json::Value;
use std::time::Duration;

const REPLICAS: &str = r#""num_replicas":3,"#;

fn configures(step: &str) -> bool {
    step.contains("STREAM.CREATE.") || step.contains("STREAM.UPDATE.")
}

pub fn with_replicas(words: &str) -> String {
    words.replacen(
        r#"{""#,
        &format!(r#"{{{REPLICAS}""#),
        (configures(words) && !words.contains("num_replicas")).into(),
    )
}

/// How much longer a cluster needs for a step that has no response.
pub fn extra_rest(step: &str, rest: Duration) -> Duration {
    match step {
        // A leader gives the inbox of another node's pull two seconds to appear.
        "unsub p" => Duration::from_secs(2),
        _ if step.contains(".$FI ") => 4 * rest,
        _ => Duration::ZERO,
    }
}

/// Removes what only a cluster shows from the messages that followed a step. `clusters` compares that.
pub fn as_standalone(step: &str, heard: &mut Value) {
    // The response to a change follows a round of Raft, in which copying begins.
    if let Some(Value::Object(info)) = heard.pointer_mut(&format!("/{INBOX}/0/body"))
        && configures(step)
        && (info.contains_key("mirror") || info.contains_key("sources"))
    {
        info.retain(|key, _| !["mirror", "sources", "state"].contains(&&**key));
    }
    for messages in heard.as_object_mut().into_iter().flatten().filter_map(|(_, all)| all.as_array_mut()) {
        messages.retain(|message| !message["subject"].to_string().contains(".LEADER_ELECTED."));
    }
    strip(heard);
}

fn strip(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|key, _| !["cluster", "server", "alternates"].contains(&&**key));
            if let Some(count) = members.get_mut("num_replicas").filter(|count| **count == 3) {
                *count = 1.into();
            }
            members.values_mut().for_each(strip);
        }
        Value::Array(items) => items.iter_mut().for_each(strip),
        Value::String(text) => *text = text.replace(REPLICAS, ""),
        _ => {}
    }
}
