//! The `nodes` commands.

use clap::{Arg, ArgMatches, Command, arg};
use ringbolt_protocol::text;
use serde_json::Value;

const RECOVER_WARNING: &str = "recovery makes this node's replica the only one, and loses every acknowledged \
    write that it lacks. The other replicas must never return with their old stores. To proceed, add \
    --accept-data-loss";

pub fn command() -> Command {
    let account =
        || arg!(--account <NAME> "Account of the stream [default: the global account]").requires("stream");
    let action = |name: &'static str, about: &'static str, stream: &'static str, own: Arg| {
        Command::new(name).about(about).args([own, arg!(--stream <NAME>).help(stream), account()])
    };
    Command::new("nodes")
        .about("Show and manage the nodes and replicas of a running cluster")
        .subcommand_required(true)
        .subcommands([
            Command::new("list").about("Show each node's role, health and load"),
            Command::new("streams").about("Show each stream's leader, and the lag of its followers"),
            action(
                "step-down",
                "Make the metadata leader, or a stream's leader, hand over to another node",
                "Change the leader of this stream",
                arg!(--preferred <NODE> "The new leader"),
            ),
            action(
                "remove",
                "Move all replicas off a node and remove it from the cluster",
                "Move only this stream's replica, and keep the node",
                Arg::new("peer").value_name("NODE").required(true).help("Name of the node"),
            ),
            Command::new("balance").about("Spread stream leaders evenly over the nodes"),
            action(
                "recover",
                "Continue from this node's copy of the metadata after a majority is lost for good",
                "Recover this stream instead of the metadata",
                arg!(--"accept-data-loss" "Confirm that acknowledged writes may be lost"),
            ),
            Command::new("forget")
                .about("Forget the streams of another cluster, or the tasks of a leaf node, that is gone")
                .arg(
                    Arg::new("remote")
                        .value_name("CLUSTER")
                        .required(true)
                        .help("Name of that cluster or leaf node"),
                ),
        ])
}

/// Returns the server's answer and its printable form. `ask` sends a method and a URL-encoded target to the
/// admin API.
pub fn run<E: From<String>>(
    (name, matches): (&str, &ArgMatches),
    ask: impl Fn(&str, &str) -> Result<Value, E>,
) -> Result<(Value, String), E> {
    let (method, target, render): (_, _, fn(&Value) -> String) = match name {
        "list" => ("GET", "/cluster".to_owned(), nodes),
        "streams" => ("GET", "/cluster/streams".to_owned(), streams),
        "recover" if !matches.get_flag("accept-data-loss") => return Err(RECOVER_WARNING.to_owned().into()),
        _ => ("POST", format!("/cluster/{name}?{}", query(matches)), |_| "accepted\n".to_owned()),
    };
    let answer = ask(method, &target)?;
    let text = render(&answer);
    Ok((answer, text))
}

/// The description in the body of a refusal, or else the whole body.
pub fn reason(body: String) -> String {
    let refusal: Value = serde_json::from_str(&body).unwrap_or_default();
    refusal["error"]["description"].as_str().map_or(body, text::line)
}

fn query(matches: &ArgMatches) -> String {
    let given = |key| Some((key, matches.try_get_one::<String>(key).ok()??));
    let pairs = ["account", "stream", "preferred", "peer"].into_iter().filter_map(given);
    // `cluster` is also the id of a server flag.
    let pairs = pairs.chain(given("remote").map(|(_, name)| ("cluster", name)));
    form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()
}

