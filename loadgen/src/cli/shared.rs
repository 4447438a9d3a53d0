//! The options that `streams` and `tasks` share with a run of messages.
//!
//! They are defined once, with that run. These commands only collect them, and the run's parser checks them
//! and makes the trial, so a new way to connect or to judge reaches every kind of run.

use super::remote::RemoteArgs;
use super::run::{self, RunArgs};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

const HEADINGS: [&str; 4] = ["TLS", "Credentials", "Targets", "Output"];
const OTHERS: [&str; 5] = ["rate", "ramp", "arrival", "prefix", "name"];
/// Those that concern only the result, and those that do not concern the connection or another host.
pub const RESULT_OPTIONS: [&str; 6] = ["prefix", "name", "slo", "target", "out", "quiet"];
pub const LOCAL_OPTIONS: [&str; 10] =
    ["rate", "ramp", "arrival", "find-max", "prefix", "name", "slo", "target", "out", "quiet"];
const RATE_HELP: &str =
    "Operations per second, sent on schedule however fast the server responds (open loop)";

/// The options that were given, each with its value.
#[derive(Clone, Debug)]
pub struct SharedArgs(Vec<(String, Option<String>)>);

impl SharedArgs {
    /// The first given option that is not one of `allowed`.
    pub fn other_than(&self, allowed: &[&str]) -> Option<&str> {
        self.0.iter().map(|(flag, _)| flag.as_str()).find(|flag| !allowed.contains(flag))
    }

    pub fn has(&self, flag: &str) -> bool {
        self.0.iter().any(|(given, _)| given == flag)
    }

    pub fn is_open_loop(&self) -> bool {
        ["rate", "ramp", "find-max"].iter().any(|flag| self.has(flag))
    }

    /// The options of a run over NATS to `address`. Without a schedule, it is a closed loop with `window`.
    pub fn run(&self, address: Option<&str>, window: u64) -> Result<RunArgs, String> {
        let word = |(flag, value): &(String, Option<String>)| match value {
            Some(value) => format!("--{flag}={value}"),
            None => format!("--{flag}"),
        };
        let mut words: Vec<String> = self.0.iter().map(word).collect();
        words.extend(["--dialect=nats", "--publishers=1", "--subscribers=1"].map(str::to_owned));
        words.extend(address.map(|address| format!("--address={address}")));
        if !self.is_open_loop() {
            if self.has("arrival") {
                return Err("--arrival requires --rate".to_owned());
            }
            words.extend(["--closed".to_owned(), format!("--window={window}")]);
        }
        run::parse(&words)
    }
}

/// Copies without defaults, value parsers and relations, which name options that these commands lack.
fn options() -> Vec<Arg> {
    let remote = RemoteArgs::augment_args(Command::new("remote"));
    let is_shared = |option: &&Arg| {
        option.get_help_heading().is_some_and(|heading| HEADINGS.contains(&heading))
            || OTHERS.contains(&option.get_id().as_str())
            || remote.get_arguments().any(|other| other.get_id() == option.get_id())
    };
    let copy = |option: &Arg| {
        let help =
            if option.get_id() == "rate" { Some(RATE_HELP.into()) } else { option.get_help().cloned() };
        let copy = Arg::new(option.get_id().clone())
            .long(option.get_long().unwrap_or_default().to_owned())
            .short(option.get_short())
            .help(help.unwrap_or_default())
            .help_heading(option.get_help_heading().unwrap_or_default().to_owned())
            .action(option.get_action().clone());
        match option.get_action().takes_values() {
            true => copy.value_names(option.get_value_names().unwrap_or_default().iter().cloned()),
            false => copy,
        }
    };
    run::options().get_arguments().filter(is_shared).map(copy).collect()
}

impl Args for SharedArgs {
    fn augment_args(command: Command) -> Command {
        command.args(options())
    }

    fn augment_args_for_update(command: Command) -> Command {
        SharedArgs::augment_args(command)
    }
}

impl FromArgMatches for SharedArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<SharedArgs, clap::Error> {
        let mut given = Vec::new();
        for option in options() {
            let (id, flag) = (option.get_id().as_str(), option.get_long().unwrap_or_default());
            if matches.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }
            if option.get_action().takes_values() {
                let values = matches.get_many::<String>(id).into_iter().flatten();
                given.extend(values.map(|value| (flag.to_owned(), Some(value.clone()))));
            } else {
                given.push((flag.to_owned(), None));
            }
        }
        Ok(SharedArgs(given))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        SharedArgs::from_arg_matches(matches).map(|given| *self = given)
    }
}
