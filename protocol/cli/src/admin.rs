//! A client of the admin API, and its flags.

use crate::failure::{Failure, Result, Status};
use crate::secret_files::{https_config, token};
use clap::Args;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ringbolt_commands::local_admin::{self, LINK_PATH, RESPONSE_BYTES_MAX};
use serde_json::Value;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use ureq::http::{Request, Uri};

pub const DEFAULT_ADMIN: &str = "127.0.0.1:9090";
/// The table of tasks, which has payloads, and the prefix of its further routes.
pub const TASKS: &str = "/overview/tasks";
/// The tables under `/overview` that a reader may see.
pub const TABLES: [&str; 13] = [
    "connections",
    "shards",
    "subjects",
    "drops",
    "streams",
    "consumers",
    "queues",
    "dead-letters",
    "nodes",
    "agents",
    "closed",
    "stalls",
    "hints",
];
pub const NO_TOKEN: &str =
    "authentication required: give --admin-token-file, or use sudo on the server's host";
/// The answer of a server that listens but is still recovering its streams. It has not acted on the request.
const STARTING: &str = "the server is starting";
const IN_FRAGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Args, Default)]
#[command(next_help_heading = "Admin API")]
pub struct AdminFlags {
    /// Admin listener: [https://]HOST:PORT[/BASE_PATH]
    #[arg(long, value_name = "URL", default_value = DEFAULT_ADMIN)]
    #[arg(env = "RINGBOLT_ADMIN", hide_env_values = true)]
    pub admin: String,
    /// File with the token of a reader or an administrator
    #[arg(long, value_name = "FILE", env = "RINGBOLT_ADMIN_TOKEN_FILE", hide_env_values = true)]
    pub admin_token_file: Option<PathBuf>,
    /// Use HTTPS and trust these CA certificates
    #[arg(long, value_name = "FILE")]
    pub admin_ca: Option<PathBuf>,
    /// Use HTTPS and present this client certificate
    #[arg(long, value_name = "FILE", requires = "admin_key")]
    pub admin_cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "admin_cert")]
    pub admin_key: Option<PathBuf>,
}

#[derive(Clone)]
pub struct Admin {
    pub url: String,
    pub has_credentials: bool,
    /// Read for each request, so that the token can be rotated.
    token_file: Option<PathBuf>,
    agent: ureq::Agent,
    timeout: Duration,
}

impl AdminFlags {
    pub fn client(&self, timeout: Duration) -> Result<Admin> {
        let (url, token_file) = (self.url()?, self.admin_token_file.clone());
        token_file.as_deref().map(token).transpose()?;
        let mut config = ureq::Agent::config_builder().timeout_global(Some(timeout));
        if url.starts_with("https") {
            let own = self.admin_cert.as_deref().zip(self.admin_key.as_deref());
            config = config.tls_config(https_config(self.admin_ca.as_deref(), own)?);
        }
        let agent = config.http_status_as_error(false).max_redirects(0).proxy(None).build().into();
        Ok(Admin {
            url,
            has_credentials: token_file.is_some() || self.admin_cert.is_some(),
            token_file,
            agent,
            timeout,
        })
    }

    fn url(&self) -> Result<String> {
        let invalid = |problem: &str| Status::Usage.because(format!("--admin {}: {problem}", self.admin));
        let has_tls = self.admin_ca.is_some() || self.admin_cert.is_some();
        let default = if has_tls { "https" } else { "http" };
        let (scheme, rest) = self.admin.split_once("://").unwrap_or((default, &self.admin));
        let url = format!("{scheme}://{}", rest.trim_end_matches('/'));
        let is_plain = ["http", "https"].contains(&scheme) && !rest.contains(['?', '#', '@']);
        let parsed = url.parse::<Uri>().ok().filter(|_| is_plain);
        let host =
            parsed.as_ref().and_then(Uri::host).ok_or_else(|| invalid("expected [https://]HOST:PORT"))?;
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_local = host == "localhost" || address.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified());
        match scheme {
            "http" if has_tls => Err(invalid("certificates need https://")),
            "http" if self.admin_token_file.is_some() && !is_local && rest == self.admin => {
                Err(invalid("write https://, or http:// to send the token unencrypted"))
            }
            _ => Ok(url),
        }
    }
}

impl Admin {
    pub fn get(&self, path: &str, query: &Value) -> Result<Value> {
        self.request("GET", path, query)
    }

