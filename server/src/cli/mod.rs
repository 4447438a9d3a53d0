//! The command line: flags from the table of settings, and the subcommands.

mod admin_client;
mod audit;
mod backup;
mod backup_connection;
mod backup_key;
mod cluster;
mod command;
mod dev_certs;
mod dlq;
mod file_argument;
mod keys;
mod nats;
mod nodes;
mod realm;
mod replay;
mod rule_warnings;
mod start;
mod streams;
mod words;
mod wrong_port;

use crate::config::settings::{MASKED, SETTINGS, Setting};
use crate::config::{Config, ConfigError, Listener, Origin, Sources};
use clap::ArgMatches;
use clap::parser::ValueSource;
use ringbolt_commands::manual;
use start::{Read, check_host, checked, config_errors, run, secured, sentence};
use std::path::Path;
use std::process::ExitCode;
use words::{EXIT_CONFIG, complain, printed, remark, say, told, warn};

pub use command::command;

/// The settings of the packaged service.
const PACKAGE_FILE: &str = "/etc/ringbolt/ringbolt.toml";

pub fn main() -> ExitCode {
    // Reading the settings would already take several huge pages.
    crate::io::huge_pages::disable();
    if crate::config::address_limit().is_some() {
        crate::io::reserve_sparingly();
    }
    // nats-server's long flags may start with a single dash, which clap cannot parse.
    let mut arguments = std::env::args().skip(1);
    if arguments.next().as_deref() == Some("nats") {
        return nats::main(arguments);
    }
    let matches = match command().try_get_matches() {
        Ok(matches) => matches,
        // clap also returns --help and --version as errors.
        Err(words) => return printed(words.print(), ExitCode::from(words.exit_code() as u8)),
    };
    if matches.subcommand_name() == Some("nats") {
        complain("`nats` must be the first argument: put all flags after it (ringbolt-server nats FLAGS)");
        return ExitCode::from(EXIT_CONFIG);
    }
    if let Some(status) = matches.subcommand().and_then(|(name, matches)| run_tool(name, matches)) {
        return status;
    }
    let is_check = matches!(matches.subcommand_name(), Some("check-config" | "check-host"));
    let (sources, errors) = sources(&matches, if is_check { file_to_check(&matches) } else { None });
    if matches.subcommand_name() == Some("print-config") {
        let told = words::write_exactly(print_config(&sources).as_bytes());
        if told != ExitCode::SUCCESS {
            return told;
        }
    }
    let (config, limits) = match checked(&sources, errors) {
        Ok(checked) => checked,
        Err(errors) => return config_errors(&errors),
    };
    if matches!(matches.subcommand_name(), Some("dlq" | "streams" | "nodes"))
        && let Some(flag) = flag_of_another_server(&sources)
    {
        complain(format_args!("{flag} does not choose the server that this command asks: give --admin"));
        return ExitCode::from(EXIT_CONFIG);
    }
    if matches.subcommand_name() == Some("dlq") {
        return dlq::main(&matches, &config);
    }
    if let Some(action) = matches.subcommand_matches("streams").and_then(ArgMatches::subcommand) {
        let is_set = |key: &&str| sources.value(key).is_some_and(|value| !value.is_empty());
        return told(backup::main(action, &config, ["streams_key_file", "streams_key"].iter().any(is_set)));
    }
    if let Some(action) = matches.subcommand_matches("nodes").and_then(ArgMatches::subcommand) {
        return told(nodes::main(action, &config));
    }
    let tls = match secured(&sources, &config, &config) {
        Ok(tls) => tls,
        Err(errors) => return config_errors(&errors),
    };
    match matches.subcommand_name() {
        Some("print-config") => ExitCode::SUCCESS,
        Some("check-config") => {
            if let Err(error) = tls.check_dates(&config.links) {
                return config_errors(&[error]);
            }
            rule_warnings::of_unknown_verbs(&config.access).iter().for_each(warn);
            rule_warnings::of_withdrawn_requests(&config.access).for_each(warn);
            say(&format!("the configuration is valid\n{}", limited(&sources, &config)))
        }
        Some("check-host") => check_host(&config, true),
        _ => {
            start::hide_link_secrets(&sources);
            let read = Read::at_start(sources, &config);
            let reload = || {
                let (now, errors) = self::sources(&matches, None);
                let (config, limits) = checked(&now, errors).map_err(|errors| sentence(&errors))?;
                read.again(now, config, limits)
            };
            run(&config, &limits, &reload)
        }
    }
}

/// A flag that describes a server, while the admin address is the default one, which may be another's.
fn flag_of_another_server(sources: &Sources) -> Option<&str> {
    let flag = |key| match sources.get(key) {
        Some((_, Origin::Flag(flag))) => Some(flag.as_str()),
        _ => None,
    };
    let is_default = sources.get("admin").is_none_or(|(_, origin)| *origin == Origin::Default);
    ["streams_directory", "nats", "native"].into_iter().find_map(flag).filter(|_| is_default)
}

