//! Groups failed tasks by their error, apart from the ids and numbers in it.

use super::account::text_of;
use ringbolt_protocol::tasks::error_patterns::{pattern, shared};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use twox_hash::XxHash3_64;

const CAUSES_MAX: usize = 8;

/// Why a task has failed. Most have used up their attempts, which adds nothing to the error.
pub fn why(status: &Value) -> String {
    match (text_of(status, "reason"), text_of(status, "error")) {
        (reason, "") => reason.to_owned(),
        ("exhausted" | "", error) => error.to_owned(),
        (reason, error) => format!("{reason}: {error}"),
    }
}

/// Names the group of a failed task.
pub fn key(status: &Value) -> Option<String> {
    if status["state"] != "failed" {
        return None;
    }
    let pattern = text_of(status, "capability").to_owned() + &pattern(&why(status), text_of(status, "id"));
    Some(format!("{:016x}", XxHash3_64::oneshot(pattern.as_bytes())))
}

/// The largest groups, each with the words that all of its errors share.
pub fn summarize(tasks: &[Value]) -> Vec<Value> {
    let mut groups: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for (key, task) in tasks.iter().filter_map(|task| Some((key(task)?, task))) {
        groups.entry(key).or_default().push(task);
    }
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|(_, members)| Reverse(members.len()));
    let others: usize = groups.iter().skip(CAUSES_MAX).map(|(_, members)| members.len()).sum();
    let others = (others > 0)
        .then(|| json!({ "key": "", "count": others, "capability": "", "error": "other errors" }));
    let describe = |(key, members): &(String, Vec<&Value>)| {
        let capability = text_of(members[0], "capability");
        let error = shared(members.iter().copied().map(why));
        json!({ "key": key, "count": members.len(), "capability": capability, "error": error })
    };
    groups.iter().take(CAUSES_MAX).map(describe).chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(errors: &[&str]) -> Vec<String> {
        let tasks = Vec::from_iter(errors.iter().map(|error| json!({ "state": "failed", "error": error })));
        summarize(&tasks).iter().map(|one| format!("{} {}", one["count"], text_of(one, "error"))).collect()
    }

    #[test]
    fn errors_are_grouped_despite_their_numbers_but_not_across_status_codes() {
        let errors = ["HTTP 500 for req_1", "HTTP 429 for req_2", "HTTP 429 for req_3"];
        assert_eq!(groups(&errors), ["2 HTTP 429 for …", "1 HTTP 500 for req_1"]);
        assert_eq!(groups(&["page 429 is not UTF-8", "page 7 is not UTF-8"]), ["2 page … is not UTF-8"]);
    }

    #[test]
    fn errors_are_grouped_wherever_their_ids_have_made_the_server_cut_them() {
        let cut = |id| format!("{:.200}", format!("request {id} {}", "has failed again ".repeat(20)));
        assert_eq!(groups(&[&cut(7), &cut(12_345)]).len(), 1);
    }

    #[test]
    fn the_smallest_groups_are_counted_together() {
        let found = groups(&["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "j"]);
        assert_eq!((found.len(), &*found[0], &*found[CAUSES_MAX]), (CAUSES_MAX + 1, "2 j", "2 other errors"));
    }
}
