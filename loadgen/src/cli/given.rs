//! Finds the first option that a command must refuse.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, Error, FromArgMatches};

/// The options that concern the connection or another host. The others of that kind come only with these.
pub const CONNECTION: &str = "tls tls-first ca cert user token creds server-via admin";

/// The options that a command line names, which a field with a default cannot tell. It must be the first
/// field of a command, because clap removes each option that it has read.
#[derive(Debug)]
pub struct Given(Vec<String>);

impl Given {
    pub fn first<'f>(&self, flags: &'f str) -> Option<&'f str> {
        flags.split(' ').find(|flag| self.0.iter().any(|given| given == flag))
    }

    /// Each row has flags, whether they are wrong in this run, and why.
    pub fn refuse(&self, rows: &[(&str, bool, &str)]) -> Result<(), String> {
        let mut wrong = rows.iter().filter(|(_, is_wrong, _)| *is_wrong);
        wrong.find_map(|(flags, _, why)| Some(format!("--{} {why}", self.first(flags)?))).map_or(Ok(()), Err)
    }
}

impl FromArgMatches for Given {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Given, Error> {
        let ids = matches.ids().map(|id| id.as_str());
        let given = ids.filter(|id| matches.value_source(id) == Some(ValueSource::CommandLine));
        Ok(Given(given.map(|id| id.replace('_', "-")).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        Given::from_arg_matches(matches).map(|given| *self = given)
    }
}

impl Args for Given {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// The first flag whose condition holds.
pub fn first_of(rows: impl IntoIterator<Item = (&'static str, bool)>) -> Option<&'static str> {
    rows.into_iter().find_map(|(text, holds)| holds.then_some(text))
}
