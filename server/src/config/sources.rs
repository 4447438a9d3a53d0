//! Collects the text of each setting. Flags override the environment, which overrides the file, which
//! overrides the defaults.

use super::ConfigError;
use super::sections::Section;
use super::settings::{MASKED, SETTINGS, Setting};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    Default,
    File(PathBuf),
    /// A file entry or a flag in nats-server's syntax, with its name as written and its location.
    Entry {
        key: String,
        place: String,
    },
    Environment(String),
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => formatter.write_str("default"),
            Origin::File(path) => write!(formatter, "{}", path.display()),
            Origin::Entry { place, .. } => formatter.write_str(place),
            Origin::Environment(name) => formatter.write_str(name),
            Origin::Flag(flag) => write!(formatter, "--{flag}"),
        }
    }
}

/// The text and the origin of each setting, by key.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    values: BTreeMap<&'static str, (String, Origin)>,
    /// A second set of the `tls_…` settings, because WebSocket has its own in a `nats.conf`.
    pub websocket_tls: Option<Box<Sources>>,
    pub sections: Vec<(Section, Sources)>,
    /// Warnings about link options of nats-server that have no effect here.
    pub link_warnings: Vec<String>,
    /// The server replaces nats-server, so the settings keep the meaning that they have there.
    pub is_of_nats: bool,
}

impl Sources {
    /// The value of a key, or `None` if it is unset.
    pub fn get(&self, key: &str) -> Option<(&str, &Origin)> {
        let (value, origin) = self.values.get(key)?;
        Some((value, origin))
    }

    pub fn value(&self, key: &str) -> Option<&str> {
        self.get(key).map(|(value, _)| value)
    }

    pub fn sections(&self, kind: Section) -> impl Iterator<Item = &Sources> {
        self.sections.iter().filter(move |(section, _)| *section == kind).map(|(_, sources)| sources)
    }

    /// The name under which the user set a setting.
    pub fn name_of(&self, key: &str) -> String {
        match self.get(key) {
            Some((_, Origin::Entry { key, .. })) => key.clone(),
            _ => key.to_owned(),
        }
    }

    /// Makes an error use the name under which the user set the setting.
    pub fn blame(&self, error: ConfigError) -> ConfigError {
        let ConfigError { key, message } = error;
        ConfigError { key: self.name_of(&key), message }
    }

    /// Adds the origin of the setting to an error.
    pub fn place(&self, error: ConfigError) -> ConfigError {
        let ConfigError { key, mut message } = error;
        if let Some((_, origin)) = self.get(&key).filter(|(_, origin)| **origin != Origin::Default) {
            message += &format!(" (from {origin})");
        }
        ConfigError { key, message }
    }