/// Runs a subcommand that does not read the server's settings. Returns `None` for the others.
fn run_tool(name: &str, matches: &ArgMatches) -> Option<ExitCode> {
    let tool: fn(&ArgMatches) -> ExitCode = match name {
        "replay" => replay::main,
        "dev-certs" => dev_certs::main,
        "cluster" => |matches| told(cluster::main(matches, lacking_logins)),
        "keys" => |matches| told(keys::main(matches)),
        "streams" if !matches!(matches.subcommand_name(), Some("backup" | "restore")) => {
            |matches| told(streams::main(matches))
        }
        "audit" => |matches| told(audit::main(matches)),
        "man" => |_| say(&manual::man_page(command::documented())),
        "completions" => |matches| {
            let shell = *matches.get_one("SHELL").expect("clap requires it");
            say(&manual::completions(command::documented(), shell))
        },
        _ => return None,
    };
    for key in SETTINGS.iter().map(|setting| setting.key).chain(["config"]) {
        if matches.value_source(key) == Some(ValueSource::CommandLine) {
            let flag = key.replace('_', "-");
            // The nodes would run without the setting, which may be their users.
            if name == "cluster" {
                complain(format_args!("--{flag} is for the nodes: give it to `cluster start` after --"));
                return Some(ExitCode::from(EXIT_CONFIG));
            }
            warn(format_args!("warning: --{flag} has no effect on `{name}`"));
        }
    }
    Some(tool(matches))
}

/// See [`cluster::LackingLogins`]. A node reports what is wrong with its flags.
fn lacking_logins(flags: &[String]) -> Vec<&'static str> {
    let words = ["ringbolt-server"].into_iter().chain(flags.iter().map(String::as_str));
    let Ok(matches) = command().try_get_matches_from(words) else { return Vec::new() };
    let (sources, errors) = sources(&matches, None);
    // Flags that need those of the cluster fail here, and may still have users.
    let is_open = checked(&sources, errors).is_ok_and(|(config, _)| !config.restricts_clients());
    let lacks_login = |key: &&str| !is_open && sources.get(&format!("{key}_user")).is_none();
    ["cluster", "gateway"].into_iter().filter(lacks_login).collect()
}

/// Describes the per-address limits, if other hosts can reach a listener.
fn limited(sources: &Sources, config: &Config) -> String {
    match sources.value("trusted_addresses").unwrap_or_default() {
        _ if Listener::ALL.into_iter().all(|listener| config.exposed(listener).is_none()) => String::new(),
        _ if config.security.gate.trusted.is_everyone() => "per-address limits are off\n".to_owned(),
        trusted => {
            format!("per-address limits are on, except for proxies and trusted_addresses: {trusted}\n")
        }
    }
}

/// The file for a check that was given none. Says what is read, so that nobody takes a verdict on the
/// defaults for one on the service.
fn file_to_check(matches: &ArgMatches) -> Option<&'static str> {
    let matches = matches.subcommand().map_or(matches, |(_, below)| below);
    if matches.contains_id("config") {
        return None;
    }
    let has_flags = SETTINGS.iter().any(|setting| matches.contains_id(setting.key));
    // A file in a closed directory may exist, and then fails the check.
    let is_installed = Path::new(PACKAGE_FILE).try_exists().unwrap_or(true);
    match (has_flags, is_installed) {
        (false, true) => remark(format_args!("checking {PACKAGE_FILE}")),
        (false, false) => remark("checking the defaults and the environment: name a file with --config"),
        (true, true) => remark(format_args!("checking the flags, and not {PACKAGE_FILE}")),
        (true, false) => {}
    }
    (is_installed && !has_flags).then_some(PACKAGE_FILE)
}

/// Layers the file, the environment and the flags over the defaults, and collects all errors.
fn sources(matches: &ArgMatches, default_file: Option<&str>) -> (Sources, Vec<ConfigError>) {
    let matches = matches.subcommand().map_or(matches, |(_, below)| below);
    let mut sources = Sources::defaults();
    let mut errors = Vec::new();
    if let Some(path) = matches.get_one::<String>("config").map(String::as_str).or(default_file) {
        errors.extend(sources.add_file(Path::new(path)).err().into_iter().flatten());
    }
    match sources.add_environment(std::env::vars_os()) {
        Ok(unknown) => unknown.iter().for_each(|unknown| warn(unknown.to_string())),
        Err(wrong) => errors.extend(wrong),
    }
    for setting in SETTINGS {
        if let Some(value) = matches.get_one::<String>(setting.key) {
            sources.set(setting, value.clone(), Origin::Flag(setting.flag()));
        }
    }
    (sources, errors)
}

/// The effective settings as a TOML file that `--config` takes, once its secrets are filled in.
fn print_config(sources: &Sources) -> String {
    let mut text = String::new();
    for setting in SETTINGS {
        let line = match sources.get(setting.key) {
            Some((value, origin)) => format!("{} = {}  # {origin}\n", setting.key, shown(setting, value)),
            None => format!("# {} is not set\n", setting.key),
        };
        text += &line;
    }
    for (section, own) in &sources.sections {
        let name = section.name();
        text += &if section.is_repeated() { format!("\n[[{name}]]\n") } else { format!("\n[{name}]\n") };
        for setting in SETTINGS {
            if let Some((key, (value, origin))) = section.key_of(setting).zip(own.get(setting.key)) {
                text += &format!("{key} = {}  # {origin}\n", shown(setting, value));
            }
        }
    }
    text
}

/// A secret becomes a table, which no release takes for a value.
fn shown(setting: &Setting, value: &str) -> String {
    if setting.is_secret(value) {
        format!("{{ {MASKED} = true }}")
    } else {
        toml::Value::String(value.to_owned()).to_string()
    }
}
