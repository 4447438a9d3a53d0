//! Connection options and their defaults.

use crate::credentials::Credentials;
use crate::error::{Error, Result};
use ringbolt_protocol::subject::Subject;
use ringbolt_protocol::text_file::{self, Invalid};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

type Provider = Arc<dyn Fn() -> Result<Credentials> + Send + Sync>;

/// Options for a [`Client`](crate::Client) or a [`Connection`](crate::Connection).
#[derive(Clone)]
#[must_use]
pub struct ConnectOptions {
    pub(crate) name: String,
    pub(crate) credentials: Credentials,
    pub(crate) provider: Option<Provider>,
    pub(crate) require_tls: bool,
    pub(crate) root_certificates: Vec<PathBuf>,
    pub(crate) client_certificate: Option<(PathBuf, PathBuf)>,
    pub(crate) tls_server_name: Option<String>,
    pub(crate) connection_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) ping_interval: Duration,
    pub(crate) max_reconnects: Option<u32>,
    pub(crate) reconnect_delay: (Duration, Duration),
    pub(crate) retry_on_initial_connect: bool,
    pub(crate) retain_servers_order: bool,
    pub(crate) ignore_discovered_servers: bool,
    pub(crate) inbox_prefix: String,
    pub(crate) send_buffer_bytes: usize,
    pub(crate) receive_buffer_bytes: usize,
    pub(crate) batching: bool,
    pub(crate) spin: Option<Duration>,
    pub(crate) loan_slots: (u32, u32),
}

impl Default for ConnectOptions {
    fn default() -> Self {
        ConnectOptions {
            name: String::new(),
            credentials: Credentials::default(),
            provider: None,
            require_tls: false,
            root_certificates: Vec::new(),
            client_certificate: None,
            tls_server_name: None,
            connection_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(10),
            ping_interval: Duration::from_secs(10),
            max_reconnects: None,
            reconnect_delay: (Duration::from_millis(50), Duration::from_secs(5)),
            retry_on_initial_connect: false,
            retain_servers_order: false,
            ignore_discovered_servers: false,
            inbox_prefix: "_INBOX".into(),
            send_buffer_bytes: 8 << 20,
            receive_buffer_bytes: 64 << 20,
            batching: true,
            spin: None,
            loan_slots: (0, 0),
        }
    }
}

impl ConnectOptions {
    pub fn new() -> Self {
        Self::default()
    }