    /// Sets a value, overriding an earlier one.
    pub fn set(&mut self, setting: &Setting, value: String, origin: Origin) {
        let word = match value.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => switch_word(setting, true),
            "false" | "no" | "off" => switch_word(setting, false),
            _ => None,
        };
        let value = word.map_or(value, str::to_owned);
        self.values.insert(setting.key, (value, origin));
    }

    pub fn defaults() -> Sources {
        let mut sources = Sources::default();
        for setting in SETTINGS.iter().filter(|setting| !setting.default.is_empty()) {
            sources.set(setting, setting.default.to_owned(), Origin::Default);
        }
        sources
    }

    pub fn add_file(&mut self, path: &Path) -> Result<(), Vec<ConfigError>> {
        let error = |message: String| vec![ConfigError { key: path.display().to_string(), message }];
        let text = super::text::read(path).map_err(|cause| error(format!("cannot be read: {cause}")))?;
        self.add_toml(&text, path)
    }

    pub fn add_toml(&mut self, text: &str, path: &Path) -> Result<(), Vec<ConfigError>> {
        let table: toml::Table = text.parse().map_err(|cause: toml::de::Error| {
            let line = cause.span().map_or(1, |span| 1 + text[..span.start].matches('\n').count());
            let is_invisible =
                |found: &char| !found.is_ascii() && found.is_whitespace() || *found == '\u{200b}';
            let what = match text.lines().nth(line - 1).unwrap_or_default().chars().find(is_invisible) {
                Some(found) => {
                    format!("{}; found the invisible character U+{:04X}", cause.message(), found as u32)
                }
                None => cause.message().to_owned(),
            };
            let mut message = format!("is not valid TOML ({what}): correct line {line}");
            if path.extension().is_some_and(|extension| extension == "conf") {
                message += "; for a nats-server configuration, use `ringbolt-server nats -c FILE`";
            }
            vec![ConfigError { key: path.display().to_string(), message }]
        })?;
        let errors = self.add_table(&table, None, path);
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    fn add_sections(&mut self, section: Section, value: &toml::Value, path: &Path) -> Vec<ConfigError> {
        let (mut errors, name) = (Vec::new(), section.name());
        for value in
            value.as_array().filter(|_| section.is_repeated()).map_or(std::slice::from_ref(value), |all| all)
        {
            let Some(table) = value.as_table() else {
                let message =
                    format!("takes a table: write [{name}] on its own line (from {})", path.display());
                return vec![ConfigError { key: name.to_owned(), message }];
            };
            let mut own = Sources::defaults();
            errors.extend(own.add_table(table, Some(section), path));
            self.sections.push((section, own));
        }
        errors
    }

    fn add_table(&mut self, table: &toml::Table, section: Option<Section>, path: &Path) -> Vec<ConfigError> {
        let mut errors = Vec::new();
        let key_of = |setting: &Setting| section.map_or(Some(setting.key), |section| section.key_of(setting));
        for (key, value) in table {
            let Some(setting) = SETTINGS.iter().find(|setting| key_of(setting) == Some(key)) else {
                match (section, Section::ALL.into_iter().find(|inner| inner.name() == key)) {
                    (None, Some(inner)) => errors.extend(self.add_sections(inner, value, path)),
                    (None, None) => errors.push(unknown(key, path.display())),
                    (Some(section), _) => {
                        let keys = SETTINGS.iter().filter_map(key_of).collect::<Vec<_>>().join(", ");
                        let message = format!("is not a setting (from {}): use {keys}", path.display());
                        errors.push(ConfigError { key: format!("{}.{key}", section.name()), message });
                    }
                }
                continue;
            };
            match plain_text(setting, value) {
                Some(text) => self.set(setting, text, Origin::File(path.to_owned())),
                None if value.get(MASKED).is_some() => {
                    let message = format!(
                        "is masked (from {}): write the secret that print-config hid",
                        path.display()
                    );
                    errors.push(ConfigError { key: key.clone(), message });
                }
                None => errors.push(ConfigError {
                    key: key.clone(),
                    message: format!(
                        "takes {}, not a {} (from {})",
                        setting.value,
                        value.type_str(),
                        path.display()
                    ),
                }),
            }
        }
        errors
    }

    /// Reads the `RINGBOLT_…` variables, and returns a warning for each that is not a setting. Such a
    /// variable may belong to another program, so it is an error only if it is nearly a setting's name.
    pub fn add_environment(
        &mut self,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Vec<ConfigError>, Vec<ConfigError>> {
        let (mut errors, mut unknown) = (Vec::new(), Vec::new());
        for (name, value) in variables {
            let Ok(name) = name.into_string() else { continue };
            let Some(key) = name.strip_prefix("RINGBOLT_") else { continue };
            let setting = Setting::find(&key.to_lowercase());
            match (setting, value.into_string()) {
                (Some(setting), Ok(value)) => self.set(setting, value, Origin::Environment(name)),
                (Some(setting), Err(_)) => {
                    let message = format!("takes {}: write it as UTF-8", setting.value);
                    errors.push(ConfigError { key: name, message });
                }
                // Variables of the other ringbolt tools, and of Kubernetes.
                (None, ref value)
                    if is_of_tools(key) || is_of_service(key, value.as_deref().unwrap_or_default()) => {}
                (None, _) if is_misspelt(key) => errors.push(self::unknown(&name, "the environment")),
                (None, _) => unknown.push(self::unknown(&name, "the environment")),
            }
        }
        if errors.is_empty() { Ok(unknown) } else { Err(errors) }
    }
}

/// The `RINGBOLT_…` variables, and prefixes of variables, that the `ringbolt` command, the load generator,
/// the tests and the scripts read.
const NOT_SETTINGS: &[&str] = &[
    "CONFIG",
    "URL",
    "USER",
    "PASSWORD",
    "TOKEN",
    "CREDS",
    "CONTEXT",
    "DOMAIN",
    "CA",
    "BLESS",
    "PYTHON",
    "NODE",
    "FLATC",
    "NATS_SERVER",
    "REDIS_SERVER",
    "TUNE",
    "SERVER",
    "SEED",
    "TRANSCRIPTS",
    #[cfg(debug_assertions)]
    "LOSE_UNSYNCED",
    #[cfg(debug_assertions)]
    "ORDINARY_DESCRIPTORS",
];

fn is_of_tools(key: &str) -> bool {
    NOT_SETTINGS
        .iter()
        .any(|known| key.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('_')))
}

