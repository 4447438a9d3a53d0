//! The `dlq` commands.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};
use ringbolt_protocol::text;
use serde_json::Value;
use std::fmt::Display;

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

pub enum Output {
    Text(String),
    Payload(Vec<u8>),
}

/// Returns the server's answer and its printable form. `ask` sends a method and a URL-encoded target to the
/// admin API, `warn` prints a line on standard error, and `failed` makes the error of a valid command.
pub fn run<E: From<String> + Display>(
    (name, matches): (&str, &ArgMatches),
    ask: impl Fn(&str, &str) -> Result<Value, E>,
    warn: impl Fn(&str),
    failed: impl Fn(String) -> E,
) -> Result<(Value, Output), E> {
    let id = matches.try_get_one::<String>("id").ok().flatten();
    if id.is_some_and(|id| !id.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err("invalid dead letter ID: use an ID shown by `dlq list`".to_owned().into());
    }
    let which = match id {
        Some(id) => form_urlencoded::Serializer::new(String::new()).append_pair("id", id).finish(),
        None => "all=1".to_owned(),
    };
    let look_up = || ask("GET", &format!("/dead-letters?{which}"));
    let answer = match name {
        "list" => ask("GET", "/dead-letters")?,
        "show" => look_up()?,
        _ => ask("POST", &format!("/dead-letters/{name}?{which}"))?,
    };
    if let Some(id) = id.filter(|_| answer["count"] == 0) {
        look_up().inspect_err(|_| warn(&format!("cannot {name} {id}; `dlq list` shows the IDs")))?;
        return Err(failed(match name {
            "replay" => format!("dead letter {id} was kept: no subscriber or stream accepted it"),
            _ => format!("dead letter {id} could not be deleted"),
        }));
    }
    if name == "replay" && id.is_none() {
        report_remaining(ask("GET", "/dead-letters?limit=20"), warn);
    }
    let output = match name {
        "list" => Output::Text(list(&answer)),
        "show" if matches.get_flag("raw") => Output::Payload(payload(&answer)),
        "show" => Output::Text(show(&answer)),
        "replay" => Output::Text(format!("{} replayed\n", answer["count"])),
        _ => Output::Text(format!("{} purged\n", answer["count"])),
    };
    Ok((answer, output))
}

fn report_remaining(oldest: Result<Value, impl Display>, warn: impl Fn(&str)) {
    match oldest {
        Ok(letters) if letters.get(0).is_none() => {}
        Ok(letters) => {
            warn("dead letters remain that are new, or that no subscriber or stream accepted. Oldest:");
            list(&letters).lines().for_each(warn);
        }
        Err(error) => warn(&format!("cannot tell whether dead letters remain: {error}")),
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