fn nodes(status: &Value) -> String {
    let rows = items(&status["nodes"]).map(|node| {
        let role = match node["voter"] == true {
            true if node["name"] == status["leader"] => "leader",
            true => "voter",
            false => "learner",
        };
        let problems = [
            ("removed", true, "removed"),
            ("online", false, "down"),
            ("reachable", false, "unreachable"),
            ("healthy", false, "unhealthy"),
            ("current", false, "behind"),
        ];
        let health =
            problems.iter().find(|(key, value, _)| node[key] == *value).map_or("ok", |found| found.2);
        let mut row = vec![text(&node["name"]), role.to_owned(), health.to_owned()];
        let keys = ["zone", "replicas", "leaders", "cpu_percent", "memory_percent", "queued_bytes"];
        row.extend(keys.map(|key| text(&node[key])));
        row.extend([format!("{:.1}ms", node["rtt"].as_f64().unwrap_or(0.0) / 1e6), text(&node["tags"])]);
        row
    });
    let warning = if status["leader"].is_null() { ": the metadata has no leader" } else { "" };
    let table = table("node metadata health zone replicas leaders cpu% memory% queued rtt tags", rows);
    let problems: String = items(&status["nodes"]).flat_map(problem_lines).collect();
    let (name, server) = (text(&status["name"]), text(&status["server"]));
    format!("cluster {name}, as seen by {server}{warning}\n{table}{problems}")
}

/// A line for each problem of a node that is reachable but unhealthy.
fn problem_lines(node: &Value) -> impl Iterator<Item = String> {
    let problems = items(&node["problems"]).filter(|_| node["healthy"] == false && node["reachable"] == true);
    problems.map(|problem| format!("{}: {}\n", text(&node["name"]), text(&problem["description"])))
}

fn streams(list: &Value) -> String {
    let follower = |replica: &Value| match text(&replica["name"]) {
        name if replica["offline"] == true => format!("{name} (down)"),
        name if replica["lag"].as_u64() > Some(0) => format!("{name} (lag {})", replica["lag"]),
        name if replica["current"] != true => format!("{name} (behind)"),
        name => name,
    };
    let rows = items(&list["streams"]).chain(items(&list["missing"])).map(|stream| {
        let mut row = ["account", "name", "messages", "replicas"].map(|key| text(&stream[key])).to_vec();
        let followers: Value = items(&stream["cluster"]["replicas"]).map(follower).collect();
        let leader = stream["cluster"].get("leader").map_or("(none)".to_owned(), text);
        row.extend([leader, text(&followers)]);
        row
    });
    table("account stream messages replicas leader followers", rows)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Names come from clients, so they are escaped.
fn text(value: &Value) -> String {
    let text = match value {
        Value::Null => String::new(),
        Value::String(text) => text::line(text),
        Value::Array(values) => values.iter().map(text).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    };
    if text.is_empty() { "-".to_owned() } else { text }
}

fn table(head: &str, rows: impl Iterator<Item = Vec<String>>) -> String {
    let rows: Vec<Vec<String>> =
        [head.split(' ').map(str::to_owned).collect()].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count() + 2).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows[0].len()).map(width).collect();
    let line = |row: &Vec<String>| {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        format!("{}\n", cells.concat().trim_end())
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn node_table_is_followed_by_the_problems_of_unhealthy_nodes() {
        let problems = json!([{ "name": "disk_full", "description": "its disk is full" }]);
        let node = |name, is_healthy| {
            json!({
                "name": name, "reachable": true, "healthy": is_healthy, "problems": problems,
            })
        };
        let text = nodes(&json!({ "nodes": [node("a", true), node("b", false)] }));
        assert!(text.contains("unhealthy") && text.ends_with("\nb: its disk is full\n"), "{text}");
        assert!(!text.contains("\na: "), "{text}");
    }

    #[test]
    fn stream_table_shows_lag_and_missing_leaders_without_control_characters() {
        let followers = json!([{ "name": "b", "lag": 7 }, { "name": "c", "offline": true }]);
        let cluster = json!({ "leader": "a", "replicas": followers });
        let led = json!({ "account": "A", "name": "S", "messages": 9, "replicas": 3, "cluster": cluster });
        assert_eq!(
            streams(&json!({ "streams": [led], "missing": [{ "account": "A", "name": "T\u{1b}[2J" }] })),
            "account  stream      messages  replicas  leader  followers\n\
             A        S           9         3         a       b (lag 7), c (down)\n\
             A        T\\u{1b}[2J  -         -         (none)  -\n"
        );
    }
}
