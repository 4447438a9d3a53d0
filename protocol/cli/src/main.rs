//! The `ringbolt` command: a client for the shell.

mod agents;
mod changes;
mod consumer;
mod context;
mod handover;
mod info;
mod init;
mod job;
mod job_socket;
mod kv;
mod locate;
mod messaging;
mod migrate;
mod object;
mod program;
mod remote;
mod reply;
mod stream;
mod stream_edit;
mod stream_pub;
mod task;
mod task_deletion;
mod task_options;
mod task_output;
mod task_selection;
mod task_settings;
mod task_status;
mod task_transcript;
mod task_waiting;
mod task_worker;
mod top;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command, CommandFactory, FromArgMatches, Parser, Subcommand};
use failure::{Failure, Result, Status};
use output::Output;
use ringbolt_cli::admin::{Admin, AdminFlags};
use ringbolt_cli::{connection, failure, input, output};
use ringbolt_client::Wait;
use ringbolt_commands::manual;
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
    #[command(flatten)]
    scope: context::Scope,
}

#[derive(Subcommand)]
enum Action {
    /// Publish a message
    #[command(visible_alias = "publish")]
    Pub(messaging::Pub),
    /// Subscribe and print messages
    #[command(visible_alias = "subscribe")]
    Sub(messaging::Sub),
    /// Send a request and print the reply
    #[command(visible_alias = "req")]
    Request(input::Outgoing),
    /// Answer requests, or answer and acknowledge the jobs of an ack group
    Reply(reply::Reply),
    /// Submit tasks, get their results, and run workers
    #[command(subcommand)]
    Task(task::Action),
    /// In a program of 'task work': write output, suspend the task, or spawn children
    #[command(subcommand)]
    Job(job::Action),
    /// Create, write and read streams
    #[command(subcommand)]
    Stream(stream::Action),
    /// Create, inspect and read the consumers of a stream
    #[command(subcommand)]
    Consumer(consumer::Action),
    /// Create, write and read key-value buckets
    #[command(subcommand)]
    Kv(kv::Action),
    /// Store and fetch files of any size
    #[command(subcommand, visible_alias = "obj")]
    Object(object::Action),
    /// Register, find, watch and call agents
    #[command(subcommand)]
    Agents(agents::Action),
    /// Watch a server: rates, latency, slow consumers, streams, nodes and agents
    Top(top::Top),
    /// Save and select connection settings
    #[command(subcommand, visible_alias = "ctx")]
    Context(context::Action),
    /// Copy streams, consumers, buckets and objects from nats-server, and verify them
    Migrate(migrate::Migrate),
}

fn command() -> Command {
    let command = ringbolt_cli::ignore_empty_variables(Arguments::command().subcommands(remote::commands()));
    command.subcommands(manual::commands()).max_term_width(100)
}

/// Leaves the global flags out of the help of subcommands, where they would bury the specific ones.
fn with_short_help(command: Command) -> Command {
    let shared = command.get_arguments().filter(|flag| flag.get_help_heading().is_some());
    let hidden: Vec<_> = shared.map(|flag| flag.clone().hide(true)).collect();
    command.mut_subcommands(|command| {
        let help = match command.get_name() {
            "top" | "dlq" | "nodes" => {
                "Of the connection flags in 'ringbolt --help', only --context and --timeout apply."
            }
            "job" => "These commands use the connection of the worker.",
            _ => "For the connection flags, see 'ringbolt --help'.",
        };
        command.args(&hidden).after_help(help)
    })
}

/// Refuses the connection flags that the subcommand would ignore.
fn refuse_unused_flags(name: &str, matches: &ArgMatches) -> Result {
    let is_admin = matches!(name, "top" | "dlq" | "nodes");
    let is_used = |id: &str| match name {
        _ if is_admin => matches!(id, "timeout" | "context"),
        "context" if matches.subcommand_name() == Some("add") => id != "context",
        "context" | "job" => false,
        "stream" | "consumer" | "kv" | "object" => true,
        _ => id != "domain",
    };
    let command = Arguments::command();
    let mut flags = command.get_arguments().filter(|flag| flag.get_help_heading().is_some());
    let is_refused = |id: &str| !is_used(id) && matches.value_source(id) == Some(ValueSource::CommandLine);
    match flags.find(|flag| is_refused(flag.get_id().as_str())).and_then(|flag| flag.get_long()) {
        Some(flag) if is_admin => {
            Err(Status::Usage.because(format!("{name} takes the --admin flags, not --{flag}")))
        }
        Some(flag) => Err(Status::Usage.because(format!("--{flag} does not apply to this {name} command"))),
        None => Ok(()),
    }
}

