//! The connection flags.

use crate::failure::{Result, Status};
use crate::input::duration;
use crate::secret_files::{inline, token};
use clap::Args;
use ringbolt_client::ConnectOptions;
use std::path::PathBuf;
use std::time::Duration;

pub const DEFAULT_SERVER: &str = "127.0.0.1:7700";
pub const TOKEN_FILE_ALONE: &str = "give --token-file without --user, --token and --creds";

#[derive(Args)]
#[command(next_help_heading = "Connection")]
pub struct Flags {
    /// Native listeners, separated by commas: [tls://]HOST:PORT, unix://PATH or shm://PATH
    #[arg(short, long, global = true, value_name = "URLS", default_value = DEFAULT_SERVER)]
    #[arg(env = "RINGBOLT_URL", hide_env_values = true)]
    pub server: String,
    /// User name
    #[arg(long, global = true, env = "RINGBOLT_USER", hide_env_values = true)]
    pub user: Option<String>,
    /// Password; the variable keeps it out of the process list
    #[arg(long, global = true, env = "RINGBOLT_PASSWORD", hide_env_values = true)]
    pub password: Option<String>,
    /// Token
    #[arg(long, global = true, env = "RINGBOLT_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// File with a token, which is read again before the token expires and at each reconnect
    #[arg(long, global = true, value_name = "FILE", env = "RINGBOLT_TOKEN_FILE", hide_env_values = true)]
    pub token_file: Option<PathBuf>,
    /// Credentials file or NKey seed file
    #[arg(long, global = true, value_name = "FILE", env = "RINGBOLT_CREDS", hide_env_values = true)]
    pub creds: Option<PathBuf>,
    /// Use TLS and trust these CA certificates
    #[arg(long, global = true, value_name = "FILE", env = "RINGBOLT_CA", hide_env_values = true)]
    pub ca: Option<PathBuf>,
    /// Use TLS and present this client certificate
    #[arg(long, global = true, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long = "key", global = true, value_name = "FILE")]
    pub cert_key: Option<PathBuf>,
    /// Start reply subjects with this instead of _INBOX
    #[arg(long, global = true, value_name = "PREFIX")]
    pub inbox_prefix: Option<String>,
    /// How long to wait for the connection and for each reply
    #[arg(long, global = true, value_name = "TIME", default_value = "5s", value_parser = duration)]
    pub timeout: Duration,
    /// A user JWT and its seed. This and the fields below come only from a context.
    #[arg(skip)]
    pub jwt: Option<(String, String)>,
    /// A token that may accompany any other login.
    #[arg(skip)]
    pub saved_token: Option<String>,
    /// Use TLS, even with `nats://` addresses.
    #[arg(skip)]
    pub tls: bool,
    /// The NATS listener starts with the TLS handshake.
    #[arg(skip)]
    pub tls_first: bool,
}

impl Flags {
    /// Checks the combinations itself, because clap does not relate global flags across subcommands.
    pub fn options(&self) -> Result<ConnectOptions> {
        let options = ConnectOptions::new().name("ringbolt").connection_timeout(self.timeout);
        let mut options = options.request_timeout(self.timeout).require_tls(self.tls || self.tls_first);
        options = match (&self.user, &self.password, &self.token) {
            (None, None, None) => options,
            (Some(user), Some(password), None) => options.user_and_password(user, password),
            (None, None, Some(token)) => options.token(token),
            _ => return Err(Status::Usage.because("give either --user with --password, or --token")),
        };
        options = match (&self.cert, &self.cert_key) {
            (None, None) => options,
            (Some(cert), Some(key)) => options.require_tls(true).add_client_certificate(cert, key),
            _ => return Err(Status::Usage.because("give both --cert and --key")),
        };
        if let Some(file) = &self.ca {
            options = options.require_tls(true).add_root_certificates(file);
        }
        if let Some(file) = &self.creds {
            options = match inline(&file.to_string_lossy()).map_err(|failure| failure.about("creds"))? {
                Some(text) => options.credentials(&text)?,
                None => options.credentials_file(file),
            };
        }
        if let Some(file) = &self.token_file {
            if self.user.is_some() || self.token.is_some() || self.creds.is_some() {
                return Err(Status::Usage.because(TOKEN_FILE_ALONE));
            }
            // `ringbolt-mcp` connects only when a tool needs it, which is late for a wrong path.
            token(file)?;
            options = options.token_file(file);
        }
        if let Some(token) = &self.saved_token {
            options = options.token(token);
        }
        if let Some((jwt, seed)) = &self.jwt {
            options = options.jwt(jwt, seed);
        }
        if let Some(prefix) = &self.inbox_prefix {
            options = options.custom_inbox_prefix(prefix);
        }
        Ok(options)
    }
}
