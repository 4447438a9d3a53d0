//! `ringbolt-server nats`: what spawns nats-server can spawn this.

use super::start::{Read, checked, config_errors, hide_link_secrets, run, secured, sentence};
use super::words::{EXIT_CONFIG, EXIT_HOST, complain, say, warn};
use crate::config::nats::flags::{self, Action, Flags};
use crate::config::nats::{self as nats_config, ThisProcess};
use crate::config::{Origin, text};
use crate::io::secrets;
use ringbolt_protocol::nats::COMPATIBLE_VERSION;
use rustix::process::{Pid, Signal, kill_process};
use std::process::ExitCode;

pub(super) fn main(arguments: impl Iterator<Item = String>) -> ExitCode {
    let flags = match flags::parse(arguments) {
        Ok(flags) => flags,
        Err(error) => {
            complain(error);
            return ExitCode::from(EXIT_CONFIG);
        }
    };
    match &flags.action {
        Action::Version => {
            let own = env!("CARGO_PKG_VERSION");
            return say(&format!("nats-server: v{COMPATIBLE_VERSION} (ringbolt-server {own})\n"));
        }
        Action::Help => return say(&flags::help()),
        Action::Signal(command, process) => return signal(command, process.as_deref()),
        Action::Run => hide_secrets(&flags),
        Action::Test => {}
    }
    let (sources, mut options, errors) = nats_config::sources(&flags, &ThisProcess);
    let (mut config, limits) = match checked(&sources, errors) {
        Ok(checked) => checked,
        Err(errors) => return config_errors(&errors),
    };
    (config.file.path, config.file.digest) = (flags.config.clone(), options.digest.clone());
    if matches!(sources.get("name"), Some((_, Origin::Default))) {
        config.server_name.clear();
    }
    let mut warnings = std::mem::take(&mut options.warnings);
    options.complete(&mut config);
    match secured(&sources, &config, &config) {
        Ok(tls) if flags.action == Action::Test => warnings.extend(tls.check_dates(&config.links).err()),
        Ok(_) => {}
        Err(errors) => return config_errors(&errors),
    }
    if flags.action == Action::Test && !warnings.is_empty() {
        return config_errors(&warnings);
    }
    warnings.iter().for_each(|warning| warn(warning.to_string()));
    if flags.action == Action::Test {
        // A running server logs these.
        config.links.warnings.iter().for_each(warn);
        super::rule_warnings::of_withdrawn_requests(&config.access).for_each(warn);
        let file = flags.config.as_deref().map_or("the flags".to_owned(), |path| path.display().to_string());
        let digest = &config.file.digest;
        let digest = if digest.is_empty() { "" } else { &format!(" ({digest})") };
        return say(&format!("ringbolt-server: configuration {file} is valid{digest}\n"));
    }
    hide_link_secrets(&sources);
    let read = Read::at_start(sources, &config);
    let reload = || {
        let (now, options, errors) = nats_config::sources(&flags, &ThisProcess);
        if options.says_nothing {
            return Err("the configuration file is empty: keeping the previous settings".to_owned());
        }
        let (mut config, limits) = checked(&now, errors).map_err(|errors| sentence(&errors))?;
        config.file.digest.clone_from(&options.digest);
        options.complete(&mut config);
        read.again(now, config, limits)
    };
    run(&config, &limits, &reload)
}

/// Every user of the host can read a command line.
fn hide_secrets(flags: &Flags) {
    let values: Vec<&str> =
        [&flags.password, &flags.token].into_iter().flatten().map(String::as_str).collect();
    if !values.is_empty() {
        let seen =
            if secrets::hide_arguments(&values).is_ok() { "while the server starts" } else { "with ps" };
        warn(format_args!("-pass, -auth: other users can read the secret {seen}: use a configuration file"));
    }
}

fn signal(command: &str, process: Option<&str>) -> ExitCode {
    let sent = signal_of(command).and_then(|signal| {
        let pid = pid_of(process)?;
        kill_process(pid, signal).map_err(|error| format!("process {}: {error}", pid.as_raw_nonzero()))
    });
    match sent {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            complain(error);
            ExitCode::from(EXIT_HOST)
        }
    }
}

fn signal_of(command: &str) -> Result<Signal, String> {
    Ok(match command {
        "stop" => Signal::KILL,
        "quit" => Signal::INT,
        "term" => Signal::TERM,
        "reopen" => Signal::USR1,
        "reload" => Signal::HUP,
        "ldm" => Signal::USR2,
        _ => return Err(format!("'{command}' is not a signal: use stop, quit, term, reopen, reload or ldm")),
    })
}

/// A number, a pid file, or the only server there is.
fn pid_of(process: Option<&str>) -> Result<Pid, String> {
    let number = match process {
        Some(text) if text.bytes().all(|byte| byte.is_ascii_digit()) => text.to_owned(),
        Some(path) => text::read(path.as_ref()).map_err(|error| format!("pid file {path}: {error}"))?,
        None => return only_server(),
    };
    let number = number.trim().parse().ok().filter(|&number| number > 0).and_then(Pid::from_raw);
    number.ok_or_else(|| format!("'{}' is neither a process id nor a pid file", process.unwrap_or_default()))
}

/// The one process of this program's name beside this one.
fn only_server() -> Result<Pid, String> {
    let own = std::process::id();
    // It may be installed as nats-server.
    let own_name = std::fs::read("/proc/self/comm").map_err(|error| format!("/proc: {error}"))?;
    let processes = std::fs::read_dir("/proc").map_err(|error| format!("/proc: {error}"))?;
    let found: Vec<i32> = processes
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
        .filter(|&pid| pid != own as i32)
        .filter(|pid| std::fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == own_name))
        .collect();
    match *found {
        [pid] => Pid::from_raw(pid).ok_or_else(|| format!("{pid} is not a process id")),
        [] => Err("no server is running: name one with --signal CMD=PID".to_owned()),
        _ => Err(format!("several servers are running {found:?}: name one with --signal CMD=PID")),
    }
}