fn admin(matches: &ArgMatches, out: Output) -> Result<Admin> {
    let mut flags = AdminFlags::from_arg_matches(matches).expect("clap checked it");
    let mut timeout = *matches.get_one("timeout").expect("it has a default");
    let is_default = context::apply_to_admin(matches, &mut flags, &mut timeout)?.is_none()
        && matches.value_source("admin") == Some(ValueSource::DefaultValue);
    let urls = matches.get_one::<String>("server").expect("it has a default");
    let may_be_another_server = is_default && !locate::has_default_server(urls);
    let only_reads = matches!(matches.subcommand_name(), None | Some("list" | "show" | "streams"));
    if may_be_another_server && !only_reads {
        return Err(Status::Usage.because(
            "RINGBOLT_URL names a client port, and this command needs that server's admin listener: give \
             --admin HOST:PORT, or set RINGBOLT_ADMIN",
        ));
    }
    let admin = locate::admin(&mut flags, is_default, timeout, out)?;
    if may_be_another_server {
        out.note(format!("Using {}. For the server in RINGBOLT_URL, give --admin HOST:PORT", flags.admin));
    }
    Ok(admin)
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
    let (name, flags) = matches.subcommand().expect("clap requires it");
    refuse_unused_flags(name, flags)?;
    if matches!(name, "dlq" | "nodes") {
        return remote::run(name, flags, &admin(flags, out)?, out);
    }
    let arguments = Arguments::from_arg_matches(matches).expect("clap checked it");
    match arguments.action {
        Action::Top(top) => top.run(admin(flags, out)?, out),
        Action::Job(action) => action.run(out),
        Action::Task(task::Action::Work(_)) if init::is_process_1() => init::supervise(),
        Action::Migrate(migrate) => migrate.run(matches, out),
        Action::Context(action) => action.run(flags.subcommand().expect("clap requires it").1, out),
        _ => run_with_client(arguments, matches, out),
    }
}

fn run_with_client(arguments: Arguments, matches: &ArgMatches, out: Output) -> Result {
    let Arguments { action, mut connection, mut scope, .. } = arguments;
    let context = context::apply_to_client(matches, &mut connection, &mut scope)?;
    let is_default = context.is_none() && matches.value_source("server") == Some(ValueSource::DefaultValue);
    // A registration ends with its connection, and a watcher of the registry would miss changes.
    let reconnects = !matches!(action, Action::Agents(_));
    let client =
        &locate::connect(&connection, is_default, reconnects, out).map_err(|failure| match context {
            Some(name) => failure.about(format!("context {name}")),
            None => failure,
        })?;
    let result = match action {
        Action::Pub(action) => action.run(client, out).wait(),
        Action::Sub(action) => action.run(client, out).wait(),
        Action::Request(message) => messaging::request(&message, client, out).wait(),
        Action::Reply(action) => action.run(client, out).wait(),
        Action::Task(action) => action.run(client, out).wait(),
        Action::Stream(action) => action.run(client, &scope.streams(client)?, out).wait(),
        Action::Consumer(action) => action.run(client, &scope.streams(client)?, out).wait(),
        Action::Kv(action) => action.run(client, &scope.streams(client)?, out).wait(),
        Action::Object(action) => action.run(client, &scope.streams(client)?, out).wait(),
        Action::Agents(action) => action.run(client, out).wait(),
        Action::Top(_) | Action::Migrate(_) | Action::Context(_) | Action::Job(_) => {
            unreachable!("these need no client")
        }
    };
    result.map_err(|failure| scope.explain(failure))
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