/// Whether Kubernetes sets a variable in every pod, for a Service whose name begins with `ringbolt`:
/// `SERVICE_HOST`, `SERVICE_PORT_…`, `PORT=tcp://…`, `PORT_4222_TCP_ADDR`.
fn is_of_service(key: &str, value: &str) -> bool {
    let behind_port = key.split('_').skip_while(|part| *part != "PORT").nth(1);
    let is_number = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    key.contains("SERVICE_HOST")
        || key.contains("SERVICE_PORT")
        || key.ends_with("PORT") && value.contains("://")
        || behind_port.is_some_and(is_number)
}

/// The word that turns a setting on or off, if the setting has one.
pub(super) fn switch_word(setting: &Setting, is_on: bool) -> Option<&'static str> {
    let (on, off) = match setting.default {
        "yes" | "no" => (Some("yes"), "no"),
        "try" => (Some("try"), "off"),
        "required" | "off" if setting.key.starts_with("tls_") => (Some("required"), "off"),
        _ if setting.value.ends_with("|off") => (None, "off"),
        _ => return None,
    };
    if is_on { on } else { Some(off) }
}

/// Whether an unquoted `1.3` or `1e6` is safe to accept. As a name or a path, `1.10` would lose a digit.
pub(super) fn is_numeric(setting: &Setting) -> bool {
    setting.default == "auto" || setting.default.starts_with(|first: char| first.is_ascii_digit())
}

fn plain_text(setting: &Setting, value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Float(number) if is_numeric(setting) => Some(number.to_string()),
        toml::Value::Boolean(is_on) => switch_word(setting, *is_on).map(str::to_owned),
        toml::Value::Array(list) => {
            let parts: Option<Vec<String>> = list.iter().map(|value| plain_text(setting, value)).collect();
            parts.map(|parts| parts.join(","))
        }
        _ => None,
    }
}

pub(super) fn unknown(key: &str, origin: impl fmt::Display) -> ConfigError {
    let message = match closest(key).filter(|&(distance, _)| distance <= 4) {
        Some((_, near)) => format!("is not a setting (from {origin}): did you mean {near}?"),
        None => format!("is not a setting (from {origin}): print-config lists all of them"),
    };
    ConfigError { key: key.to_owned(), message }
}

/// The setting with the most similar name, and the number of edits between them.
fn closest(key: &str) -> Option<(usize, &'static str)> {
    let bare = key.strip_prefix("RINGBOLT_").unwrap_or(key).to_lowercase();
    SETTINGS.iter().map(|setting| (strsim::levenshtein(&bare, setting.key), setting.key)).min()
}

