//! `ringbolt-server agents`: the agent registry, used through a NATS connection.

use super::nats_client::{self, Client};
use super::words::{EXIT_HOST, complain, printed};
use clap::{Arg, ArgAction, ArgMatches, Command, arg};
use ringbolt_protocol::headers;
use serde_json::{Map, Value, json};
use std::io::{self, Write};
use std::process::ExitCode;

pub fn command() -> Command {
    let list = |flag: Arg| flag.action(ArgAction::Append).value_delimiter(',');
    let (id, lease) = (
        arg!(<ID> "The agent's id").value_parser(agent_id),
        arg!(--lease <SECRET> "The lease that `register` printed").required(true),
    );
    let status = [
        arg!(--load <NUMBER> "Current load; lower is preferred").value_parser(number),
        arg!(--healthy <BOOL> "Whether the agent takes work").value_parser(["true", "false"]),
    ];
    let filters = [
        list(arg!([CAPABILITY] "Capabilities that an agent must all have")),
        list(arg!(--any <LIST> "An agent must have one of these capabilities")),
        list(arg!(--none <LIST> "An agent must have none of these capabilities")),
        arg!(--name <NAME> "Only agents of this name"),
    ];
    let commands = [
        Command::new("list").about("List agents, including unhealthy ones").args(&filters),
        Command::new("find")
            .about("Find healthy agents, own zone and least loaded first")
            .args(&filters)
            .args([
                arg!(--zone <ZONE> "The preferred zone [default: the server's]"),
                arg!(--limit <N> "Number of agents [default: 10]").value_parser(number),
            ]),
        Command::new("get").about("Show one agent").arg(&id),
        Command::new("watch").about("Print changes until interrupted"),
        Command::new("register")
            .about("Register an agent for --ttl, or until interrupted")
            .args(&status)
            .args([
                arg!(<NAME> "The agent's name"),
                list(arg!([CAPABILITY] "The agent's capabilities")),
                arg!(--ttl <TIME> "Exit at once; the agent expires unless renewed within this time"),
                arg!(--zone <ZONE> "The agent's zone [default: the server's]"),
                arg!(--version <TEXT> "The agent's version"),
                arg!(--inbox <TOKEN> "Calls go to $REG.agent.TOKEN.CAPABILITY [default: the id]"),
                arg!(--meta <JSON> "A JSON object to store with the agent").value_parser(object),
            ]),
        Command::new("renew")
            .about("Restart an agent's TTL, and report load or health")
            .args([&id, &lease])
            .args(&status),
        Command::new("leave").about("Remove an agent").args([&id, &lease]),
    ];
    let call = Command::new("call").about("Send a request to the best agent and print its reply");
    Command::new("agents")
        .about("Register, find, watch and call agents")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .args(nats_client::flags().map(|flag| flag.global(true).help_heading("Connection")))
        .arg(arg!(--json "Print JSON").global(true))
        .subcommands(commands)
        .subcommand(call.args([arg!(<CAPABILITY> "The capability"), arg!([PAYLOAD] "The request's body")]))
        .mut_subcommands(|command| {
            command
                .args(nats_client::flags().map(|flag| flag.global(true).hide(true)))
                .after_help("For the connection flags, see 'ringbolt-server agents --help'.")
        })
}

fn agent_id(text: &str) -> Result<String, &'static str> {
    let is_token = !text.is_empty() && !text.contains(['.', ' ']);
    is_token.then(|| text.to_owned()).ok_or("expected an id as `agents list` prints it")
}

fn number(text: &str) -> Result<String, &'static str> {
    text.parse::<serde_json::Number>().map(|_| text.to_owned()).or(Err("expected a number"))
}

fn object(text: &str) -> Result<String, serde_json::Error> {
    serde_json::from_str::<Map<String, Value>>(text).map(|_| text.to_owned())
}

pub fn main(matches: &ArgMatches, default_address: &str) -> ExitCode {
    let (action, matches) = matches.subcommand().expect("clap requires it");
    match Client::connect(matches, default_address).and_then(|mut client| run(action, matches, &mut client)) {
        Ok(output) => printed(output, ExitCode::SUCCESS),
        Err(why) => {
            complain(why.replace(char::is_control, " "));
            ExitCode::from(EXIT_HOST)
        }
    }
}

