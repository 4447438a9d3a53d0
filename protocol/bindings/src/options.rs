//! Options given as text, so that a new option does not change the C ABI.

use ringbolt_client::{ConnectOptions, Credentials, Error, Result, SlowConsumer, Subscribe};
use std::fmt::Display;
use std::time::Duration;

/// The fields besides `inner` are those that `ConnectOptions` takes in pairs or cannot unset.
#[derive(Clone, Default)]
pub struct Options {
    inner: ConnectOptions,
    login: Credentials,
    credentials_file: Option<String>,
    token_file: Option<String>,
    cert_file: Option<String>,
    key_file: Option<String>,
    delay_min: Option<Duration>,
    delay_max: Option<Duration>,
    retry_on_initial_connect: bool,
    retain_servers_order: bool,
    ignore_discovered_servers: bool,
}

impl Options {
    /// Leaves the options unchanged after an error.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let invalid = |expected| Error::Invalid(format!("{name} must be {expected}, not {value:?}"));
        let flag = || value.parse().map_err(|_| invalid("true or false"));
        let bytes = || value.parse().map_err(|_| invalid("a number of bytes"));
        let count = || value.parse::<u32>().map_err(|_| invalid("a whole number"));
        let time = || duration(value).ok_or_else(|| invalid("seconds, or a duration such as 250ms"));
        let inner = self.inner.clone();
        match name {
            "name" => self.inner = inner.name(value),
            "user" => self.login.user = value.into(),
            "password" => self.login.password = value.into(),
            "token" => self.login.token = value.into(),
            "nkey" => self.login.seed = value.into(),
            "jwt" => self.login.jwt = value.into(),
            "credentials" => {
                Credentials { jwt: self.login.jwt, seed: self.login.seed, .. } = Credentials::parse(value)?;
            }
            "credentials_file" => self.credentials_file = Some(value.into()),
            "token_file" => self.token_file = Some(value.into()),
            "require_tls" => self.inner = inner.require_tls(flag()?),
            "tls_ca_file" => self.inner = inner.add_root_certificates(value),
            "tls_cert_file" => self.cert_file = Some(value.into()),
            "tls_key_file" => self.key_file = Some(value.into()),
            "tls_server_name" => self.inner = inner.tls_server_name(value),
            "connection_timeout" => self.inner = inner.connection_timeout(time()?),
            "request_timeout" => self.inner = inner.request_timeout(time()?),
            "ping_interval" => self.inner = inner.ping_interval(time()?),
            "max_reconnects" => self.inner = inner.max_reconnects(count()?),
            "reconnect_delay_min" => self.delay_min = Some(time()?),
            "reconnect_delay_max" => self.delay_max = Some(time()?),
            "retry_on_initial_connect" => self.retry_on_initial_connect = flag()?,
            "retain_servers_order" => self.retain_servers_order = flag()?,
            "ignore_discovered_servers" => self.ignore_discovered_servers = flag()?,
            "inbox_prefix" => self.inner = inner.custom_inbox_prefix(value),
            "send_buffer_bytes" => self.inner = inner.send_buffer_bytes(bytes()?),
            "receive_buffer_bytes" => self.inner = inner.receive_buffer_bytes(bytes()?),
            "batching" => self.inner = inner.batching(flag()?),
            "spin" => self.inner = inner.spin(time()?),
            _ => return Err(Error::Invalid(format!("unknown connection option {name:?}"))),
        }
        Ok(())
    }

    pub fn build(self) -> Result<ConnectOptions> {
        let Credentials { user, password, token, jwt, seed } = self.login;
        let mut options = self.inner.user_and_password(user, password).token(token).jwt(jwt, seed);
        options = match (self.cert_file, self.key_file) {
            (None, None) => options,
            (Some(certificate), Some(key)) => options.add_client_certificate(certificate, key),
            _ => return Err(Error::Invalid("set both tls_cert_file and tls_key_file, or neither".into())),
        };
        options = match (self.credentials_file, self.token_file) {
            (None, None) => options,
            (Some(path), None) => options.credentials_file(path),
            (None, Some(path)) => options.token_file(path),
            _ => return Err(Error::Invalid("set either credentials_file or token_file, not both".into())),
        };
        if let Some(given) = self.delay_min.or(self.delay_max) {
            options = options.reconnect_delay(
                self.delay_min.unwrap_or(given.min(Duration::from_millis(50))),
                self.delay_max.unwrap_or(given.max(Duration::from_secs(5))),
            );
        }
        if self.retry_on_initial_connect {
            options = options.retry_on_initial_connect();
        }
        if self.retain_servers_order {
            options = options.retain_servers_order();
        }
        if self.ignore_discovered_servers {
            options = options.ignore_discovered_servers();
        }
        Ok(options)
    }
}

pub fn subscription(pattern: &str, group: Option<&str>, slow_consumer: Option<&str>) -> Result<Subscribe> {
    const POLICIES: [(&str, SlowConsumer); 4] = [
        ("disconnect", SlowConsumer::Disconnect),
        ("drop-oldest", SlowConsumer::DropOldest),
        ("drop-newest", SlowConsumer::DropNewest),
        ("pause-publisher", SlowConsumer::PausePublisher),
    ];
    let mut subscribe = Subscribe::new(pattern);
    if let Some(group) = group {
        subscribe = subscribe.queue_group(group);
    }
    if let Some(policy) = slow_consumer {
        subscribe = subscribe.slow_consumer(choose("slow_consumer", policy, &POLICIES)?);
    }
    Ok(subscribe)
}

/// Looks up the value of an option that has a fixed set of choices.
pub fn choose<K: PartialEq + Display, T: Copy>(option: &str, given: K, choices: &[(K, T)]) -> Result<T> {
    choices.iter().find(|(key, _)| *key == given).map(|&(_, value)| value).ok_or_else(|| {
        let keys: Vec<_> = choices.iter().map(|(key, _)| key.to_string()).collect();
        Error::Invalid(format!("{option} must be one of {}, not '{given}'", keys.join(", ")))
    })
}

pub fn duration(text: &str) -> Option<Duration> {
    match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => humantime::parse_duration(text).ok(),
    }
}
