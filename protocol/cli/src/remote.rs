//! `ringbolt dlq` and `ringbolt nodes`: the commands of `ringbolt-server`, over HTTP or HTTPS.

use crate::failure::{Result, Status};
use crate::output::{self, Output};
use clap::{ArgMatches, Args, Command};
use ringbolt_cli::admin::{Admin, AdminFlags, NO_TOKEN};
use ringbolt_commands::{dlq, nodes};
use serde_json::Value;

pub fn commands() -> [Command; 2] {
    [dlq::command(), nodes::command()].map(|command| {
        let command = AdminFlags::augment_args(command).mut_args(|flag| flag.global(true));
        let hidden: Vec<_> = command.get_arguments().map(|flag| flag.clone().hide(true)).collect();
        let help = format!("For the admin flags, see 'ringbolt {} --help'.", command.get_name());
        command.mut_subcommands(|action| action.args(&hidden).after_help(&help))
    })
}

pub fn run(name: &str, matches: &ArgMatches, admin: &Admin, out: Output) -> Result {
    let action = matches.subcommand().expect("clap requires it");
    let ask = |method: &str, target: &str| {
        admin.send(method, target).map_err(|mut failure| {
            if failure.message.ends_with(NO_TOKEN) {
                failure.message += &format!(", or run `ringbolt-server {name}` on its host");
            }
            failure
        })
    };
    let (answer, text) = match name {
        "dlq" => match dlq::run(action, ask, |line| out.note(line), |text| Status::Failed.because(text))? {
            (answer, dlq::Output::Text(text)) => (answer, text),
            (answer, dlq::Output::Payload(payload)) => return out.payload(&answer, &payload, b""),
            (answer, dlq::Output::Partial(text, problem)) => {
                if out.json { out.fields(&answer) } else { output::write(text) }?;
                return Err(Status::Incomplete.because(problem));
            }
        },
        _ => nodes::run(action, ask)
            .map_err(|failure| failure.status.because(nodes::reason(failure.message)))?,
    };
    match answer {
        _ if !out.json => output::write(text),
        Value::Array(objects) => out.table(&[], &objects),
        object => out.fields(&object),
    }
}
