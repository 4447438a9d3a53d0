//! Removes what a run has made on its server, which may serve further runs or real users.
//!
//! A stream that stays can fill the server, and then refuses the publishes of its real users. So the removal
//! happens on every way out, on new connections, and names the commands that finish it if it cannot.

use super::client::Client;
use crate::interrupts::{self, Guard};
use crate::link::{DRILL_PATIENCE, Endpoint, PATIENCE, REFUSED};
use crate::words::tell;
use ringbolt_protocol::tasks::{Verb, headers};
use serde_json::Value;
use std::time::{Duration, Instant};

/// The error code of a stream that does not exist.
const NO_STREAM: &str = "\"err_code\":10059";
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Create it before the things that it lists. Dropping it removes them.
pub struct Leftovers<'n> {
    nodes: &'n [Endpoint],
    streams: Vec<String>,
    /// A capability whose tasks all have its name as their tenant.
    capability: Option<String>,
    /// Only on a server that outlasts the command, where a failure is worth reporting.
    second_signal: Option<Guard>,
}

impl<'n> Leftovers<'n> {
    pub fn new(
        nodes: &'n [Endpoint],
        is_shared: bool,
        streams: Vec<String>,
        capability: Option<String>,
    ) -> Leftovers<'n> {
        let commands = commands(&nodes[0], &streams, capability.as_deref());
        let guard = || interrupts::guard(move || tell(format_args!("ringbolt-loadgen: {commands}")));
        Leftovers { nodes, streams, capability, second_signal: is_shared.then(guard) }
    }

    /// For a run with unanswered tasks: a stalled node still holds them, and stores them when it returns.
    pub fn warn_of_late_requests(&self) {
        if self.second_signal.is_some() && !self.streams.is_empty() {
            let commands = commands(&self.nodes[0], &self.streams, self.capability.as_deref());
            tell(format_args!(
                "ringbolt-loadgen: a stalled node may store unanswered jobs later: {commands}"
            ));
        }
    }
}

impl Drop for Leftovers<'_> {
    fn drop(&mut self) {
        let Leftovers { nodes, streams, capability, .. } = self;
        let tasks = insist(nodes, |client| capability.iter().try_for_each(|name| delete_tasks(client, name)));
        capability.take_if(|_| tasks.is_ok());
        let removed = insist(nodes, |client| delete_streams(client, streams));
        if let (Err(error), Some(_)) = (tasks.and(removed), &self.second_signal) {
            let rest = commands(&nodes[0], streams, capability.as_deref());
            tell(format_args!("ringbolt-loadgen: cannot clean up ({error}): {rest}"));
        }
    }
}

/// Repeats a removal on each node in turn, as long as one of them takes a connection and refuses nothing.
fn insist(
    nodes: &[Endpoint],
    mut remove: impl FnMut(&mut Client) -> Result<(), String>,
) -> Result<(), String> {
    let (began, mut unreachable) = (Instant::now(), 0);
    for node in nodes.iter().cycle() {
        unreachable += 1;
        let removed = Client::connect(&node.within(DRILL_PATIENCE)).and_then(|mut client| {
            (unreachable, client.heeds_signals, client.patience) = (0, false, DRILL_PATIENCE);
            remove(&mut client)
        });
        let is_final = |error: &String| {
            error.contains(REFUSED) || unreachable == nodes.len() || began.elapsed() > PATIENCE
        };
        if removed.as_ref().err().is_none_or(is_final) {
            return removed;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    Ok(())
}

fn delete_streams(client: &mut Client, streams: &mut Vec<String>) -> Result<(), String> {
    while let Some(stream) = streams.last() {
        match client.api(&format!("STREAM.DELETE.{stream}"), &Value::Null) {
            Err(error) if !error.contains(NO_STREAM) => {
                // A stream without a leader must not keep the others.
                streams.rotate_right(1);
                return Err(error);
            }
            _ => drop(streams.pop()),
        }
    }
    Ok(())
}

/// Deletes in portions. Each answer has a cursor until the last.
fn delete_tasks(client: &mut Client, capability: &str) -> Result<(), String> {
    let (subject, mut cursor) = (Verb::Delete.subject(capability), String::new());
    loop {
        let (tenant, cancel) = (headers::TENANT, headers::CANCEL);
        let block = format!("NATS/1.0\r\n{tenant}: {capability}\r\n{cancel}: true\r\n{cursor}\r\n");
        let answer = client.request(&subject, &block, &Value::Null)?;
        let Some(next) = answer["cursor"].as_str() else { return Ok(()) };
        cursor = format!("{}: {next}\r\n", headers::CURSOR);
    }
}

fn commands(node: &Endpoint, streams: &[String], capability: Option<&str>) -> String {
    let tasks = capability
        .map(|tenant| format!("\n  ringbolt task delete-tenant {tenant} --capability {tenant} --cancel"));
    let streams = streams.iter().map(|stream| format!("\n  ringbolt stream rm {stream} --force"));
    format!(
        "these commands remove what the run may have left at {}:{}",
        node.address,
        tasks.into_iter().chain(streams).collect::<String>()
    )
}
