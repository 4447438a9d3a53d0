//! `ringbolt-server dlq`: the dead letters of a running server, over its admin address.

use super::admin_client::ask;
use super::words::{EXIT_HOST, complain, say, write_exactly};
use crate::config::Config;
use clap::{ArgMatches, Command};
use ringbolt_commands::dlq::{self, Output};
use ringbolt_protocol::text;
use std::io::IsTerminal;
use std::process::ExitCode;

pub fn command() -> Command {
    dlq::command()
        .after_help("Run on the server's host as root, as the server's user, or with --admin-token-file.")
}

pub fn main(matches: &ArgMatches, config: &Config) -> ExitCode {
    let Some(action) = matches.subcommand().and_then(|(_, below)| below.subcommand()) else {
        unreachable!("clap wants one of them");
    };
    let outcome =
        dlq::run(action, |method, target| ask(config, method, target), |line| complain(line), |text| text);
    match outcome.map(|(_, output)| output) {
        Ok(Output::Text(text)) => say(&text),
        Ok(Output::Payload(bytes)) if std::io::stdout().is_terminal() => say(&(text::lines(bytes) + "\n")),
        Ok(Output::Payload(bytes)) => write_exactly(&bytes),
        Ok(Output::Partial(text, problem)) => {
            say(&text);
            complain(problem);
            ExitCode::from(EXIT_HOST)
        }
        Err(error) => {
            complain(error);
            ExitCode::from(EXIT_HOST)
        }
    }
}
