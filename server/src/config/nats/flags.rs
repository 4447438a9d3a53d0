//! The flags of nats-server. They take one or two dashes, and `=` or a space before the value.

use crate::config::link_url::LinkUrl;
use crate::config::read_links::ROUTE_PORT;
use crate::config::settings::{SETTINGS, Setting};
use std::path::PathBuf;

/// The parsed command line.
#[derive(Clone, PartialEq, Eq, Default)]
#[cfg_attr(test, derive(Debug))]
pub struct Flags {
    pub config: Option<PathBuf>,
    pub host: Option<String>,
    pub port: Option<i64>,
    pub monitor_port: Option<i64>,
    pub secure_monitor_port: Option<i64>,
    /// Settings of ringbolt, and the flag each came from.
    pub settings: Vec<(&'static str, String, String)>,
    pub user: Option<String>,
    pub password: Option<String>,
    pub token: Option<String>,
    /// A server certificate is required.
    pub tls: bool,
    pub tls_cert: Option<String>,
    /// Enables or disables streams, overriding the file.
    pub jetstream: Option<bool>,
    pub store_directory: Option<PathBuf>,
    /// `debug` and `trace` enable additional logging.
    pub debug: bool,
    pub trace: bool,
    /// Sections of the file to ignore.
    pub ignore: Vec<String>,
    /// The file is an access file, so it may define only users and accounts.
    pub is_access_file: bool,
    pub action: Action,
}

/// The action that the command line selects.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum Action {
    #[default]
    Run,
    /// Only validate the settings.
    Test,
    Version,
    Help,
    /// Send a command to a running server, optionally identified by its process ID or pid file.
    Signal(String, Option<String>),
}

/// The names of each flag, its value placeholder (empty if it takes no value), and its help.
const FLAGS: &[(&[&str], &str, &str)] = &[
    (&["a", "addr", "net"], "HOST", "Bind to this host (default 0.0.0.0)"),
    (&["p", "port"], "PORT", "Port for clients (default 4222); -1 for any free one"),
    (&["n", "name", "server_name"], "NAME", "Name of the server"),
    (&["client_advertise"], "ADDR", "Address advertised to clients instead of the bound one"),
    (&["m", "http_port", "monitor_port"], "PORT", "Port for monitoring; off by default"),
    (&["ms", "https_port"], "PORT", "Port for monitoring over TLS, with the server's certificate"),
    (&["c", "config"], "FILE", "Configuration file (nats.conf)"),
    (&["ignore"], "LIST", "Configuration sections to ignore, like ocsp,ocsp_cache"),
    (&["js", "jetstream"], "", "Enable JetStream"),
    (&["sd", "store_dir"], "DIR", "Streams are kept in DIR/jetstream"),
    (&["cluster", "cluster_listen"], "URL", "Listen for routes at nats://[USER:PASSWORD@]HOST:PORT"),
    (&["routes"], "LIST", "URLs of cluster nodes to connect to"),
    (&["no_advertise"], "", "Do not tell clients the addresses of the nodes"),
    (&["connect_retries"], "N", "Further attempts to reach a discovered node"),
    (&["t"], "", "Test the configuration and exit"),
    (&["P", "pid"], "FILE", "File to write the process id to"),
    (&["ports_file_dir"], "DIR", "Directory for nats-server_<pid>.ports, the bound addresses as JSON"),
    (&["l", "log"], "FILE", "File to log to, instead of standard error"),
    (&["T", "logtime"], "", "No effect: log lines always have a time"),
    (&["D", "debug"], "", "Enable debug logging"),
    (&["V", "trace"], "", "Trace the client protocol"),
    (&["VV"], "", "Same as -V"),
    (&["DV"], "", "Enable debug logging and protocol tracing"),
    (&["DVV"], "", "Same as -DV"),
    (&["s", "syslog"], "", "No effect: log lines go to standard error or the log file"),
    (&["r", "remote_syslog"], "ADDR", "No effect: log lines go to standard error or the log file"),
    (&["logtime_utc"], "", "No effect: log lines have the time in UTC"),
    (&["log_size_limit"], "N", "No effect: rotate the log file externally and send SIGUSR1"),
    (&["max_traced_msg_len"], "N", "Bytes of a payload that are traced"),
    (&["profile"], "PORT", "No effect: profile with perf(1)"),
    (&["user"], "USER", "User name required from clients"),
    (&["pass"], "PASSWORD", "Password required from clients"),
    (&["auth"], "TOKEN", "Token required from clients"),
    (&["tls"], "", "Clients must use TLS; the certificate is named by a flag or in the file"),
    (&["tlscert"], "FILE", "Certificate of the server, as PEM"),
    (&["tlskey"], "FILE", "Private key of the server, as PEM"),
    (&["tlscacert"], "FILE", "CA certificates used to verify client certificates"),
    (&["tlsverify"], "", "Require a client certificate"),
    (
        &["sl", "signal"],
        "CMD[=PID]",
        "Signal a server: stop, quit, term, reopen, reload or ldm; PID is a number or a pid file",
    ),
    (&["log_filter"], "FILTER", "The ringbolt setting `log`: a level or a tracing filter"),
    (&["v", "version"], "", "Print the version"),
    (&["h", "help"], "", "Print this help"),
];

