//! Applies the global connection flags to a NATS connection.

use crate::connection::TOKEN_FILE_ALONE;
use crate::failure::{Result, Status};
use async_nats::{ConnectOptions, ServerAddr};
use clap::ArgMatches;
use clap::parser::ValueSource;
use percent_encoding::percent_decode_str;
use ringbolt_cli::secret_files::{inline, token};
use ringbolt_client::Credentials;
use ringbolt_protocol::text_file::{self, Invalid};
use std::path::PathBuf;
use std::time::Duration;

/// Replaces the default of `--timeout`, because deleting or completing a large stream takes longer.
const REPLY_TIME: Duration = Duration::from_secs(60);

/// The flags that replace a connection flag for one server.
#[derive(Default, clap::Args)]
pub struct Own {
    /// Credentials file or NKey seed file for the source
    #[arg(long, value_name = "FILE")]
    source_creds: Option<PathBuf>,
    /// Use TLS for the source and trust these CA certificates, instead of --ca
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// Use TLS for the source and present this client certificate, instead of --cert
    #[arg(long, value_name = "FILE", requires = "source_key")]
    source_cert: Option<PathBuf>,
    /// Private key of --source-cert
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
}

/// Credentials in `url` or `own` replace those of the flags. If the server `may_be_plain`, the shared flags
/// of TLS apply only if it asks for TLS.
pub fn options(
    flags: &ArgMatches,
    url: &ServerAddr,
    own: &Own,
    may_be_plain: bool,
) -> Result<ConnectOptions> {
    let (text, path) =
        (|id| flags.get_one::<String>(id).cloned(), |id| flags.get_one::<PathBuf>(id).cloned());
    let is_given = |id| flags.value_source(id) == Some(ValueSource::CommandLine);
    if let Some(flag) = ["server", "context"].into_iter().find(|flag| is_given(flag)) {
        return Err(Status::Usage.because(format!("migrate takes its servers as arguments: remove --{flag}")));
    }
    let timeout = *flags.get_one("timeout").expect("it has a default");
    let mut options = ConnectOptions::new()
        .name("ringbolt migrate")
        .connection_timeout(timeout)
        .request_timeout(Some(if is_given("timeout") { timeout } else { REPLY_TIME }));
    let decode = |part| Some(percent_decode_str(part).decode_utf8_lossy().into_owned());
    let own_creds = own.source_creds.clone();
    let (login, creds) = match (url.username(), url.password()) {
        (Some(user), Some(password)) => ((decode(user), decode(password), None), own_creds),
        (Some(token), None) => ((None, None, decode(token)), own_creds),
        _ if own_creds.is_some() => ((None, None, None), own_creds),
        _ => match (path("token_file"), text("user"), text("token"), path("creds")) {
            (None, user, token, creds) => ((user, text("password"), token), creds),
            (Some(file), None, None, None) => ((None, text("password"), Some(token(&file)?)), None),
            _ => return Err(Status::Usage.because(TOKEN_FILE_ALONE)),
        },
    };
    options = match login {
        (None, None, None) => options,
        (Some(user), Some(password), None) => options.user_and_password(user, password),
        (None, None, Some(token)) => options.token(token),
        _ => return Err(Status::Usage.because("give either --user with --password, or --token")),
    };
    let has_own_tls = own.source_ca.is_some() || own.source_cert.is_some();
    let has_tls = has_own_tls || path("ca").is_some() || path("cert").is_some();
    options = options.require_tls(has_own_tls || has_tls && !may_be_plain);
    options = match (own.source_cert.clone().or(path("cert")), own.source_key.clone().or(path("cert_key"))) {
        (None, None) => options,
        (Some(cert), Some(key)) => options.add_client_certificate(cert, key),
        _ => return Err(Status::Usage.because("give both --cert and --key")),
    };
    if let Some(file) = own.source_ca.clone().or(path("ca")) {
        options = options.add_root_certificates(file);
    }
    if url.tls_required() || has_tls {
        // async-nats takes addresses from the greeting before TLS, and would send the login to them.
        options = options.ignore_discovered_servers();
    }
    if let Some(prefix) = text("inbox_prefix") {
        options = options.custom_inbox_prefix(prefix);
    }
    let Some(file) = creds else { return Ok(options) };
    let name = file.to_string_lossy();
    let (name, text) = match inline(&name)? {
        Some(text) => ("creds", Ok(text)),
        None => (
            &*name,
            std::fs::read(&file)
                .and_then(|bytes| text_file::decode(&bytes, Invalid::Refuse).map_err(std::io::Error::other)),
        ),
    };
    text.and_then(|text| with_credentials(options, &text))
        .map_err(|error| Status::Usage.because(error).about(name))
}

fn with_credentials(options: ConnectOptions, text: &str) -> std::io::Result<ConnectOptions> {
    let Credentials { jwt, seed, .. } = Credentials::parse(text).map_err(std::io::Error::other)?;
    // async-nats takes a JWT with its seed only in the form of a file, and accepts no stray white space.
    let block = |content: &str| format!("-----BEGIN-----\n{content}\n-----END-----\n");
    if jwt.is_empty() { Ok(options.nkey(seed)) } else { options.credentials(&(block(&jwt) + &block(&seed))) }
}
