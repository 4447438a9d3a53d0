//! Detects commands and options of a newer server version in the log entries from another node.

use super::command::{ClusterCommand, Command, skip_publishes, try_read};
use super::snapshot::Record;
use crate::base::json;
use crate::config::consumer::ConsumerConfig;
use crate::config::stream::StreamConfig;

/// Checks the commands from another node. The error names what this version does not support.
pub fn check_supported(mut commands: &[u8]) -> Result<(), String> {
    commands = skip_publishes(commands);
    while !commands.is_empty() {
        let ((_, command), rest) = try_read(commands).ok_or("a log command")?;
        if let Some(option) = command.unknown_option() {
            return Err(format!("the option {option:?}"));
        }
        commands = skip_publishes(rest);
    }
    Ok(())
}

impl Command<'_> {
    /// The first option in the command's configuration that this version does not know.
    fn unknown_option(&self) -> Option<String> {
        match self {
            Command::Create(_, config) | Command::Configure(config) => {
                json::unknown_member::<StreamConfig>(config)
            }
            Command::Define(definition) | Command::Reset(definition) => {
                json::unknown_member::<ConsumerConfig>(&definition.config)
            }
            Command::Cluster(command) => match &**command {
                ClusterCommand::Assign(assignment) => {
                    json::unknown_member::<StreamConfig>(&assignment.config)
                }
                ClusterCommand::CatchUp(records) => unknown_option_in(records),
                _ => None,
            },
            Command::Import(records) => unknown_option_in(records),
            _ => None,
        }
    }
}

/// Like [`Command::unknown_option`], for snapshot records. Stops at a record that does not decode, which is
/// refused when it is applied.
fn unknown_option_in(mut records: &[u8]) -> Option<String> {
    while let Ok((record, rest)) = postcard::take_from_bytes(records) {
        records = rest;
        if let Record::Consumer(definition) = record
            && let Some(option) = json::unknown_member::<ConsumerConfig>(&definition.config)
        {
            return Some(option);
        }
    }
    None
}
