//! The command line: flags from the table of settings, and the subcommands.

mod audit;
mod dev_certs;
mod dlq;
mod keys;
mod nats;
mod realm;
mod replay;
mod start;
mod streams;
mod words;

use crate::config::settings::{SETTINGS, Setting};
use crate::config::{Config, ConfigError, Listener, Origin, Sources};
use clap::{Arg, ArgMatches, Command};
use start::{Read, check_host, checked, config_errors, run, secured, sentence};
use std::path::Path;
use std::process::ExitCode;
use words::{complain, printed, say, told};

/// The whole command line, also rendered into `docs/OPERATIONS.md`.
pub fn command() -> Command {
    let run = "Runs the server. The same settings may stand in the --config file (TOML) or in the \
               environment; flags win over the environment, the environment over the file.";
    let mut command = Command::new("ringbolt-server")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Thread-per-core io_uring message bus server")
        .long_about(run)
        .arg(
            Arg::new("config")
                .long("config")
                .value_name("FILE")
                .env("RINGBOLT_CONFIG")
                .global(true)
                .help("Settings as TOML"),
        )
        .subcommand(Command::new("check-config").about("Says what is wrong with the settings; runs nothing"))
        .subcommand(Command::new("print-config").about("Prints every setting as TOML, with its origin"))
        .subcommand(Command::new("check-host").about("Says what keeps this host from running the server"))
        .subcommand(dlq::command())
        .subcommand(dev_certs::command())
        .subcommand(keys::command())
        .subcommand(audit::command())
        .subcommand(streams::command())
        .subcommand(replay::command())
        .subcommand(
            Command::new("nats")
                .about("Runs the server in place of nats-server: its flags, its configuration file")
                .disable_help_flag(true)
                .arg(Arg::new("flags").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true)),
        );
    for setting in SETTINGS {
        command = command.arg(flag(setting));
    }
    command
}

fn flag(setting: &'static Setting) -> Arg {
    let mut help = setting.help.trim_end_matches('.').to_owned();
    if !setting.default.is_empty() {
        help += &format!(" [default: {}]", setting.default);
    }
    Arg::new(setting.key)
        .long(setting.flag())
        .value_name(setting.value)
        .help(format!("{help} [env: {}]", setting.environment()))
        .global(true)
}

pub fn main() -> ExitCode {
    // Its flags are not of clap's kind: one dash before a whole word.
    let mut arguments = std::env::args().skip(1);
    if arguments.next().as_deref() == Some("nats") {
        return nats::main(arguments);
    }
    let matches = match command().try_get_matches() {
        Ok(matches) => matches,
        // Also the help, and the version.
        Err(words) => return printed(words.print(), ExitCode::from(words.exit_code() as u8)),
    };
    match matches.subcommand() {
        Some(("replay", matches)) => return replay::main(matches),
        Some(("dev-certs", matches)) => return dev_certs::main(matches),
        Some(("keys", matches)) => return told(keys::main(matches)),
        Some(("streams", matches)) => return told(streams::main(matches)),
        Some(("audit", matches)) => return told(audit::main(matches)),
        _ => {}
    }
    let (sources, errors) = sources(&matches);
    if matches.subcommand_name() == Some("print-config") {
        let told = say(&print_config(&sources));
        if told != ExitCode::SUCCESS {
            return told;
        }
    }
    let (config, limits) = match checked(&sources, errors) {
        Ok(checked) => checked,
        Err(errors) => return config_errors(&errors),
    };
    if matches.subcommand_name() == Some("dlq") {
        return dlq::main(&matches, &config);
    }
    if let Err(errors) = secured(&sources, &config, &config) {
        return config_errors(&errors);
    }
    match matches.subcommand_name() {
        Some("print-config") => ExitCode::SUCCESS,
        Some("check-config") => say(&format!("the configuration is valid\n{}", limited(&sources, &config))),
        Some("check-host") => check_host(&config, true),
        _ => {
            let read = Read::at_start(sources, &config);
            let reload = || {
                let (now, errors) = self::sources(&matches);
                let (config, limits) = checked(&now, errors).map_err(|errors| sentence(&errors))?;
                read.again(now, config, limits)
            };
            run(&config, &limits, &reload)
        }
    }
}

/// Whom the limits by address hold for, where other hosts may come.
fn limited(sources: &Sources, config: &Config) -> String {
    match sources.value("trusted_addresses").unwrap_or_default() {
        _ if Listener::ALL.into_iter().all(|listener| config.exposed(listener).is_none()) => String::new(),
        _ if config.security.gate.trusted.is_everyone() => "limits by address are off\n".to_owned(),
        trusted => {
            format!("limits by address are on; not for proxies, nor for trusted_addresses: {trusted}\n")
        }
    }
}

/// Defaults, then the file, the environment, the flags; what could be read, and what was wrong.
fn sources(matches: &ArgMatches) -> (Sources, Vec<ConfigError>) {
    let matches = matches.subcommand().map_or(matches, |(_, below)| below);
    let mut sources = Sources::defaults();
    let mut errors = Vec::new();
    if let Some(path) = matches.get_one::<String>("config") {
        errors.extend(sources.add_file(Path::new(path)).err().into_iter().flatten());
    }
    match sources.add_environment(std::env::vars_os()) {
        Ok(unknown) => unknown.iter().for_each(|unknown| complain(unknown.to_string())),
        Err(wrong) => errors.extend(wrong),
    }
    for setting in SETTINGS {
        if let Some(value) = matches.get_one::<String>(setting.key) {
            sources.set(setting, value.clone(), Origin::Flag(setting.flag()));
        }
    }
    (sources, errors)
}

/// The effective settings as a TOML file that `--config` takes.
fn print_config(sources: &Sources) -> String {
    let mut text = String::new();
    for setting in SETTINGS {
        let line = match sources.get(setting.key) {
            Some((value, origin)) => format!("{} = {}  # {origin}\n", setting.key, quoted(value)),
            None => format!("# {} is not set\n", setting.key),
        };
        text += &line;
    }
    text
}

fn quoted(value: &str) -> String {
    toml::Value::String(value.to_owned()).to_string()
}
