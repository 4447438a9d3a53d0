//! `ringbolt-server dlq`: the dead letters of a running server, over its admin address.

use super::admin_client::ask;
use super::words::{EXIT_HOST, complain, say, write_exactly};
use crate::config::Config;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};
use ringbolt_protocol::text;
use serde_json::Value;
use std::io::IsTerminal;
use std::process::ExitCode;

const RAW_HELP: &str = "Print only the payload: its exact bytes, unless the output is a terminal";

pub fn command() -> Command {
    let id = || Arg::new("id").value_name("ID").help("ID of a dead letter, as shown by `dlq list`");
    let some = |name: &'static str, about: &'static str| {
        let all = Arg::new("all").long("all").action(ArgAction::SetTrue).help("All dead letters");
        let one = ArgGroup::new("which").args(["id", "all"]).required(true);
        Command::new(name).about(about).arg(id()).arg(all).group(one)
    };
    Command::new("dlq")
        .about("List, replay or purge a running server's dead letters")
        .after_help("Run on the server's host as root, as the server's user, or with --admin-token-file.")
        .subcommand_required(true)
        .subcommand(Command::new("list").about("List dead letters, oldest first within each shard"))
        .subcommand(
            Command::new("show")
                .about("Show a dead letter with its headers and payload")
                .arg(id().required(true))
                .arg(Arg::new("raw").long("raw").action(ArgAction::SetTrue).help(RAW_HELP)),
        )
        .subcommand(some("replay", "Publish dead letters again; any without a subscriber are kept"))
        .subcommand(some("purge", "Delete dead letters"))
}

pub fn main(matches: &ArgMatches, config: &Config) -> ExitCode {
    let Some((name, matches)) = matches.subcommand().and_then(|(_, below)| below.subcommand()) else {
        unreachable!("clap wants one of them");
    };
    match run(name, matches, config) {
        Ok(Output::Text(text)) => say(&text),
        Ok(Output::Payload(bytes)) if std::io::stdout().is_terminal() => say(&(text::lines(bytes) + "\n")),
        Ok(Output::Payload(bytes)) => write_exactly(&bytes),
        Err(error) => {
            complain(error);
            ExitCode::from(EXIT_HOST)
        }
    }
}

enum Output {
    Text(String),
    Payload(Vec<u8>),
}

fn run(name: &str, matches: &ArgMatches, config: &Config) -> Result<Output, String> {
    let which = || match matches.get_one::<String>("id") {
        Some(id) => format!("id={id}"),
        None => "all=1".to_owned(),
    };
    let id = matches.try_get_one::<String>("id").ok().flatten();
    if id.is_some_and(|id| !id.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err("invalid dead letter ID: use an ID shown by `dlq list`".to_owned());
    }
    match name {
        "list" => ask(config, "GET", "/dead-letters").map(|letters| Output::Text(list(&letters))),
        "show" => {
            let letter = ask(config, "GET", &format!("/dead-letters?{}", which()))?;
            Ok(if matches.get_flag("raw") {
                Output::Payload(payload(&letter))
            } else {
                Output::Text(show(&letter))
            })
        }
        _ => {
            let answer = ask(config, "POST", &format!("/dead-letters/{name}?{}", which()))?;
            if let Some(id) = matches.get_one::<String>("id").filter(|_| answer["count"] == 0) {
                match ask(config, "GET", &format!("/dead-letters?id={id}")) {
                    Ok(_) if name == "replay" => {
                        complain(format_args!(
                            "dead letter {id} was kept: no subscriber or stream accepted it"
                        ));
                    }
                    Ok(_) => complain(format_args!("dead letter {id} could not be deleted")),
                    Err(error) => complain(format_args!("{error}; `dlq list` shows the IDs")),
                }
            }
            if name == "replay" && id.is_none() {
                report_remaining(config);
            }
            let word = if name == "replay" { "replayed" } else { "purged" };
            Ok(Output::Text(format!("{} {word}\n", answer["count"])))
        }
    }
}

fn report_remaining(config: &Config) {
    match ask(config, "GET", "/dead-letters?limit=20") {
        Ok(letters) if letters.get(0).is_none() => {}
        Ok(letters) => {
            complain("dead letters remain that are new, or that no subscriber or stream accepted. Oldest:");
            for row in list(&letters).lines() {
                complain(row);
            }
        }
        Err(error) => complain(format_args!("cannot tell whether dead letters remain: {error}")),
    }
}

/// Subjects and errors come from clients, and must not begin a line of their own.
fn line(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text::line(text),
        other => other.to_string(),
    }
}

fn payload(letter: &Value) -> Vec<u8> {
    STANDARD.decode(letter["payload_base64"].as_str().unwrap_or_default()).unwrap_or_default()
}

fn list(letters: &Value) -> String {
    let mut table = format!(
        "{:<12} {:<10} {:>10} {:>8}  {:<30}  subject\n",
        "id", "reason", "deliveries", "bytes", "failed"
    );
    for letter in letters.as_array().into_iter().flatten() {
        let field = |name: &str| line(&letter[name]);
        table += &format!(
            "{:<12} {:<10} {:>10} {:>8}  {:<30}  {}\n",
            field("id"),
            field("reason"),
            field("deliveries"),
            field("bytes"),
            field("buried"),
            field("subject")
        );
    }
    table
}

fn show(letter: &Value) -> String {
    let mut told = String::new();
    for name in [
        "id",
        "reason",
        "class",
        "subject",
        "account",
        "deliveries",
        "accepted",
        "delivered",
        "buried",
        "error",
        "reply",
    ] {
        let label = if name == "buried" { "failed" } else { name };
        told += &format!("{label:<10}  {}\n", line(&letter[name]));
    }
    told.push('\n');
    for header in letter["headers"].as_str().unwrap_or_default().lines() {
        told += &format!("{}\n", text::line(header));
    }
    told += &text::lines(payload(letter));
    if !told.ends_with('\n') {
        told.push('\n');
    }
    told
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn control_characters_from_clients_are_not_printed() {
        let letter = json!({ "subject": "a\u{1b}[2J\u{9b}b\rc", "error": "no\nid  0-1", "headers": "" });
        for told in [list(&json!([letter])), show(&letter)] {
            assert!(told.contains("a\\u{1b}[2J\\u{9b}b\\rc\n"), "{told}");
            assert!(!told.chars().any(|letter| letter.is_control() && letter != '\n'), "{told:?}");
        }
        assert!(show(&letter).contains("error       no\\nid  0-1\n"));
    }
}
