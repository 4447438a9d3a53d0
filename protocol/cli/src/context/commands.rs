//! `ringbolt context`.

use super::settings::{ADMIN, CREDENTIALS, FILES, LOGIN, Settings};
use super::store::{self, Context};
use crate::connection::{DEFAULT_SERVER, TOKEN_FILE_ALONE};
use crate::failure::{Result, Status};
use crate::locate::nats_port;
use crate::output::Output;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Subcommand};
use ringbolt_cli::admin::AdminFlags;
use ringbolt_cli::secret_files::is_inline;
use serde_json::{Value, json};
use std::ffi::OsStr;

/// The id of each flag that can be saved, and its key in the file.
const SAVED: [(&str, &str); 18] = [
    ("description", "description"),
    ("server", "url"),
    ("user", "user"),
    ("password", "password"),
    ("token", "token"),
    ("token_file", "token"),
    ("creds", "creds"),
    ("ca", "ca"),
    ("cert", "cert"),
    ("cert_key", "key"),
    ("inbox_prefix", "inbox_prefix"),
    ("timeout", "timeout"),
    ("domain", "jetstream_domain"),
    ("admin", "admin"),
    ("admin_token_file", "admin_token_file"),
    ("admin_ca", "admin_ca"),
    ("admin_cert", "admin_cert"),
    ("admin_key", "admin_key"),
];

#[derive(Subcommand)]
pub enum Action {
    /// Save the given connection and admin flags, and their variables, under a name
    #[command(visible_alias = "save")]
    Add(Box<Add>),
    /// List contexts, including those of the nats command
    #[command(visible_alias = "ls")]
    List,
    /// Show a context without its secrets
    #[command(visible_alias = "show")]
    Info {
        /// The context's name [default: the selected one]
        name: Option<String>,
    },
    /// Use a context whenever no server is given
    Select(Name),
    /// Return to the default server
    Unselect,
    /// Delete a context
    Rm(Name),
}

#[derive(Args)]
pub struct Name {
    /// The context's name
    name: String,
}

#[derive(Args)]
pub struct Add {
    /// The context's name
    name: String,
    /// Start from this context and its secrets, and ignore variables; the same name changes it
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// A note for `context list`
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Also select the context
    #[arg(long)]
    select: bool,
    /// Replace an existing context
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    admin: AdminFlags,
}

impl Action {
    pub fn run(self, matches: &ArgMatches, out: Output) -> Result {
        let current = || match matches.get_one::<String>("context") {
            Some(name) => Ok(Some(name.clone())),
            None => store::selected(),
        };
        match self {
            Self::Add(add) => add.run(matches, out),
            Self::List => {
                let (current, mut rows) = (current()?, Vec::new());
                for name in store::names()? {
                    match store::load(&name) {
                        Ok(context) => rows.push(describe(&context, current.as_ref())),
                        Err(failure) => out.note(format!("Cannot use {failure}")),
                    }
                }
                out.table(&["/name", "/selected", "/owner", "/url", "/description"], &rows)
            }
            Self::Info { name } => {
                let current = current()?;
                let name = name
                    .or(current.clone())
                    .ok_or_else(|| Status::Usage.because("no context is selected: give a name"))?;
                out.fields(&describe(&store::load(&name)?, current.as_ref()))
            }
            Self::Select(Name { name }) => {
                store::load(&name)?;
                select(&name, matches, out)?;
                out.line(&json!({ "selected": name }), format!("Selected context {name}"))
            }
            Self::Unselect => {
                store::select("")?;
                out.line(&json!({ "selected": null }), "No context is selected")
            }
            Self::Rm(Name { name }) => {
                store::remove(&name)?;
                out.line(&json!({ "deleted": name }), format!("Deleted context {name}"))
            }
        }
    }
}

