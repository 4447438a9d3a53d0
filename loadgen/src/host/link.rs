//! `--server-via`: the generator's end of the connection to the server's host.
//!
//! The prefix starts this program there as a helper, with arguments that mean the same to ssh, to sudo and to
//! `ip netns exec`. Everything else goes through the standard input, so no secret shows in a process list,
//! and the rules of sudo need to allow no shell.

use super::channel::{Channel, SILENCE_MAX};
use super::order::{GREETING, Order, Place, VERSION};
use super::route_source;
use crate::interrupts;
use crate::parse::io_choice;
use crate::words::tell;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::net::IpAddr;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Enough to type a password.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(120);
/// A prefix that has closed its output ends within this time.
const EXIT_TIME_MAX: Duration = Duration::from_secs(1);
/// The status of ssh if it has not reached the host or could not log in.
const EXIT_NO_LOGIN: i32 = 255;

#[derive(Debug)]
pub struct Link {
    child: Child,
    /// `None` once the connection is lost.
    channel: Mutex<Option<Channel>>,
    place: Place,
}

impl Link {
    /// Starts the helper from the path of this program, or else from the `PATH` of its host.
    pub fn open(prefix: &str) -> Result<Link, String> {
        let terminal = stty("-g");
        let own = std::env::current_exe().unwrap_or_default().to_string_lossy().into_owned();
        let mut started = Link::start(prefix, &own);
        // A prefix that has reached its host and ended without a greeting has found no program.
        if let Ok((link, None)) = &mut started
            && let Some(status) = interrupts::await_exit(&mut link.child, EXIT_TIME_MAX)
            && status.code() != Some(EXIT_NO_LOGIN)
        {
            tell("ringbolt-loadgen: trying the ringbolt-loadgen on the PATH of the server's host");
            started = Link::start(prefix, "ringbolt-loadgen");
        }
        // A prefix that was killed at its password prompt has left the echo off.
        if let Some(before) =
            terminal.filter(|before| started.is_err() && stty("-g").as_ref() != Some(before))
        {
            stty(&before);
        }
        let (mut link, version) = started?;
        if version.as_deref() != Some(VERSION) {
            return Err(format!(
                "--server-via did not start ringbolt-loadgen {VERSION} on the server's host{}: check that \
                 `{prefix} ringbolt-loadgen --version` prints that version",
                version.map_or(String::new(), |other| format!(", which has {other:?}"))
            ));
        }
        link.place = link.ask(&Order::Place)?;
        Ok(link)
    }

    /// Also returns the version with which the helper has greeted.
    fn start(prefix: &str, program: &str) -> Result<(Link, Option<String>), String> {
        let arguments = format!("fleet --server-host --io {} --", io_choice());
        // ssh would need quotes around any other path, and sudo would keep them, so a shell has to read it.
        let is_plain = program.chars().all(|letter| letter.is_alphanumeric() || "/._+-".contains(letter));
        let words = if is_plain { &format!("{program} {arguments}") } else { "sh -s" };
        // The prefix stays in the terminal's process group, where ssh can ask for a password. It ignores
        // Ctrl-C, because the run still needs it to end in order. The login shell of ssh expands the
        // variable before sudo can clear it.
        let mut command = Command::new("sh");
        command.args(["-c", &format!("trap '' INT TERM HUP; exec env {prefix} {words} '$SSH_CONNECTION'")]);
        let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = started.map_err(|error| format!("cannot run --server-via: {error}"))?;
        let (input, output) = child.stdout.take().zip(child.stdin.take()).expect("they are piped");
        let channel = Channel::new(input, output);
        if !is_plain {
            channel.send(format!("exec '{}' {arguments} \"$@\"", program.replace('\'', r"'\''")));
        }
        let mut link = Link { child, channel: Mutex::new(None), place: Place::default() };
        // A login may print a banner.
        let mut lines = std::iter::from_fn(|| channel.receive(LOGIN_TIME_MAX, interrupts::caught));
        let version = lines.find_map(|line| Some(line.split_once(GREETING)?.1.to_owned()));
        interrupts::check()?;
        link.channel = Mutex::new(version.is_some().then_some(channel));
        Ok((link, version))
    }

    pub fn ask<T: DeserializeOwned>(&self, order: &Order) -> Result<T, String> {
        let line = serde_json::to_string(order).map_err(|error| error.to_string())?;
        let mut channel = self.channel.lock().unwrap_or_else(PoisonError::into_inner);
        let answer = channel.as_ref().and_then(|channel| {
            channel.send(line);
            // Behind `ssh -tt`, the messages of the helper and of its servers come between the answers.
            let is_answer = |line: &String| line.starts_with(r#"{"Ok":"#) || line.starts_with(r#"{"Err":"#);
            let lines = std::iter::from_fn(|| channel.receive(SILENCE_MAX, || false));
            for line in lines {
                if is_answer(&line) {
                    return Some(line);
                }
                tell(line);
            }
            None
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
        self.place.processes == Place::here(None).processes
    }

    /// The address of the server's host that the generator most likely reaches.
    pub fn server_ip(&self) -> Result<IpAddr, String> {
        let is_here = self.place.network == Place::here(None).network;
        // On another host, a login on loopback has come through a tunnel.
        let login = self.place.login_address.filter(|ip| ip.is_loopback() == is_here);
        if is_here {
            return Ok(login.unwrap_or([127, 0, 0, 1].into()));
        }
        // Bridges of containers have the same address on many hosts.
        let closeness = |&ip: &IpAddr| match (ip, route_source(ip).filter(|source| *source != ip)?) {
            (IpAddr::V4(there), IpAddr::V4(here)) => {
                Some(((there.to_bits() ^ here.to_bits()).leading_zeros(), ip))
            }
            _ => None,
        };
        let nearest = || self.place.addresses.iter().filter_map(closeness).max().map(|(_, ip)| ip);
        login.or_else(nearest).ok_or_else(|| {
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

/// Reads or sets the modes of this program's terminal. `None` if it has none.
fn stty(argument: &str) -> Option<String> {
    let output = Command::new("stty").arg(argument).stdin(File::open("/dev/tty").ok()?).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