/// Parses the arguments after `nats`.
pub fn parse(arguments: impl Iterator<Item = String>) -> Result<Flags, String> {
    let mut flags = Flags::default();
    let mut arguments = arguments;

    while let Some(argument) = arguments.next() {
        let Some(dashed) = argument.strip_prefix('-') else {
            return Err(format!("'{argument}' is not a flag: see --help"));
        };
        let dashed = dashed.strip_prefix('-').unwrap_or(dashed);
        let (name, given) = match dashed.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (dashed, None),
        };
        let Some((canonical, shape)) = find(name) else {
            return Err(format!("-{name} is neither a nats-server flag nor a ringbolt setting: see --help"));
        };
        let value = match (shape.is_empty(), given) {
            (true, Some(value)) if ["js", "no_advertise"].contains(&canonical) => value,
            (true, Some(value)) if value == "false" => continue,
            (true, _) => String::new(),
            (false, Some(value)) => value,
            (false, None) => arguments.next().ok_or_else(|| format!("-{name} needs a value: {shape}"))?,
        };
        if value.is_empty() && !["", "N", "PORT"].contains(&shape) {
            // A flag with an empty value counts as absent.
            continue;
        }
        flags.set(canonical, name, value)?;
    }
    if flags.ignore.iter().any(|ignored| ignored.eq_ignore_ascii_case("cluster")) {
        flags.settings.retain(|(key, ..)| !key.starts_with("cluster"));
    }
    Ok(flags)
}

/// The canonical name of a flag and the shape of its value. Flags of nats-server take precedence.
fn find(name: &str) -> Option<(&'static str, &'static str)> {
    let name = name.replace('-', "_");
    let flag = FLAGS.iter().find(|(names, ..)| names.contains(&name.as_str()));
    flag.map(|(names, shape, _)| (names[0], *shape))
        .or_else(|| Setting::find(&name).map(|setting| (setting.key, setting.value)))
}

/// The settings in the URL of `-cluster`.
fn route_listener(text: &str) -> Result<Vec<(&'static str, String)>, String> {
    if text == "off" {
        return Ok(vec![("cluster", text.to_owned())]);
    }
    let text = text.strip_suffix(":-1").map_or(text.to_owned(), |rest| format!("{rest}:0"));
    let text = text.replace("://:", "://0.0.0.0:").replace("@:", "@0.0.0.0:");
    let url = LinkUrl::parse(&text, ROUTE_PORT).map_err(|error| format!("-cluster: {error}"))?.url;
    let all = [
        ("cluster", url.endpoint.to_string()),
        ("cluster_user", url.user),
        ("cluster_password", url.password),
    ];
    Ok(all.into_iter().filter(|(_, value)| !value.is_empty()).collect())
}

pub fn help() -> String {
    let mut text = "Runs the server in place of nats-server: the same flags, the same configuration file\n\n\
                    Usage: ringbolt-server nats [flags]\n\n\
                    Flags have one dash or two, and `=` or a space before their value.\n\n"
        .to_owned();
    for (names, shape, help) in FLAGS {
        let names: Vec<String> = names.iter().map(|name| format!("-{name}")).collect();
        let left = format!("{} {shape}", names.join(", "));
        text += &format!("  {left:<36} {help}\n");
    }
    text += "\nEvery ringbolt setting is a flag too; `ringbolt-server --help` describes them. Settings\n\
             also come from a `ringbolt { KEY: VALUE }` block in the file, and from RINGBOLT_KEY variables.\n\
             Flags override the file, and the file overrides the environment.\n\n";
    for setting in SETTINGS.iter().filter(|setting| find(setting.key) == Some((setting.key, setting.value))) {
        text += &format!("  -{} {}\n", setting.key, setting.value);
    }
    text
}

