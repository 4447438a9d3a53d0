//! The `ringbolt` command: a client for the shell.

mod agents;
mod kv;
mod manual;
mod messaging;
mod migrate;
mod stream;
mod task;
mod task_worker;
mod top;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches, Parser, Subcommand};
use failure::{Failure, Result, Status};
use output::Output;
use ringbolt_cli::{connection, failure, input, output};
use ringbolt_client::Wait;
use std::process::ExitCode;

/// Publish, subscribe, and use the tasks, streams, buckets and agents of a ringbolt server
#[derive(Parser)]
#[command(name = "ringbolt", version, after_help = failure::HELP)]
struct Arguments {
    #[command(subcommand)]
    action: Action,
    /// Print one JSON object per line
    #[arg(long, global = true, display_order = 100)]
    json: bool,
    #[command(flatten)]
    connection: connection::Flags,
}

#[derive(Subcommand)]
enum Action {
    /// Publish a message
    #[command(alias = "publish")]
    Pub(messaging::Pub),
    /// Subscribe and print messages
    #[command(alias = "subscribe")]
    Sub(messaging::Sub),
    /// Send a request and print the reply
    #[command(alias = "req")]
    Request(input::Outgoing),
    /// Answer requests, or the jobs of an ack group, which that acknowledges
    Reply(messaging::Reply),
    /// Submit tasks, get their results, and run workers
    #[command(subcommand)]
    Task(task::Action),
    /// Create, write and read streams
    #[command(subcommand)]
    Stream(stream::Action),
    /// Create, write and read key-value buckets
    #[command(subcommand)]
    Kv(kv::Action),
    /// Register, find, watch and call agents
    #[command(subcommand)]
    Agents(agents::Action),
    /// Watch a server: rates, latency, slow consumers, streams, nodes and agents
    Top(top::Top),
    /// Copy streams, consumers, buckets and objects from nats-server, and verify them
    Migrate(migrate::Migrate),
}

fn command() -> Command {
    let command = ringbolt_cli::ignore_empty_variables(Arguments::command());
    command.subcommands(manual::commands()).max_term_width(100)
}

/// Leaves the global flags out of the help of subcommands, where they would bury the specific ones.
fn with_short_help(command: Command) -> Command {
    let shared = command.get_arguments().filter(|flag| flag.get_help_heading().is_some());
    let hidden: Vec<_> = shared.map(|flag| flag.clone().hide(true)).collect();
    command.mut_subcommands(|command| {
        let help = match command.get_name() {
            "top" => "Of the connection flags in 'ringbolt --help', only --timeout applies.",
            _ => "For the connection flags, see 'ringbolt --help'.",
        };
        command.args(&hidden).after_help(help)
    })
}

fn refuse_connection_flags(matches: &ArgMatches) -> Result {
    let command = Arguments::command();
    let mut flags = command.get_arguments().filter(|flag| flag.get_help_heading().is_some());
    let is_given = |id: &str| id != "timeout" && matches.value_source(id) == Some(ValueSource::CommandLine);
    match flags.find(|flag| is_given(flag.get_id().as_str())).and_then(|flag| flag.get_long()) {
        Some(flag) => Err(Status::Usage.because(format!("top takes the --admin flags, not --{flag}"))),
        None => Ok(()),
    }
}

fn run(matches: &ArgMatches, out: Output) -> Result {
    match matches.subcommand() {
        Some(("man", _)) => return output::write(manual::man_page(with_short_help(command()))),
        Some(("completions", flags)) => {
            return output::write(manual::completions(command(), *flags.get_one("SHELL").expect("required")));
        }
        _ => {}
    }
    // clap does not see conflicts with a global flag that precedes the subcommand.
    let mut levels = std::iter::successors(Some(matches), |flags| Some(flags.subcommand()?.1));
    if out.json && levels.any(|flags| matches!(flags.try_get_one("raw"), Ok(Some(true)))) {
        return Err(Status::Usage.because("give either --json or --raw"));
    }
    let Arguments { action, connection, .. } = Arguments::from_arg_matches(matches).expect("clap checked it");
    if let Action::Top(top) = action {
        refuse_connection_flags(matches)?;
        return top.run(connection.timeout, out);
    }
    if let Action::Migrate(migrate) = action {
        return migrate.run(matches, out);
    }
    // A registration ends with its connection, and a watcher of the registry would miss changes.
    let client = &connection.connect(!matches!(action, Action::Agents(_)), out)?;
    match action {
        Action::Pub(action) => action.run(client, out).wait(),
        Action::Sub(action) => action.run(client, out).wait(),
        Action::Request(message) => messaging::request(&message, client, out).wait(),
        Action::Reply(action) => action.run(client, out).wait(),
        Action::Task(action) => action.run(client, out).wait(),
        Action::Stream(action) => action.run(client, out).wait(),
        Action::Kv(action) => action.run(client, out).wait(),
        Action::Agents(action) => action.run(client, out).wait(),
        Action::Top(_) | Action::Migrate(_) => unreachable!("top needs no client"),
    }
}

fn main() -> ExitCode {
    let matches = with_short_help(command()).get_matches();
    let out = Output { json: matches.get_flag("json") };
    match run(&matches, out) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure @ Failure { status, .. }) => {
            if status != Status::OutputClosed {
                out.failure(&failure);
            }
            ExitCode::from(status as u8)
        }
    }
}
