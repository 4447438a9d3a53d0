//! Combines a context with flags and variables. A context applies together with its address or not at all,
//! so its secrets never go to another server.

use super::settings::Settings;
use super::store::{self, Context};
use crate::connection::{DEFAULT_SERVER, Flags};
use crate::failure::{Failure, NO_STREAMS, Result, Status};
use crate::input::duration;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use ringbolt_cli::admin::{AdminFlags, DEFAULT_ADMIN};
use ringbolt_client::Client;
use ringbolt_client::streams::Streams;
use std::cmp::Ordering;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args)]
#[command(next_help_heading = "Connection")]
pub struct Scope {
    /// Use these saved settings, which may be a context of the nats command
    #[arg(long, global = true, value_name = "NAME", env = "RINGBOLT_CONTEXT", hide_env_values = true)]
    context: Option<String>,
    /// JetStream domain of streams, consumers, buckets and objects
    #[arg(long, visible_alias = "js-domain", global = true, value_name = "NAME")]
    #[arg(env = "RINGBOLT_DOMAIN", hide_env_values = true)]
    domain: Option<String>,
    #[arg(skip)]
    api_prefix: Option<String>,
}

impl Scope {
    /// Names the domain if nothing has answered there.
    pub fn explain(&self, failure: Failure) -> Failure {
        match self
            .domain
            .as_ref()
            .filter(|domain| !domain.is_empty() && failure.message.ends_with(NO_STREAMS))
        {
            Some(domain) => failure.status.because(format!("no server of the domain {domain} is reachable")),
            None => failure,
        }
    }

    pub fn streams(&self, client: &Client) -> Result<Streams> {
        Ok(match (self.domain.as_deref(), &self.api_prefix) {
            (Some(""), _) | (None, None) => client.streams(),
            (Some(domain), _) => client.streams().in_domain(domain)?,
            (None, Some(prefix)) => client.streams().with_api_prefix(prefix)?,
        })
    }
}

/// A context's settings under the flags that override them.
struct Layers<'a> {
    matches: &'a ArgMatches,
    saved: &'a Settings,
    /// The weakest source that overrides the context.
    least: ValueSource,
}

/// Returns the name of the context, if one applies.
pub fn apply_to_client(matches: &ArgMatches, flags: &mut Flags, scope: &mut Scope) -> Result<Option<String>> {
    apply(matches, ("server", "RINGBOLT_URL"), |layers| {
        let saved = layers.saved;
        flags.server = saved.text("url").unwrap_or_else(|| DEFAULT_SERVER.into());
        layers.log_in(flags)?;
        flags.ca = layers.path("ca", "ca")?;
        flags.cert = layers.path("cert", "cert")?;
        flags.cert_key = layers.path("cert_key", "key")?;
        (flags.tls, flags.tls_first) = (saved.has("tls"), saved.has("tls_first"));
        flags.inbox_prefix = layers.given("inbox_prefix").or(saved.text("inbox_prefix"));
        flags.timeout = layers.timeout()?.unwrap_or(flags.timeout);
        scope.domain = layers.given("domain").or(saved.text("jetstream_domain"));
        scope.api_prefix = saved.text("jetstream_api_prefix");
        Ok(())
    })
}

/// Returns the name of the context, if one applies.
pub fn apply_to_admin(
    matches: &ArgMatches,
    flags: &mut AdminFlags,
    timeout: &mut Duration,
) -> Result<Option<String>> {
    apply(matches, ("admin", "RINGBOLT_ADMIN"), |layers| {
        if matches.value_source("server") == Some(ValueSource::EnvVariable)
            && matches.value_source("context") != Some(ValueSource::CommandLine)
            && matches.get_one::<String>("server") != layers.saved.text("url").as_ref()
        {
            return Err(Status::Usage.because("RINGBOLT_URL names another server: give --admin or --context"));
        }
        flags.admin = match (layers.saved.text("admin"), layers.saved.text("url").as_deref()) {
            (Some(admin), _) => admin,
            (None, None | Some(DEFAULT_SERVER)) => DEFAULT_ADMIN.into(),
            // The default address would be another server than the user has in mind.
            (None, _) => {
                return Err(Status::Usage.because(
                    "no admin address: save one with `ringbolt context add NAME --from NAME --admin URL`",
                ));
            }
        };
        let path = |key| layers.path(key, key);
        (flags.admin_token_file, flags.admin_ca) = (path("admin_token_file")?, path("admin_ca")?);
        (flags.admin_cert, flags.admin_key) = (path("admin_cert")?, path("admin_key")?);
        if flags.admin_cert.is_some() != flags.admin_key.is_some() {
            return Err(Status::Usage.because("give both admin_cert and admin_key"));
        }
        *timeout = layers.timeout()?.unwrap_or(*timeout);
        Ok(())
    })
}

