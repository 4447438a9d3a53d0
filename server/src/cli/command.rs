//! The definition of the command line: the subcommands, and one flag per setting.

use super::{audit, backup, cluster, dev_certs, dlq, keys, nodes, replay, streams};
use crate::config::settings::{Setting, TOPICS};
use clap::{Arg, Command};
use ringbolt_commands::manual;

const ABOUT: &str = "A thread-per-core message bus, compatible with NATS";

const DESCRIPTION: &str = "\
Without a command, runs the server. Every setting can be given as a flag, as an environment variable or in \
the --config file. Flags override the environment, which overrides the file.

A SIZE is a number of bytes or has a unit (64KiB, 1MiB, 2GiB). 1M means 1MiB here, and 1MB is 1000000 \
bytes. A TIME has a unit (500ms, 10s, 2m, 1h). An ADDR is HOST:PORT. A LIST is separated by commas.";

const EXIT_STATUS: &str = "\
Exit status: 0 after a clean shutdown, 1 if the host cannot run the server or the server failed, 2 if the \
configuration or the command line is invalid.";

/// The settings that `-h` lists.
const COMMON: [(&str, &str); 5] = [
    ("nats", "NATS listener"),
    ("admin", "Health and metrics"),
    ("shards", "Number of event-loop threads"),
    ("streams_directory", "Enable JetStream and store streams here"),
    ("access_file", "Users, accounts and permissions"),
];

/// The command line parser. Every subcommand accepts every setting, so that a wrapper script can pass the
/// same flags to all of them, but its help shows only its own options.
pub fn command() -> Command {
    documented().mut_args(|flag| flag.global(true)).mut_subcommands(|subcommand| {
        if reads_settings(&subcommand) { subcommand } else { with_settings(subcommand, &[]) }
    })
}

/// The command line without the flags that have no effect, for shell completions and the man page.
pub(super) fn documented() -> Command {
    let check = |name: &'static str, about: &'static str| {
        with_settings(Command::new(name).about(about), &["config"])
            .after_help("Also accepts every server setting; see 'ringbolt-server --help'.")
    };
    let nats = Command::new("nats")
        .about("Run the server with nats-server's flags and config file")
        .disable_help_flag(true)
        .arg(Arg::new("flags").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true))
        .mut_arg("flags", |flags| flags.help("nats-server flags; 'ringbolt-server nats -h' lists them"));
    Command::new("ringbolt-server")
        .version(env!("CARGO_PKG_VERSION"))
        .about(ABOUT)
        .long_about(format!("{ABOUT}\n\n{DESCRIPTION}"))
        .after_help(common_settings())
        .after_long_help(EXIT_STATUS)
        .arg(config_flag())
        .args(setting_flags().map(|flag| flag.hide_short_help(true)))
        .subcommands([
            nats,
            check("check-config", "Validate the configuration"),
            check("print-config", "Print the effective settings and their sources as TOML"),
            check("check-host", "Check that this host can run the server"),
            with_admin_settings(dlq::command()),
            streams::command().subcommands(backup::commands().map(|command| {
                with_settings(command, &["config", "admin"]).mut_arg("admin", |flag| {
                    flag.help(annotated("Admin address of the server", find("admin")))
                })
            })),
            cluster::command(),
            with_admin_settings(nodes::command()),
            keys::command(),
            dev_certs::command(),
            audit::command(),
            replay::command(),
        ])
        .subcommands(manual::commands())
}

fn with_admin_settings(subcommand: Command) -> Command {
    with_settings(subcommand, &["config", "admin", "admin_token_file"])
        .mut_arg("admin", |flag| flag.help(annotated("Admin address of the server", find("admin"))))
        .mut_arg("admin_token_file", |flag| flag.help("File with the administrator's bearer token"))
}

fn reads_settings(subcommand: &Command) -> bool {
    subcommand.get_arguments().any(|flag| flag.get_id() == "config")
}

/// Adds `--config` and all settings to a subcommand. Its help lists only those named in `shown`.
fn with_settings(subcommand: Command, shown: &[&str]) -> Command {
    subcommand.args([config_flag()].into_iter().chain(setting_flags()).map(|flag| {
        let is_shown = shown.contains(&flag.get_id().as_str());
        flag.global(true).hide(!is_shown).help_heading(None)
    }))
}

fn config_flag() -> Arg {
    let flag = Arg::new("config").long("config").value_name("FILE").help("TOML configuration file");
    flag.env("RINGBOLT_CONFIG").hide_env_values(true)
}

fn setting_flags() -> impl Iterator<Item = Arg> {
    TOPICS.iter().flat_map(|topic| {
        topic.settings.iter().map(|setting| {
            Arg::new(setting.key)
                .long(setting.flag())
                .value_name(setting.value)
                .help(format!("{} [env: {}]", annotated(setting.help, setting), setting.environment()))
                .help_heading(topic.title)
        })
    })
}

fn annotated(help: &str, setting: &Setting) -> String {
    match setting.default {
        "" => help.to_owned(),
        default => format!("{help} [default: {default}]"),
    }
}

fn find(key: &str) -> &'static Setting {
    Setting::find(key).expect("the key is in the table of settings")
}

fn common_settings() -> String {
    let lines = COMMON.map(|(key, help)| {
        let setting = find(key);
        format!("  {:<27} {}", format!("--{} <{}>", setting.flag(), setting.value), annotated(help, setting))
    });
    format!("Common settings (--help lists all):\n{}", lines.join("\n"))
}