/// The inner result is that of printing.
fn run(action: &str, matches: &ArgMatches, client: &mut Client) -> Result<io::Result<()>, String> {
    let show = |json: &Value, plain: String| {
        print(if matches.get_flag("json") { format!("{json}\n") } else { plain })
    };
    let about_id = || format!("{action}.{}", matches.get_one::<String>("ID").expect("clap requires it"));
    Ok(match action {
        "list" | "find" => {
            let found = look_up(action == "list", matches, client)?;
            if found["stale"] == true {
                complain("warning: the server's copy of a peer's agents is outdated or incomplete");
            }
            show(&found, table(found["agents"].as_array().map_or(&[], |agents| agents)))
        }
        "get" => ask(client, &about_id(), &json!({})).map(|agent| show(&agent, fields(&agent)))?,
        "renew" => show(
            &ask(client, &about_id(), &body(matches, &["lease", "load", "healthy"]))?,
            "renewed\n".into(),
        ),
        "leave" => show(&ask(client, &about_id(), &body(matches, &["lease"]))?, "removed\n".into()),
        "register" => {
            let flags = ["NAME", "CAPABILITY", "ttl", "zone", "version", "inbox", "meta", "load", "healthy"];
            let reply = ask(client, action, &body(matches, &flags))?;
            let output = show(&reply, fields(&reply));
            while output.is_ok() && !matches.contains_id("ttl") {
                client.message(None)?;
            }
            output
        }
        "watch" => {
            client.subscribe("$EVENTS.agent.*")?;
            loop {
                let event: Value = serde_json::from_slice(&client.message(None)?.payload).unwrap_or_default();
                let agent = &event["agent"];
                let words = [&event["event"], &agent["id"], &agent["name"], &agent["caps"], &event["reason"]];
                if let error @ Err(_) = show(&event, words.map(text).join(" ") + "\n") {
                    break error;
                }
            }
        }
        _ => print(call(matches, client)?),
    })
}

fn call(matches: &ArgMatches, client: &mut Client) -> Result<Vec<u8>, String> {
    let [capability, payload] =
        ["CAPABILITY", "PAYLOAD"].map(|id| matches.get_one(id).map_or("", String::as_str));
    let reply = client.request(&format!("$REG.call.{capability}"), payload.as_bytes())?;
    if reply.status == Some(503) {
        return Err(format!(
            "no healthy agent with the capability {capability:?} is subscribed to its calls"
        ));
    }
    if let Some(error) = headers::find(&reply.headers, "Nats-Service-Error") {
        return Err(String::from_utf8_lossy(error).into());
    }
    if !matches.get_flag("json") {
        return Ok([reply.payload, b"\n".to_vec()].concat());
    }
    let text = String::from_utf8(reply.payload).or(Err("the reply is not UTF-8 text: omit --json"))?;
    Ok(format!("{}\n", json!({ "reply": text })).into())
}

fn look_up(lists_all: bool, matches: &ArgMatches, client: &mut Client) -> Result<Value, String> {
    if !lists_all {
        return ask(client, "find", &body(matches, &["CAPABILITY", "any", "none", "name", "zone", "limit"]));
    }
    let (mut query, mut agents) = (body(matches, &["CAPABILITY", "any", "none", "name"]), Vec::new());
    (query["pick"], query["health"]) = (json!("all"), json!("any"));
    loop {
        let page = ask(client, "find", &query)?;
        agents.extend(page["agents"].as_array().into_iter().flatten().cloned());
        if page["cursor"].as_u64() <= query["cursor"].as_u64() {
            return Ok(json!({ "total": agents.len(), "agents": agents, "stale": page["stale"] }));
        }
        query["cursor"] = page["cursor"].clone();
    }
}

/// A request made of those `flags` that were given.
fn body(matches: &ArgMatches, flags: &[&str]) -> Value {
    let members = flags.iter().filter_map(|&flag| {
        let values: Vec<&String> = matches.get_many(flag)?.collect();
        Some(match flag {
            "CAPABILITY" => ("caps", json!(values)),
            "NAME" => ("name", json!(values[0])),
            "any" | "none" => (flag, json!(values)),
            "load" | "limit" | "healthy" | "meta" | "ttl" => {
                (flag, values[0].parse().unwrap_or(json!(values[0])))
            }
            _ => (flag, json!(values[0])),
        })
    });
    members.collect()
}

fn ask(client: &mut Client, operation: &str, body: &Value) -> Result<Value, String> {
    let subject = format!("$REG.{operation}");
    let reply = client.request(&subject, body.to_string().as_bytes())?;
    if reply.status == Some(503) {
        return Err(format!("no registry answers on {subject}: check the server's `registry` setting"));
    }
    let reply: Value = serde_json::from_slice(&reply.payload)
        .map_err(|_| format!("another program has answered on {subject}"))?;
    match reply["error"]["description"].as_str() {
        Some(description) => Err(description.to_owned()),
        None => Ok(reply),
    }
}

fn print(bytes: impl AsRef<[u8]>) -> io::Result<()> {
    io::stdout().write_all(bytes.as_ref()).and_then(|()| io::stdout().flush())
}

fn text(value: &Value) -> String {
    let text = match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    };
    if text.is_empty() { "-".to_owned() } else { text.replace(char::is_control, " ") }
}

fn fields(object: &Value) -> String {
    object.as_object().into_iter().flatten().map(|(key, value)| format!("{key}: {}\n", text(value))).collect()
}

fn table(agents: &[Value]) -> String {
    const COLUMNS: [&str; 6] = ["id", "name", "zone", "load", "healthy", "caps"];
    let mut rows = vec![COLUMNS.map(str::to_uppercase)];
    rows.extend(agents.iter().map(|agent| COLUMNS.map(|column| text(&agent[column]))));
    let widths: [usize; 6] =
        std::array::from_fn(|at| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0).min(128));
    let line = |row: &[String; 6]| {
        let cells: String = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  ")).collect();
        format!("{}\n", cells.trim_end())
    };
    rows.iter().map(line).collect()
}
