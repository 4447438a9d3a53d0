//! The `dlq` commands.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};
use ringbolt_protocol::text;
use serde_json::Value;
use std::fmt::Display;

const RAW_HELP: &str = "Print only the payload: its exact bytes, unless the output is a terminal";
/// The most that the server lists of each shard and stream.
const COMPARED_MAX: usize = 1000;
const SHOWN_MAX: usize = 20;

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
    /// A text, and why the command fails after it.
    Partial(String, &'static str),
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
    let is_for_all = matches!(name, "replay" | "purge") && id.is_none();
    let compared = || ask("GET", &format!("/dead-letters?limit={COMPARED_MAX}"));
    let before = if is_for_all { compared()? } else { Value::Null };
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
    if is_for_all {
        let (done, why) = match name {
            "replay" => ("replayed", "some dead letters were kept: no subscriber or stream accepted them"),
            _ => ("purged", "some dead letters could not be deleted"),
        };
        let text = format!("{} {done}\n", answer["count"]);
        let problem = match compared() {
            Ok(letters) if letters.get(0).is_none() => None,
            Ok(letters) => {
                warn("dead letters remain. Oldest:");
                list(&letters).lines().take(1 + SHOWN_MAX).for_each(warn);
                has_any_of(&letters, &before).then_some(why)
            }
            Err(error) => {
                warn(&error.to_string());
                Some("cannot tell whether dead letters remain")
            }
        };
        if let Some(problem) = problem {
            return Ok((answer, Output::Partial(text, problem)));
        }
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

/// Whether a letter that remains is not a new one. If the earlier list may lack some, each counts as old.
fn has_any_of(remaining: &Value, before: &Value) -> bool {
    let [remaining, before] = [remaining, before].map(|list| list.as_array().map_or(&[][..], Vec::as_slice));
    let is_old = |letter: &Value| before.iter().any(|old| old["id"] == letter["id"]);
    remaining.iter().any(|letter| before.len() >= COMPARED_MAX || is_old(letter))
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
