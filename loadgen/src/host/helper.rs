//! This program on the server's host, where it does for a generator what that would do on its own host.
//!
//! The helper owns the servers and the tuner that it starts. It ends them when its input closes or goes
//! silent, so the host is restored without any help from the generator.

use super::channel::{Channel, SILENCE_MAX};
use super::order::{GREETING, Order, Place, VERSION};
use super::{Fingerprint, ProcessUsage, shard_cpu_seconds};
use crate::launcher::{self, ServerProcess};
use crate::parse::parse_address;
use crate::transport::Transport;
use crate::tuning::{Reservation, Tuning};
use crate::{cores, interrupts, metrics};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::IsTerminal;
use std::net::IpAddr;
use std::process::{Command, ExitCode};

/// The servers are dropped first, because the tuner cannot free huge pages that they use.
#[derive(Default)]
struct Helper {
    servers: BTreeMap<u32, ServerProcess>,
    tuner: Option<Reservation>,
    profile: Option<tempfile::TempDir>,
    login_address: Option<IpAddr>,
}

/// `login` has the words of `SSH_CONNECTION`, if ssh has started the helper.
pub fn serve(login: &[String]) -> Result<ExitCode, String> {
    if std::io::stdin().is_terminal() {
        // The terminal of `ssh -tt` would echo the requests, and cut the long ones.
        let set = Command::new("stty").args(["raw", "-echo"]).status();
        set.map_err(|error| format!("cannot run stty ({error}): remove -t from --server-via"))?;
    } else {
        // Behind a prefix such as `ip netns exec`, a signal to the generator's group would reach the helper.
        let _ = rustix::process::setpgid(None, None);
    }
    let channel = Channel::new(std::io::stdin(), std::io::stdout());
    channel.send(format!("{GREETING}{VERSION}"));
    let login_address = login.join(" ").split(' ').nth(2).and_then(|ip| ip.parse().ok());
    let mut helper = Helper { login_address, ..Helper::default() };
    while let Some(line) = channel.receive(SILENCE_MAX, interrupts::caught) {
        let order = serde_json::from_str(&line).map_err(|error| format!("invalid request: {error}"));
        channel.send(json!(order.and_then(|order| helper.answer(order))).to_string());
    }
    Ok(ExitCode::SUCCESS)
}

impl Helper {
    fn answer(&mut self, order: Order) -> Result<Value, String> {
        Ok(match order {
            Order::Place => json!(Place::here(self.login_address)),
            Order::Start(launch) => {
                let server = ServerProcess::start(&launch)?;
                let server = self.servers.entry(server.pid()).insert_entry(server).into_mut();
                json!((server.pid(), server.address().to_string(), server.admin()))
            }
            Order::Stop { pid, at_once } => json!(self.servers.remove(&pid).is_some_and(|mut server| {
                if at_once {
                    server.kill();
                }
                server.stop()
            })),
            Order::Attach { addresses, pids } => {
                let addresses: Result<Vec<_>, _> = addresses.iter().map(|text| parse_address(text)).collect();
                json!(launcher::attach(&addresses?, &pids)?)
            }
            Order::Cores(pids) => json!(cores::of_servers(&pids)),
            Order::Usage(pids) => {
                json!(Vec::from_iter(pids.into_iter().map(|pid| ProcessUsage::read(pid).ok())))
            }
            Order::ShardTimes(pid) => json!(shard_cpu_seconds(pid)),
            Order::Fingerprint(pid) => json!(Fingerprint::of_server(pid)),
            Order::Http { address, request } => {
                json!(metrics::exchange(address, &Transport::default(), &request)?)
            }
            Order::Reserve(tuning, text) => self.reserve(tuning, text)?,
            Order::Switch(is_on) => json!(self.tuner.as_ref().ok_or("no tuner is running")?.switch(is_on)?),
            Order::Release => {
                (self.tuner, self.profile) = (None, None);
                Value::Null
            }
        })
    }

    fn reserve(&mut self, mut tuning: Tuning, text: Option<String>) -> Result<Value, String> {
        // Where this host has the same file, the files that it includes are beside it.
        if let Some((path, text)) = tuning.profile.as_mut().zip(text)
            && !fs::read_to_string(&path).is_ok_and(|own| own == text)
        {
            let failed = |error| format!("cannot save the profile: {error}");
            let folder = self.profile.insert(tempfile::TempDir::with_prefix("ringbolt-").map_err(failed)?);
            *path = format!("{}/{}", folder.path().display(), path.rsplit('/').next().unwrap_or_default());
            fs::write(path, text).map_err(failed)?;
        }
        Ok(json!(self.tuner.insert(Reservation::new(None, &tuning)?).preview))
    }
}