    /// Names the client in the server's log and monitoring pages.
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }

    pub fn user_and_password(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        (self.credentials.user, self.credentials.password) = (user.into(), password.into());
        self
    }

    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.credentials.token = token.into();
        self
    }

    pub fn nkey(mut self, seed: impl Into<String>) -> Self {
        self.credentials.seed = seed.into();
        self
    }

    /// Logs in with a user JWT. The seed is empty for a bearer token.
    pub fn jwt(mut self, jwt: impl Into<String>, seed: impl Into<String>) -> Self {
        self.credentials.jwt = jwt.into();
        self.nkey(seed)
    }

    /// Logs in with the contents of a `.creds` file or a seed file.
    pub fn credentials(self, text: &str) -> Result<Self> {
        Credentials::parse(text).map(|parsed| self.jwt(parsed.jwt, parsed.seed))
    }

    /// Uses a `.creds` file or a seed file as the [provider](Self::credentials_provider).
    pub fn credentials_file(self, path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        self.credentials_provider(move || {
            let invalid = |error: &dyn fmt::Display| Error::Invalid(format!("{}: {error}", path.display()));
            let bytes = std::fs::read(&path).map_err(|error| invalid(&error))?;
            let text = text_file::decode(&bytes, Invalid::Refuse).map_err(|error| invalid(&error))?;
            Credentials::parse(&text).map_err(|error| invalid(&error))
        })
    }

    /// Uses a file with a token, such as one of OpenID Connect, as the
    /// [provider](Self::credentials_provider).
    pub fn token_file(self, path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        self.credentials_provider(move || {
            let invalid = |error: &dyn fmt::Display| Error::Invalid(format!("{}: {error}", path.display()));
            let bytes = std::fs::read(&path).map_err(|error| invalid(&error))?;
            let token = text_file::token(&bytes).map_err(|error| invalid(&error))?;
            Ok(Credentials { token, ..Credentials::default() })
        })
    }

    /// Asks a function for credentials at each connection attempt, and renews them in place before they
    /// expire. The function must return quickly and must not use the client.
    pub fn credentials_provider(self, get: impl Fn() -> Result<Credentials> + Send + Sync + 'static) -> Self {
        Self { provider: Some(Arc::new(get)), ..self }
    }

    /// Uses TLS for all TCP addresses. The other TLS options imply this, and so does one `tls://` address.
    pub fn require_tls(self, require_tls: bool) -> Self {
        Self { require_tls, ..self }
    }

    /// Trusts the CA certificates in a PEM file instead of the system's.
    pub fn add_root_certificates(mut self, path: impl Into<PathBuf>) -> Self {
        self.root_certificates.push(path.into());
        self
    }

    /// Presents a certificate. The PEM files are read again at each connection attempt.
    pub fn add_client_certificate(self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { client_certificate: Some((certificate.into(), key.into())), ..self }
    }

    /// Verifies server certificates against this name instead of the address.
    pub fn tls_server_name(self, name: impl Into<String>) -> Self {
        Self { tls_server_name: Some(name.into()), ..self }
    }

    /// Limits one connection attempt, including the login. The default is 5 s.
    pub fn connection_timeout(self, connection_timeout: Duration) -> Self {
        Self { connection_timeout, ..self }
    }

    /// Limits requests, subscribing and flushing. The default is 10 s.
    pub fn request_timeout(self, request_timeout: Duration) -> Self {
        Self { request_timeout, ..self }
    }

    /// The client reconnects after two unanswered pings. The default interval is 10 s. While the server has
    /// paused the client, it waits two of the server's ping intervals longer.
    ///
    /// A client without subscriptions also pings when a request times out or its process has not run for
    /// about 20 s. It then reconnects if nothing arrives for 2.5 s, plus a second for each 16 KiB that it has
    /// sent and the server has not confirmed.
    pub fn ping_interval(self, ping_interval: Duration) -> Self {
        Self { ping_interval, ..self }
    }

    /// Closes the client after this many failed attempts in a row. The default is no limit.
    pub fn max_reconnects(self, attempts: impl Into<Option<u32>>) -> Self {
        Self { max_reconnects: attempts.into(), ..self }
    }

    /// Each round of attempts waits a random time up to a bound that doubles from `min` to `max`. The
    /// defaults are 50 ms and 5 s.
    pub fn reconnect_delay(self, min: Duration, max: Duration) -> Self {
        Self { reconnect_delay: (min, max), ..self }
    }

    /// Makes connecting wait for a server, instead of failing after one attempt per address.
    pub fn retry_on_initial_connect(self) -> Self {
        Self { retry_on_initial_connect: true, ..self }
    }

    /// Tries addresses in the given order. By default, local sockets come first and the rest is shuffled.
    pub fn retain_servers_order(self) -> Self {
        Self { retain_servers_order: true, ..self }
    }

    /// Does not use the addresses that a cluster advertises.
    pub fn ignore_discovered_servers(self) -> Self {
        Self { ignore_discovered_servers: true, ..self }
    }

    /// Replaces `_INBOX` in reply subjects.
    pub fn custom_inbox_prefix(self, prefix: impl Into<String>) -> Self {
        Self { inbox_prefix: prefix.into(), ..self }
    }

    /// Limits unsent data, which one message may exceed. The default is 8 MiB.
    pub fn send_buffer_bytes(self, send_buffer_bytes: usize) -> Self {
        Self { send_buffer_bytes, ..self }
    }

    /// Limits the unread messages of each subscriber, or of a whole `Connection`. The default is 64 MiB.
    pub fn receive_buffer_bytes(self, receive_buffer_bytes: usize) -> Self {
        Self { receive_buffer_bytes, ..self }
    }

    /// Whether buffered publishes to one subject share a frame. This adds no delay and is on by default.
    pub fn batching(self, batching: bool) -> Self {
        Self { batching, ..self }
    }

    /// How long to poll for input before sleeping. The default is 50 µs for a `Connection` over shared
    /// memory, and otherwise 0.
    pub fn spin(self, time: Duration) -> Self {
        Self { spin: Some(time), ..self }
    }

    /// Reserves shared memory for [`Connection::loan`](crate::Connection::loan): up to 64 slots and 16 MiB.
    pub fn loan_slots(self, slots: u32, slot_bytes: u32) -> Self {
        Self { loan_slots: (slots, slot_bytes), ..self }
    }

    pub(crate) fn wants_tls(&self) -> bool {
        self.require_tls
            || !self.root_certificates.is_empty()
            || self.client_certificate.is_some()
            || self.tls_server_name.is_some()
    }

    pub(crate) fn check(&self) -> Result<()> {
        let zeros = [
            ("connection_timeout", self.connection_timeout.is_zero()),
            ("request_timeout", self.request_timeout.is_zero()),
            ("ping_interval", self.ping_interval.is_zero()),
            ("reconnect_delay", self.reconnect_delay.0.is_zero()),
            ("send_buffer_bytes", self.send_buffer_bytes == 0),
            ("receive_buffer_bytes", self.receive_buffer_bytes == 0),
        ];
        if let Some((name, _)) = zeros.iter().find(|(_, is_zero)| *is_zero) {
            return Err(Error::Invalid(format!("{name} must be greater than 0")));
        }
        if self.reconnect_delay.0 > self.reconnect_delay.1 {
            return Err(Error::Invalid("the minimum reconnect_delay exceeds the maximum".into()));
        }
        let prefix = &self.inbox_prefix;
        Subject::new(format!("{prefix}.{0}.{0}", u64::MAX).as_bytes())
            .map_err(|error| Error::Invalid(format!("invalid inbox prefix {prefix:?}: {error}")))?;
        self.credentials.key().map(drop)
    }
}

impl fmt::Debug for ConnectOptions {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ConnectOptions").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Adds a caller's duration, which may be `Duration::MAX`, without overflow.
#[inline]
pub(crate) fn after(now: Instant, duration: Duration) -> Instant {
    now + duration.min(Duration::from_secs(u32::MAX.into()))
}
