//! Removes what a run has made on a server that the generator has not started.
//!
//! A stream that stays can fill the server, and then refuses the publishes of its real users. So the removal
//! happens on every way out, on new connections, and names the commands that finish it if it cannot.

use super::client::Client;
use crate::interrupts::{self, Guard};
use crate::link::Endpoint;
use crate::words::tell;
use ringbolt_protocol::tasks::{Verb, headers};
use serde_json::Value;

/// The error code of a stream that does not exist.
const NO_STREAM: &str = "\"err_code\":10059";

/// Create it before the things that it lists. Dropping it removes them.
pub struct Leftovers<'n> {
    nodes: &'n [Endpoint],
    streams: Vec<String>,
    /// A capability whose tasks all have its name as their tenant.
    capability: Option<String>,
    _second_signal: Guard,
}

impl<'n> Leftovers<'n> {
    pub fn new(nodes: &'n [Endpoint], streams: Vec<String>, capability: Option<String>) -> Leftovers<'n> {
        let commands = commands(&streams, capability.as_deref());
        let guard = interrupts::guard(move || tell(format_args!("ringbolt-loadgen: {commands}")));
        Leftovers { nodes, streams, capability, _second_signal: guard }
    }

    fn remove(&mut self, node: &Endpoint) -> Result<(), String> {
        let mut client = Client::connect(node)?;
        client.heeds_signals = false;
        if let Some(capability) = &self.capability {
            delete_tasks(&mut client, capability)?;
            self.capability = None;
        }
        while let Some(stream) = self.streams.last() {
            match client.api(&format!("STREAM.DELETE.{stream}"), &Value::Null) {
                Err(error) if !error.contains(NO_STREAM) => return Err(error),
                _ => drop(self.streams.pop()),
            }
        }
        Ok(())
    }
}

impl Drop for Leftovers<'_> {
    fn drop(&mut self) {
        let mut failure = None;
        for node in self.nodes {
            let Err(error) = self.remove(node) else { return };
            failure.get_or_insert(error);
        }
        let (error, rest) =
            (failure.unwrap_or_default(), commands(&self.streams, self.capability.as_deref()));
        tell(format_args!("ringbolt-loadgen: cannot clean up ({error}): {rest}"));
    }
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

fn commands(streams: &[String], capability: Option<&str>) -> String {
    let tasks = capability
        .map(|tenant| format!("\n  ringbolt task delete-tenant {tenant} --capability {tenant} --cancel"));
    let streams = streams.iter().map(|stream| format!("\n  ringbolt stream rm {stream} --force"));
    format!(
        "these commands remove what the run may have left:{}",
        tasks.into_iter().chain(streams).collect::<String>()
    )
}