    /// `query` is an object. Its members that are not null become the query parameters.
    pub fn request(&self, method: &str, path: &str, query: &Value) -> Result<Value> {
        let mut encoded = form_urlencoded::Serializer::new(String::new());
        for (key, value) in query.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
            encoded.append_pair(key, &value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        }
        self.send(method, &format!("{path}?{}", encoded.finish()))
    }

    /// `target` is a path with a URL-encoded query. Waits up to the timeout for a server that is starting.
    pub fn send(&self, method: &str, target: &str) -> Result<Value> {
        let start = Instant::now();
        loop {
            match self.send_once(method, target) {
                Err(failure) if failure.message == STARTING && start.elapsed() < self.timeout => {
                    std::thread::sleep(RETRY_DELAY);
                }
                result => return result,
            }
        }
    }

    /// The link that opens the live page with this caller's rights.
    pub fn live_link(&self) -> Result<String> {
        if !self.has_credentials {
            return Ok(self.send("GET", LINK_PATH)?["url"].as_str().unwrap_or_default().to_owned());
        }
        self.send("GET", "/overview")?;
        let token = self.token_file.as_deref().map(token).transpose()?;
        let encoded = token.map(|token| format!("#token={}", utf8_percent_encode(&token, IN_FRAGMENT)));
        Ok(format!("{}/live{}", self.url, encoded.unwrap_or_default()))
    }

    /// The socket on which a server of this host takes root and its own user for administrators, and the base
    /// path. Whoever gives credentials gets only their rights.
    fn local_socket(&self) -> Option<(UnixStream, String)> {
        let url = self.url.parse::<Uri>().ok().filter(|_| !self.has_credentials)?;
        let hosts: Vec<IpAddr> = match url.host()?.trim_matches(['[', ']']) {
            "localhost" => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
            host => vec![host.parse().ok()?],
        };
        let port = url.port_u16()?;
        let socket =
            hosts.into_iter().find_map(|host| local_admin::connect_as_owner(SocketAddr::new(host, port)));
        Some((socket?, url.path().trim_end_matches('/').to_owned()))
    }

    /// Returns the status and the body.
    fn exchange(&self, method: &str, target: &str) -> Result<(u16, Vec<u8>)> {
        if let Some((socket, base)) = self.local_socket() {
            let response = local_admin::exchange(socket, method, &format!("{base}{target}"), self.timeout);
            let parts = response.and_then(|response| {
                let (status, body) = local_admin::split(&response).ok_or(ErrorKind::UnexpectedEof)?;
                Ok((status, body.to_vec()))
            });
            return parts.map_err(|error| match error.kind() {
                ErrorKind::WouldBlock => self.unreachable(&ureq::Error::Timeout(ureq::Timeout::Global)),
                _ => self.unreachable(&error.into()),
            });
        }
        let url = format!("{}{target}", self.url);
        let mut request = Request::builder().method(method).uri(url).header("Ringbolt-Admin", "1");
        if let Some(file) = &self.token_file {
            request = request.header("Authorization", format!("Bearer {}", token(file)?));
        }
        let request =
            request.header("Content-Length", 0).body(()).map_err(|error| Status::Usage.because(error))?;
        let mut response = self.agent.run(request).map_err(|error| self.unreachable(&error))?;
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        Ok((response.status().as_u16(), body.map_err(|error| self.unreachable(&error))?))
    }

    fn send_once(&self, method: &str, target: &str) -> Result<Value> {
        let (status, body) = self.exchange(method, target)?;
        let text: String = String::from_utf8_lossy(&body).trim().chars().take(500).collect();
        let foreign = || Status::Failed.because("not the admin API of a current ringbolt").about(&self.url);
        let denied = |problem: &str| Err(Status::Connection.because(problem).about(&self.url));
        match status {
            200 => serde_json::from_slice(&body).map_err(|_| foreign()),
            400 => Err(Status::Usage.because(text)),
            401 if self.has_credentials => denied("the credentials were not accepted"),
            401 => denied(NO_TOKEN),
            403 if target.starts_with(TASKS) => denied(&text),
            404 if target.starts_with(TASKS) && !text.starts_with("not found") => {
                Err(Status::NotFound.because(text))
            }
            404 if target.starts_with("/overview") || target == LINK_PATH => Err(foreign()),
            404 if target.starts_with("/dead-letters") => Err(Status::NotFound.because(text)),
            _ => Err(Status::Failed.because(text)),
        }
    }

    fn unreachable(&self, error: &ureq::Error) -> Failure {
        let failure = match error {
            ureq::Error::Timeout(_) => Status::Timeout.because("no response in time"),
            _ => Status::Connection.because(format!("{error} (is the server running, and --admin correct?)")),
        };
        failure.about(&self.url)
    }
}