impl Add {
    fn run(&self, matches: &ArgMatches, out: Output) -> Result {
        let name = &self.name;
        if store::is_saved(name)? && !self.force && self.from.as_ref() != Some(name) {
            return Err(Status::Failed.because(format!(
                "context {name} exists: add --from {name} to change it, or --force to replace it"
            )));
        }
        let has_password = matches.value_source("password") == Some(ValueSource::CommandLine);
        let (mut settings, least) = match &self.from {
            Some(other) => (store::load_for_login(other, has_password)?.settings, ValueSource::CommandLine),
            None => (Settings::default(), ValueSource::EnvVariable),
        };
        let is_given = |id: &str| matches.value_source(id) >= Some(least);
        let has_login = ["user", "token", "creds"].into_iter().any(is_given);
        if has_login && is_given("token_file") {
            return Err(Status::Usage.because(TOKEN_FILE_ALONE));
        }
        if has_login || is_given("token_file") {
            settings.0.retain(|key, _| !LOGIN.contains(&key.as_str()));
        }
        let mut dropped = Vec::new();
        if is_given("server") && matches.get_one::<String>("server") != settings.text("url").as_ref() {
            dropped
                .extend(ADMIN.into_iter().filter(|key| settings.0.remove(*key).is_some() && !is_given(key)));
        }
        for (id, key) in SAVED.into_iter().filter(|(id, _)| is_given(id)) {
            let value = matches.get_raw(id).and_then(Iterator::last).expect("it is given");
            settings.set(key, saved_form(id, key, value)?);
        }
        settings.0.retain(|_, value| value != "");
        settings.0.entry("url").or_insert(DEFAULT_SERVER.into());
        check(&settings)?;
        if is_given("admin") {
            self.admin.client(*matches.get_one("timeout").expect("it has a default"))?;
        }
        store::save(name, settings)?;
        if !dropped.is_empty() {
            out.note(format!("Left out the admin settings of the previous server: {}", dropped.join(", ")));
        }
        if self.select {
            select(name, matches, out)?;
        }
        out.line(&json!({ "saved": name }), format!("Saved context {name}"))
    }
}

fn select(name: &str, matches: &ArgMatches, out: Output) -> Result {
    for (id, variable) in [("server", "RINGBOLT_URL"), ("context", "RINGBOLT_CONTEXT")] {
        if matches.value_source(id) == Some(ValueSource::EnvVariable) {
            out.note(format!("{variable} overrides the selected context: unset it"));
        }
    }
    store::select(name)
}

/// Makes the path of a file absolute, so that the context works in every directory.
fn saved_form(id: &str, key: &str, value: &OsStr) -> Result<String> {
    let mut value = value.to_owned();
    let is_content = CREDENTIALS.contains(&key) && value.to_str().is_some_and(is_inline);
    let is_token_file = id == "token_file";
    if is_token_file || FILES.contains(&key) && !is_content {
        let path = std::fs::metadata(&value).and_then(|_| std::path::absolute(&value));
        value = path.map_err(|error| Status::Usage.because(error).about(value.display()))?.into();
    }
    let text = value.into_string().map_err(|_| Status::Usage.because(format!("{key} must be UTF-8")))?;
    Ok(if is_token_file { format!("file://{text}") } else { text })
}

/// A user needs no password here, since `RINGBOLT_PASSWORD` can supply it later.
fn check(settings: &Settings) -> Result {
    nats_port::parse(&settings.text("url").unwrap_or_default())?;
    if settings.has(if settings.has("user") { "token" } else { "password" }) {
        return Err(Status::Usage.because("give either --user with --password, or --token"));
    }
    if settings.has("cert") != settings.has("key") {
        return Err(Status::Usage.because("give both --cert and --key"));
    }
    Ok(())
}

fn describe(context: &Context, current: Option<&String>) -> Value {
    let mut object = context.settings.without_secrets();
    object["name"] = json!(context.name);
    object["selected"] = json!(current == Some(&context.name));
    object["owner"] = json!(context.owner);
    object["file"] = json!(context.file.to_string_lossy());
    object
}