/// Chooses between an address and a context: a flag beats a variable, and that beats the selection.
fn apply(
    matches: &ArgMatches,
    (flag, variable): (&str, &str),
    fill: impl FnOnce(Layers<'_>) -> Result,
) -> Result<Option<String>> {
    let address = matches.value_source(flag).filter(|&source| source != ValueSource::DefaultValue);
    let name = match (matches.value_source("context").cmp(&address), address) {
        (Ordering::Less, _) => None,
        (Ordering::Greater, _) => matches.get_one("context").cloned(),
        (Ordering::Equal, None) => store::selected()?,
        (Ordering::Equal, Some(ValueSource::EnvVariable)) => {
            return Err(Status::Usage.because(format!("set either RINGBOLT_CONTEXT or {variable}")));
        }
        (Ordering::Equal, Some(_)) => {
            return Err(Status::Usage.because(format!(
                "give either --context or --{flag}; to change the address of a context, run \
                 `ringbolt context add NAME --from NAME --{flag} URL`"
            )));
        }
    };
    let Some(name) = name else { return Ok(None) };
    // The variables may belong to an address that `--context` has replaced.
    let least = if address.is_none() { ValueSource::EnvVariable } else { ValueSource::CommandLine };
    let Context { settings, .. } =
        store::load_for_login(&name, matches.value_source("password") >= Some(least))?;
    let layers = Layers { matches, saved: &settings, least };
    fill(layers).map_err(|failure| failure.about(format!("context {name}")))?;
    Ok(Some(name))
}

impl Layers<'_> {
    /// A given login replaces the saved one. A password alone belongs to the saved user.
    fn log_in(&self, flags: &mut Flags) -> Result {
        (flags.user, flags.password) = (self.given("user"), self.given("password"));
        (flags.token, flags.creds) = (self.given("token"), self.given("creds"));
        flags.token_file = self.given("token_file");
        let has_file = flags.creds.is_some() || flags.token_file.is_some();
        if flags.user.is_some() || flags.token.is_some() || has_file {
            return Ok(());
        }
        let saved = self.saved;
        flags.user = saved.text("user");
        flags.token_file = saved.token_file();
        if flags.token_file.is_none() {
            flags.saved_token = saved.secret("token")?;
        }
        if flags.password.is_none() {
            flags.password = saved.secret("password")?;
        }
        flags.creds = saved.path("creds")?.or(saved.path("nkey")?);
        flags.jwt = match (saved.secret("user_jwt")?, saved.secret("user_seed")?) {
            (None, None) => None,
            (jwt, seed) => Some((jwt.unwrap_or_default(), seed.unwrap_or_default())),
        };
        Ok(())
    }

    fn given<T: Clone + Send + Sync + 'static>(&self, id: &str) -> Option<T> {
        self.matches.get_one(id).filter(|_| self.matches.value_source(id) >= Some(self.least)).cloned()
    }

    fn path(&self, id: &str, key: &str) -> Result<Option<PathBuf>> {
        self.given(id).map_or_else(|| self.saved.path(key), |path| Ok(Some(path)))
    }

    fn timeout(&self) -> Result<Option<Duration>> {
        let saved = self.saved.text("timeout").as_deref().map(duration).transpose();
        Ok(self.given("timeout").or(saved.map_err(|error| Status::Usage.because(error).about("timeout"))?))
    }
}
