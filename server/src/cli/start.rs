//! From settings to a running server, whichever words they were given in.

use super::words::{EXIT_CONFIG, EXIT_HOST, complain, say};
use crate::config::settings::{SETTINGS, Setting};
use crate::config::{Config, ConfigError, Sources};
use crate::io::tls::Terms;
use crate::io::{Changed, Reload, Reloaded, host_check, log, runtime};
use ringbolt_shard::limits::{Limits, RELOADABLE};
use std::cell::RefCell;
use std::path::Path;
use std::process::ExitCode;

/// The meaning of what was read; adds to `errors`, so that one run names everything that is wrong.
pub(super) fn checked(
    sources: &Sources,
    mut errors: Vec<ConfigError>,
) -> Result<(Config, Limits), Vec<ConfigError>> {
    let derived = Config::from_sources(sources).and_then(|config| {
        let limits = config.limits().map_err(|error| vec![sources.place(error)])?;
        config.tls.as_ref().map(Terms::load).transpose().map_err(|error| vec![sources.place(error)])?;
        Ok((config, limits))
    });
    match derived {
        Ok(derived) if errors.is_empty() => return Ok(derived),
        Ok(_) => {}
        Err(more) => errors.extend(more.into_iter().map(|error| sources.blame(error))),
    }
    Err(errors)
}

pub(super) fn config_errors(errors: &[ConfigError]) -> ExitCode {
    errors.iter().for_each(complain);
    ExitCode::from(EXIT_CONFIG)
}

/// Settings whose values are not those that stand in a file of nats-server, and that go by their own names.
const IN_OTHER_WORDS: [&str; 2] = ["log", "slow_consumer"];

/// What a server was started with, and what was read since.
pub(super) struct Read {
    started: Sources,
    last: RefCell<Sources>,
}

impl Read {
    pub(super) fn at_start(sources: Sources) -> Read {
        Read { last: RefCell::new(sources.clone()), started: sources }
    }

    /// What changed, in the words of who changed it.
    pub(super) fn again(&self, now: Sources, config: Config, limits: Limits) -> Result<Reloaded, String> {
        let terms = config.tls.as_ref().map(Terms::load).transpose().map_err(|error| error.to_string())?;
        // Listeners begin with TLS or without.
        let has_tls = [&self.started, &now].iter().all(|sources| sources.value("tls_cert_file").is_some());
        let is_reloadable = |setting: &&Setting| {
            setting.key == "log"
                || RELOADABLE.contains(&setting.key)
                || has_tls && setting.key.starts_with("tls_") && setting.key != "tls_native"
        };
        let (soon, later): (Vec<&Setting>, Vec<&Setting>) = SETTINGS.iter().partition(is_reloadable);
        let name = |before: &Sources, key: &str| {
            if IN_OTHER_WORDS.contains(&key) {
                return key.to_owned();
            }
            let name = now.name_of(key);
            // What is not said any more was said by this name.
            if name == key { before.name_of(key) } else { name }
        };
        let differs = |before: &Sources, key: &str| before.value(key) != now.value(key);
        let last = self.last.borrow();
        let soon = soon.iter().filter(|setting| differs(&last, setting.key));
        let later = later.iter().filter(|setting| differs(&self.started, setting.key));
        let reloaded = Reloaded {
            soon: soon
                .map(|setting| {
                    (name(&last, setting.key), now.value(setting.key).unwrap_or_default().to_owned())
                })
                .collect(),
            later: later.map(|setting| name(&self.started, setting.key)).collect(),
            changed: Changed { access: config.access, limits },
            log: config.log,
            terms,
            digest: config.file.digest,
        };
        drop(last);
        self.last.replace(now);
        Ok(reloaded)
    }
}

pub(super) fn sentence(errors: &[ConfigError]) -> String {
    errors.iter().map(ConfigError::to_string).collect::<Vec<_>>().join("; ")
}

pub(super) fn run(config: &Config, limits: &Limits, reload: &Reload<'_>) -> ExitCode {
    if let Err(error) = log::set_up(config) {
        let path = config.log_file.as_deref().unwrap_or(Path::new("the log"));
        complain(format_args!("log_file {}: {error}", path.display()));
        return ExitCode::from(EXIT_HOST);
    }
    let checked = check_host(config, false);
    if checked != ExitCode::SUCCESS {
        return checked;
    }
    // A page of 2 MiB is cleared while everybody waits, for up to 5 ms on a virtual machine.
    let _refused = rustix::thread::disable_transparent_huge_pages(true);
    let ran = runtime::run(config, limits, reload);
    log::flush();
    match ran {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            complain(error);
            ExitCode::from(EXIT_HOST)
        }
    }
}

pub(super) fn check_host(config: &Config, say_good: bool) -> ExitCode {
    let obstacles = host_check::obstacles(&host_check::HostFacts::gather(config), config);
    obstacles.iter().for_each(complain);
    if !obstacles.is_empty() {
        return ExitCode::from(EXIT_HOST);
    }
    if say_good { say("this host can run the server\n") } else { ExitCode::SUCCESS }
}