/// A short name is near to many unrelated words, so it tolerates fewer edits.
fn is_misspelt(key: &str) -> bool {
    closest(key).is_some_and(|(distance, near)| distance <= (near.len() / 5).min(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_layer_wins_and_keeps_its_origin() {
        let mut sources = Sources::defaults();
        sources.add_toml("wait = \"latency\"\ncores = [0, 1]\n", Path::new("a.toml")).expect("valid");
        let variables = [("RINGBOLT_WAIT".into(), "efficient".into()), ("HOME".into(), "/".into())];
        sources.add_environment(variables.into_iter()).expect("valid");
        assert_eq!(sources.get("wait"), Some(("efficient", &Origin::Environment("RINGBOLT_WAIT".into()))));
        assert_eq!(sources.get("cores"), Some(("0,1", &Origin::File("a.toml".into()))));
        assert_eq!(sources.get("name"), Some(("ringbolt", &Origin::Default)));
        assert_eq!(sources.get("pid_file"), None);
    }

    #[test]
    fn an_unknown_key_is_named_with_the_closest_known_one() {
        let mut sources = Sources::defaults();
        let errors = sources.add_toml("outbox_byte_max = 3", Path::new("a.toml")).expect_err("unknown");
        assert_eq!(
            errors[0].to_string(),
            "outbox_byte_max: is not a setting (from a.toml): did you mean outbox_bytes_max?"
        );
        let variables = [("RINGBOLT_WIAT".into(), "latency".into())];
        let unknown = sources.add_environment(variables.into_iter()).expect("nothing is wrong");
        assert!(unknown[0].to_string().contains("did you mean wait?"));
    }

    #[test]
    fn variables_of_the_tools_beside_the_server_are_let_be() {
        let variables = [("RINGBOLT_BLESS".into(), "1".into()), ("RINGBOLT_TUNE_ETHTOOL".into(), "x".into())];
        assert_eq!(Sources::defaults().add_environment(variables.into_iter()), Ok(Vec::new()));
        let variables = [("RINGBOLT_TUNEX".into(), "1".into())];
        let unknown = Sources::defaults().add_environment(variables.into_iter()).expect("nothing is wrong");
        assert_eq!(unknown.len(), 1);
    }

    #[test]
    fn every_variable_of_the_command_is_let_be() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/ringbolt.md");
        let reference = std::fs::read_to_string(path).expect(path);
        let words = reference.split(|letter: char| !letter.is_ascii_uppercase() && letter != '_');
        let names = Vec::from_iter(words.filter(|word| word.starts_with("RINGBOLT_")));
        assert!(names.contains(&"RINGBOLT_PASSWORD"));
        let variables = names.into_iter().map(|name| (name.into(), "x".into()));
        assert_eq!(Sources::defaults().add_environment(variables), Ok(Vec::new()));
    }

    #[test]
    fn variables_of_services_are_no_settings() {
        for (name, value) in [
            ("SERVICE_HOST", "10.0.0.1"),
            ("SERVICE_PORT", "4222"),
            ("SERVICE_PORT_CLIENT", "4222"),
            ("PORT", "tcp://10.0.0.1:4222"),
            ("NATS_PORT", "tcp://10.0.0.1:4222"),
            ("PORT_4222_TCP", "tcp://10.0.0.1:4222"),
            ("PORT_4222_TCP_PROTO", "tcp"),
            ("PORT_4222_TCP_PORT", "4222"),
            ("ADMIN_PORT_9090_TCP_ADDR", "10.0.0.1"),
        ] {
            let variables = [(format!("RINGBOLT_{name}").into(), value.into())];
            let mut sources = Sources::defaults();
            assert_eq!(sources.add_environment(variables.into_iter()), Ok(Vec::new()), "{name}");
        }
        let variables = [("RINGBOLT_PORT".into(), "4222".into())];
        let unknown = Sources::defaults().add_environment(variables.into_iter()).expect("nothing is wrong");
        assert_eq!(unknown.len(), 1, "somebody means something by it");
    }
}
