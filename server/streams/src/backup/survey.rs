//! Asks the nodes that may get a restored stream how much room they have.
//!
//! A request reaches only this node or the leader of a stream. So each other node is made the leader of an
//! empty stream for a moment.

use super::file::Section;
use super::save::list;
use super::session::{Selection, Server, StreamKey, call, call_api};
use crate::api::backup::{Answer, Capacity, Request};
use crate::config::metadata_records::satisfies;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The empty stream that shows whether the server can place another, and through which nodes are asked.
pub(super) const TRIAL_STREAM: &str = "_ringbolt-restore-trial";
/// The last advice of every refusal for a lack of room.
pub(super) const BY_HAND: &str = "to try anyway, delete the streams by hand first";
const REPLICAS_MAX: usize = 5;
/// How often a measurement or a change of leader is awaited.
const WAITS_MAX: usize = 200;

pub(super) struct Node {
    pub capacity: Capacity,
    /// `None` if the file system does not say.
    pub free_disk_bytes: Option<u64>,
    pub tags: Vec<String>,
}

struct Survey<'a> {
    server: &'a mut dyn Server,
    /// The tags of each node that has yet to answer, by its name.
    unasked: BTreeMap<String, Vec<String>>,
    check: &'a dyn Fn(&Node) -> Result<(), String>,
}

fn unknown(place: &str) -> String {
    format!("cannot find out whether the backup fits on {place}; nothing was changed: {BY_HAND}")
}

pub(super) fn own_capacity(server: &mut dyn Server) -> Result<Capacity, String> {
    capacity(server, StreamKey::default())?.ok_or_else(|| unknown("this server"))
}

/// Checks each node that may get one of `sections`. Fails unless all of those answer.
pub(super) fn survey(
    server: &mut dyn Server,
    own: &Capacity,
    sections: &[Section],
    check: &dyn Fn(&Node) -> Result<(), String>,
) -> Result<(), String> {
    let trial = StreamKey { account: &sections[0].account, name: TRIAL_STREAM };
    let mut members = BTreeMap::from([(own.node.clone(), Vec::new())]);
    if own.is_clustered {
        members = reachable_members(server, trial.account)?.ok_or_else(|| unknown("the cluster"))?;
    }
    let mut unasked = members.clone();
    unasked.retain(|_, tags| {
        !own.is_clustered || sections.iter().any(|one| satisfies(tags, &one.config.placement.tags))
    });
    let mut survey = Survey { server, unasked, check };
    survey.ask(StreamKey::default())?;
    for section in sections {
        survey.ask(StreamKey { account: &section.account, name: &section.name })?;
    }
    for (name, tags) in members.iter().filter(|_| own.is_clustered) {
        let alike = members.values().filter(|others| satisfies(others, tags)).count();
        // The account's limits may allow only some kinds of streams.
        for replicas in (1..=alike.min(REPLICAS_MAX)).rev() {
            for storage in ["file", "memory"] {
                let config = json!({
                    "name": TRIAL_STREAM, "storage": storage, "num_replicas": replicas, "max_bytes": 1,
                    "placement": { "tags": tags },
                });
                if survey.unasked.contains_key(name) {
                    survey.ask_replicas(trial, &config)?;
                }
            }
        }
    }
    if !survey.unasked.is_empty() {
        for stream in list(survey.server, &Selection::default())? {
            survey.ask(StreamKey { account: &stream.account, name: &stream.name })?;
        }
    }
    match survey.unasked.first_key_value() {
        Some((name, _)) => Err(unknown(&format!("server {name:?}"))),
        None => Ok(()),
    }
}

/// Whether a node has an up-to-date replica, by the member `cluster` of the stream's info.
pub(super) fn is_current_on(cluster: &Value, node: &str) -> bool {
    let mut followers = cluster["replicas"].as_array().into_iter().flatten();
    cluster["leader"] == node
        || followers.any(|replica| replica["name"] == node && replica["current"] == true)
}

/// The tags of each, by its name. A node with a failed store gets no replicas, so it does not count.
fn reachable_members(
    server: &mut dyn Server,
    account: &str,
) -> Result<Option<BTreeMap<String, Vec<String>>>, String> {
    let status = server.request(account, "$CLUSTER.STATUS", b"")?;
    let status: Value = serde_json::from_slice(&status).unwrap_or_default();
    let Some(nodes) = status["nodes"].as_array() else { return Ok(None) };
    let has_failed = |node: &Value| {
        node["problems"].as_array().into_iter().flatten().any(|problem| problem["name"] == "disk_failed")
    };
    let members = nodes
        .iter()
        .filter(|node| node["reachable"] == true && node["removed"] == false && !has_failed(node));
    Ok(members.map(|node| serde_json::from_value(json!([node["name"], node["tags"]])).ok()).collect())
}

fn capacity(server: &mut dyn Server, stream: StreamKey<'_>) -> Result<Option<Capacity>, String> {
    Ok(match call(server, stream, Request::Capacity, &mut Vec::new())? {
        Ok(Answer::Capacity(capacity)) => Some(capacity),
        _ => None,
    })
}

impl Survey<'_> {
    /// Asks the leader of a stream, unless that node has answered.
    fn ask(&mut self, stream: StreamKey<'_>) -> Result<(), String> {
        let leader = if self.unasked.is_empty() { None } else { capacity(self.server, stream)? };
        let Some(leader) = leader.filter(|it| self.unasked.contains_key(&it.node)) else { return Ok(()) };
        let mut buffer = Vec::new();
        for request in std::iter::once(Request::MeasureDisk).chain([Request::FreeDisk; WAITS_MAX]) {
            match call(self.server, stream, request, &mut buffer)? {
                Ok(Answer::Done) => {}
                Ok(Answer::Busy) => self.server.back_off(),
                // After a change of leader, the figure would be that of another node.
                Ok(Answer::FreeDisk(free_disk_bytes)) => {
                    if let Some(capacity) = capacity(self.server, stream)?.filter(|it| it.node == leader.node)
                    {
                        let tags = self.unasked.remove(&leader.node).unwrap_or_default();
                        (self.check)(&Node { capacity, free_disk_bytes, tags })?;
                    }
                    break;
                }
                _ => break,
            }
        }
        Ok(())
    }

    /// Creates a stream if the limits allow that, asks its nodes, and deletes it.
    fn ask_replicas(&mut self, stream: StreamKey<'_>, config: &Value) -> Result<(), String> {
        let cluster = &self.call(stream, "CREATE", config)?["cluster"];
        let followers = cluster["replicas"].as_array().into_iter().flatten().map(|it| &it["name"]);
        let mut names = std::iter::once(&cluster["leader"]).chain(followers).filter_map(Value::as_str);
        let asked = names.try_for_each(|name| self.ask_as_leader(stream, name));
        asked.and(self.call(stream, "DELETE", &json!({})).map(drop))
    }

    fn ask_as_leader(&mut self, stream: StreamKey<'_>, node: &str) -> Result<(), String> {
        for _ in 0..WAITS_MAX {
            self.ask(stream)?;
            if !self.unasked.contains_key(node) {
                break;
            }
            self.call(stream, "LEADER.STEPDOWN", &json!({ "placement": { "preferred": node } }))?;
            self.server.back_off();
        }
        Ok(())
    }

    fn call(&mut self, stream: StreamKey<'_>, verb: &str, body: &Value) -> Result<Value, String> {
        call_api(self.server, stream.account, &format!("STREAM.{verb}.{}", stream.name), body)
    }
}