impl Flags {
    fn set(&mut self, canonical: &str, name: &str, value: String) -> Result<(), String> {
        let number =
            |value: &str| value.parse::<i64>().map_err(|_| format!("-{name} needs a number, not '{value}'"));
        let mut setting =
            |key: &'static str, value: String| self.settings.push((key, value, name.to_owned()));
        match canonical {
            "a" => self.host = Some(value),
            "p" => self.port = Some(number(&value)?),
            "m" => self.monitor_port = Some(number(&value)?),
            "ms" => self.secure_monitor_port = Some(number(&value)?),
            "c" => self.config = Some(value.into()),
            "n" => setting("name", value),
            "client_advertise" => setting("nats_advertise", value),
            "cluster" => route_listener(&value)?.into_iter().for_each(|(key, value)| setting(key, value)),
            "routes" => setting("cluster_routes", value),
            "no_advertise" => setting("cluster_no_advertise", (value != "false").to_string()),
            "connect_retries" => setting("cluster_connect_retries", number(&value)?.max(0).to_string()),
            "P" => setting("pid_file", value),
            "ports_file_dir" => setting("nats_ports_directory", value),
            "log_filter" => setting("log", value),
            "l" => setting("log_file", value),
            "D" | "V" | "VV" | "DV" | "DVV" => {
                self.debug |= canonical.contains('D');
                self.trace |= canonical.contains('V');
            }
            "max_traced_msg_len" if number(&value)? > 0 => setting("traced_payload_bytes_max", value),
            "js" => self.jetstream = Some(value != "false"),
            "sd" => self.store_directory = Some(value.into()),
            "tls" => self.tls = true,
            "tlscert" => {
                setting("tls_cert_file", value.clone());
                self.tls_cert = Some(value);
            }
            "tlskey" => setting("tls_key_file", value),
            "tlscacert" => setting("tls_ca_file", value),
            "tlsverify" => setting("tls_verify", "yes".to_owned()),
            "ignore" => self.ignore.extend(value.split(',').map(|name| name.trim().to_owned())),
            "user" => self.user = Some(value),
            "pass" => self.password = Some(value),
            "auth" => self.token = Some(value),
            "t" => self.action = Action::Test,
            "v" => self.action = Action::Version,
            "h" => self.action = Action::Help,
            "sl" => {
                let (command, process) = match value.split_once('=') {
                    Some((command, process)) => (command.to_owned(), Some(process.to_owned())),
                    None => (value, None),
                };
                self.action = Action::Signal(command, process);
            }
            // ringbolt's own flags are named after their settings.
            own => self.settings.extend(Setting::find(own).map(|own| (own.key, value, name.to_owned()))),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Flags, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn flags_are_read_in_every_spelling() {
        let expected = parsed("-a 127.0.0.1 -p 4333 -c a.conf -DV").expect("flags");
        assert_eq!(expected.host.as_deref(), Some("127.0.0.1"));
        assert_eq!((expected.port, expected.config.clone()), (Some(4333), Some("a.conf".into())));
        for line in [
            "--net 127.0.0.1 --port 4333 --config a.conf -DV",
            "-addr=127.0.0.1 -p=4333 --config=a.conf --DV",
        ] {
            assert_eq!(parsed(line).expect("flags"), expected, "{line}");
        }
        let nothing = parsed("--auth= -user= -c= -n= --pid= -l= -ports_file_dir=").expect("flags");
        assert_eq!(nothing, Flags::default(), "what is empty is not there");
        assert_eq!(parsed("-p -1").expect("flags").port, Some(-1));
        assert_eq!(parsed("-v").expect("flags").action, Action::Version);
        let signal = Action::Signal("reload".to_owned(), Some("12".to_owned()));
        assert_eq!(parsed("--signal reload=12").expect("flags").action, signal);
        assert_eq!(parsed("--ignore jetstream,tls").expect("flags").ignore, ["jetstream", "tls"]);
    }

    #[test]
    fn what_is_no_flag_is_named() {
        for (line, told) in [
            ("run", "'run' is not a flag"),
            ("--jetstrem", "-jetstrem is neither a nats-server flag nor a ringbolt setting"),
            ("--cluster nats://a:b", "-cluster: invalid URL"),
            ("-p", "-p needs a value: PORT"),
            ("-p x", "-p needs a number, not 'x'"),
        ] {
            let error = parsed(line).expect_err(line);
            assert!(error.contains(told), "{error}");
        }
    }
}
