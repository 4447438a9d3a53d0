//! `ringbolt-server nodes`: inspects and changes a cluster with replicated streams.

use super::admin_client::ask;
use crate::config::Config;
use clap::{ArgMatches, Command, arg};
use ringbolt_commands::nodes;
use ringbolt_protocol::text;

pub fn command() -> Command {
    nodes::command()
        .after_help("Run on a node's host. Changes need root, the server's user, or --admin-token-file.")
        .arg(arg!(--json "Print the server's answer as JSON").global(true))
}

pub fn main((name, matches): (&str, &ArgMatches), config: &Config) -> Result<String, String> {
    let outcome = nodes::run((name, matches), |method, target| ask(config, method, target));
    let (answer, table) = outcome.map_err(nodes::reason)?;
    Ok(if matches.get_flag("json") { text::json(&format!("{answer:#}\n")).into_owned() } else { table })
}
