//! `--server-via`: the generator's end of the connection to the server's host.
//!
//! The prefix runs once, with the single argument `sh`, which means the same to ssh and to `ip netns exec`.
//! That shell starts this program there as a helper. Everything else goes through the standard input, so no
//! argument needs quoting, no secret shows in a process list, and a password prompt comes only once.

use super::channel::{Channel, SILENCE_MAX};
use super::order::{GREETING, Order, Place, VERSION};
use super::route_source;
use crate::interrupts;
use ringbolt_ring::Backend;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::net::IpAddr;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Enough to type a password.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub struct Link {
    child: Child,
    /// `None` once the connection is lost.
    channel: Mutex<Option<Channel>>,
    place: Place,
}

impl Link {
    pub fn open(prefix: &str) -> Result<Link, String> {
        // The prefix stays in the terminal's process group, where ssh can ask for a password. It ignores
        // Ctrl-C, because the run still needs it to end in order.
        let mut command = Command::new("sh");
        command.args(["-c", &format!("trap '' INT TERM HUP; exec env {prefix} sh")]);
        let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = started.map_err(|error| format!("cannot run --server-via: {error}"))?;
        let (input, output) = child.stdout.take().zip(child.stdin.take()).expect("they are piped");
        let channel = Channel::new(input, output);
        channel.send(start_helper());
        let mut link = Link { child, channel: Mutex::new(None), place: Place::default() };
        // A login may print a banner.
        let mut lines = std::iter::from_fn(|| channel.receive(LOGIN_TIME_MAX, interrupts::caught));
        let version = lines.find_map(|line| Some(line.split_once(GREETING)?.1.to_owned()));
        interrupts::check()?;
        if version.as_deref() != Some(VERSION) {
            return Err(format!(
                "--server-via did not start ringbolt-loadgen {VERSION} on the server's host{}: check that \
                 `{prefix} ringbolt-loadgen --version` prints that version",
                version.map_or(String::new(), |other| format!(", which has {other:?}"))
            ));
        }
        link.channel = Mutex::new(Some(channel));
        link.place = link.ask(&Order::Place)?;
        Ok(link)
    }

    pub fn ask<T: DeserializeOwned>(&self, order: &impl Serialize) -> Result<T, String> {
        let line = serde_json::to_string(order).map_err(|error| error.to_string())?;
        let mut channel = self.channel.lock().unwrap_or_else(PoisonError::into_inner);
        let answer = channel.as_ref().and_then(|channel| {
            channel.send(line);
            channel.receive(SILENCE_MAX, || false)
        });
        let Some(answer) = answer else {
            *channel = None;
            return Err(format!(
                "lost the connection to the server's host, which undoes the run's changes within \
                 {SILENCE_MAX:?}"
            ));
        };
        serde_json::from_str::<Result<T, String>>(&answer)
            .map_err(|error| format!("the server's host sent an invalid answer: {error}"))?
            .map_err(|error| format!("on the server's host: {error}"))
    }

    /// Whether the helper's process ids are those of this host, as behind `ip netns exec`.
    pub fn shares_processes(&self) -> bool {
        self.place.processes == Place::here().processes
    }

    /// The address of the server's host that the generator most likely reaches.
    pub fn server_ip(&self) -> Result<IpAddr, String> {
        if self.place.network == Place::here().network {
            return Ok([127, 0, 0, 1].into());
        }
        // Bridges of containers have the same address on many hosts.
        let closeness = |&ip: &IpAddr| match (ip, route_source(ip).filter(|source| *source != ip)?) {
            (IpAddr::V4(there), IpAddr::V4(here)) => {
                Some(((there.to_bits() ^ here.to_bits()).leading_zeros(), ip))
            }
            _ => None,
        };
        let nearest = || self.place.addresses.iter().filter_map(closeness).max().map(|(_, ip)| ip);
        self.place.login_address.or_else(nearest).ok_or_else(|| {
            "no address of the server's host has a route from here: name one with --server-ip".to_owned()
        })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.channel.get_mut().unwrap_or_else(PoisonError::into_inner).iter_mut().for_each(Channel::close);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A line for the shell. The helper is its child, so that killing the prefix does not kill the helper.
fn start_helper() -> String {
    let own = std::env::current_exe().unwrap_or_default().to_string_lossy().replace('\'', r"'\''");
    let forced = Backend::CHOICES.into_iter().find(|(_, io)| *io == Backend::forced());
    let io = forced.map_or("auto", |(name, _)| name);
    format!("p='{own}'; [ -x \"$p\" ] || p=ringbolt-loadgen; \"$p\" fleet --server-host --io {io}; exit")
}
