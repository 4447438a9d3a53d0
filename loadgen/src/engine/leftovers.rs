//! Deletes what a run leaves on a server: persistent MQTT sessions, and the streams of its durable groups.
//!
//! That happens in `drop`, so that every way out of a run passes it. A failure is printed and is no error,
//! because the run's results stand without it.

use super::names::Names;
use super::probe::Probe;
use crate::dialect::{Dialect, mqtt};
use crate::interrupts::{self, Guard};
use crate::words::tell;
use crate::workload::Workload;
use ringbolt_ring::Address;
use serde_json::Value;
use std::error::Error;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// Enough for a cluster that has just lost a node to elect a leader.
const PATIENCE: Duration = Duration::from_secs(15);
const REQUEST_TIME_MAX: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(10);
const STREAM_NOT_FOUND: u64 = 10_059;

pub(super) struct Leftovers<'w> {
    workload: &'w Workload,
    address: &'w Address,
    streams: Vec<String>,
    _guard: Guard,
}

impl<'w> Leftovers<'w> {
    /// Drop it after the run's connections have ended.
    pub fn of(workload: &'w Workload, address: &'w Address) -> Leftovers<'w> {
        let streams = Names::durable_streams(workload);
        let same = streams.clone();
        let _guard = interrupts::guard(move || print_removal(&same, "the run was ended at once"));
        Leftovers { workload, address, streams, _guard }
    }

    fn delete_sessions(&self) -> io::Result<()> {
        let (Address::Inet(address), Dialect::MqttSessions) = (self.address, self.workload.dialect) else {
            return Ok(());
        };
        mqtt::session_deletions().try_for_each(|packets| {
            let mut stream = TcpStream::connect_timeout(address, PATIENCE)?;
            stream.set_read_timeout(Some(PATIENCE))?;
            stream.write_all(&packets)?;
            stream.read_exact(&mut [0; 4])
        })
    }

    /// Uses the first node that answers.
    fn delete_streams(&mut self) -> Result<(), Box<dyn Error>> {
        let (dialect, inbox) = (self.workload.dialect, self.workload.inbox(u32::MAX));
        let connect = |(address, transport)| Probe::connect(dialect, address, transport);
        let mut probe =
            self.workload.nodes(self.address).map(connect).find_map(Result::ok).ok_or("no node answers")?;
        while let Some(stream) = self.streams.last() {
            // With an inbox of its own, a late reply cannot pass for that of the next stream.
            let (number, began) = (self.streams.len() as u32, Instant::now());
            let inbox = format!("{inbox}-{number}");
            probe.subscribe(number, &inbox);
            while let Err(reason) = delete_stream(&mut probe, stream, (number, &inbox))? {
                if began.elapsed() > PATIENCE {
                    return Err(reason.into());
                }
            }
            self.streams.pop();
        }
        Ok(())
    }
}

/// The inner error may pass, such as that of a cluster without a leader.
fn delete_stream(
    probe: &mut Probe,
    stream: &str,
    (number, inbox): (u32, &str),
) -> Result<Result<(), String>, Box<dyn Error>> {
    probe.publish(&format!("$JS.API.STREAM.DELETE.{stream}"), Some(inbox), &[]);
    let (began, mut reason) = (Instant::now(), "the server does not answer".to_owned());
    while began.elapsed() < REQUEST_TIME_MAX {
        probe.flush()?;
        for (_, reply) in std::mem::take(&mut probe.heard).iter().filter(|(to, _)| *to == number) {
            let reply: Value = serde_json::from_slice(reply)?;
            if reply["success"] == true || reply["error"]["err_code"] == STREAM_NOT_FOUND {
                return Ok(Ok(()));
            }
            reason = reply["error"]["description"].to_string();
        }
        std::thread::sleep(PAUSE);
    }
    Ok(Err(reason))
}

impl Drop for Leftovers<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.delete_sessions() {
            tell(format_args!("ringbolt-loadgen: cannot delete the MQTT sessions of the run: {error}"));
        }
        if !self.streams.is_empty()
            && let Err(error) = self.delete_streams()
        {
            print_removal(&self.streams, &error.to_string());
        }
    }
}

fn print_removal(streams: &[String], reason: &str) {
    if !streams.is_empty() {
        tell(format_args!("ringbolt-loadgen: streams of the run may remain ({reason}). Remove them with:"));
    }
    for stream in streams {
        tell(format_args!("  ringbolt stream rm --force '{}'", stream.replace('\'', r"'\''")));
    }
}
