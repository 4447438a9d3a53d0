//! The flags that reach a server's host and its admin listener. Every kind of run has them.

use crate::files::read_file;
use crate::metrics::AdminAccess;
use crate::remote::Via;
use crate::transport::Transport;
use crate::trial::Trial;
use ringbolt_protocol::text_file;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;

#[derive(clap::Args, Clone, Debug)]
pub struct RemoteArgs {
    /// Command prefix that reaches the server's host, such as 'ssh HOST'. The server is started, tuned and
    /// measured there, by the ringbolt-loadgen of that host
    #[arg(long, value_name = "PREFIX", help_heading = "Server")]
    pub server_via: Option<String>,
    /// Address on which a server that --server-via starts accepts the generator [default: the
    /// address that ssh has reached, or else the nearest one]
    #[arg(long, value_name = "IP", help_heading = "Server")]
    #[arg(requires = "server_via", conflicts_with = "address")]
    pub server_ip: Option<IpAddr>,
    /// Admin listener of the server at --address, which reports its CPU time, the work of each shard and
    /// where its connections are. With --server-via, a loopback address is that of the server's host
    #[arg(long, value_name = "[https://]HOST:PORT", requires = "address", help_heading = "Server")]
    pub admin: Option<String>,
    /// File with a bearer token for --admin; read-only access is enough
    #[arg(long, value_name = "FILE", requires = "admin", help_heading = "Server")]
    pub admin_token_file: Option<PathBuf>,
    /// CA certificates (PEM) used to verify --admin; implies https [default: the run's TLS options]
    #[arg(long, value_name = "FILE", requires = "admin", help_heading = "Server")]
    pub admin_ca: Option<PathBuf>,
}

impl RemoteArgs {
    /// Completes a trial that the other flags describe.
    pub fn apply(&self, mut trial: Trial) -> Result<Trial, String> {
        if let Some(prefix) = self.server_via.clone() {
            if prefix.trim().is_empty() {
                return Err("--server-via is empty: give a command such as 'ssh HOST'".to_owned());
            }
            if trial.server.unix && trial.server.address.is_none() {
                return Err("--unix and --shm do not reach another host: remove --server-via".to_owned());
            }
            trial.remote.via = Some(Arc::new(Via { prefix, ip: self.server_ip, ..Via::default() }));
        }
        let Some(url) = &self.admin else { return Ok(trial) };
        let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
        let host = rest.trim_end_matches('/');
        let address = host.to_socket_addrs().ok().and_then(|mut addresses| addresses.next());
        trial.workload.admin = Some(address.ok_or("--admin is not an address: write [https://]HOST:PORT")?);
        let name = host.rsplit_once(':').map_or(host, |(name, _)| name).trim_matches(['[', ']']);
        let tls = match (scheme, &self.admin_ca) {
            ("" | "http", None) => None,
            ("" | "https", Some(ca)) => Some(crate::secrets::tls(name, Some(ca), None)?),
            ("https", None) => {
                Some(trial.workload.transport.tls.clone().ok_or("--admin with https needs --admin-ca")?)
            }
            _ => return Err(format!("--admin cannot use {scheme}:// here: write https://{host}")),
        };
        trial.remote.admin = AdminAccess {
            transport: Transport { tls, host: host.to_owned(), ..Transport::default() },
            token: self
                .admin_token_file
                .as_deref()
                .map(|path| read_file(path, text_file::token))
                .transpose()?,
        };
        Ok(trial)
    }
}
