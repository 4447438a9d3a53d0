//! Removes what a run has made on its server, which may serve further runs or real users.
//!
//! A stream that stays can fill the server, and then refuses the publishes of its real users. So the removal
//! happens on every way out, on new connections. If it fails, so does the run, which then names the commands
//! that finish it.

use crate::client::{DRILL_PATIENCE, PATIENCE, Probe, REFUSED};
use crate::dialect::{Dialect, mqtt};
use crate::interrupts::{self, Guard};
use crate::transport::Transport;
use crate::words::tell;
use crate::workload::Workload;
use ringbolt_protocol::tasks::{Verb, headers};
use ringbolt_ring::Address;
use serde_json::Value;
use std::error::Error;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

const STREAM_NOT_FOUND: u64 = 10_059;
/// More take so long that the user should know why the command has not ended.
const QUIET_REMOVALS_MAX: usize = 50;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const POLL_PAUSE: Duration = Duration::from_micros(200);
/// For a stalled node that holds requests of the run.
const STALL_PATIENCE: Duration = Duration::from_secs(60);
/// The server answers a deletion within 2 s.
const ANSWER_TIME: Duration = Duration::from_secs(5);
/// In this time, a node that has returned stores what it held.
const LATE_REQUESTS_TIME: Duration = Duration::from_secs(1);

/// The tenants of a run's tasks. One request deletes all tasks of a tenant.
#[derive(Clone, Debug)]
pub enum Tenants {
    /// It has the name of its only capability.
    One(String),
    /// `NAME-0` and the following, in any capability.
    Numbered(String, u32),
}

/// Create it before the things that it lists. If nobody calls [`Leftovers::remove`], dropping it does.
pub struct Leftovers<'w> {
    workload: &'w Workload,
    address: &'w Address,
    made: Made,
    /// A submission that has no answer can create its queue again after the removal.
    pub has_unanswered_tasks: bool,
    is_removed: bool,
    /// Only on a server that outlasts the command, where a failure is worth reporting.
    second_signal: Option<Guard>,
}

#[derive(Clone)]
struct Made {
    streams: Vec<String>,
    tenants: Option<Tenants>,
}

/// A connection for requests, one at a time.
struct Asker {
    probe: Probe,
    inbox: String,
}

impl<'w> Leftovers<'w> {
    pub fn new(
        workload: &'w Workload,
        address: &'w Address,
        is_shared: bool,
        streams: Vec<String>,
        tenants: Option<Tenants>,
    ) -> Leftovers<'w> {
        let made = Made { streams, tenants };
        let (same, place) = (made.clone(), address.clone());
        let second_signal = is_shared.then(|| interrupts::guard(move || same.print_commands(&place)));
        Leftovers { workload, address, made, has_unanswered_tasks: false, is_removed: false, second_signal }
    }

    /// Call it after the run's connections have ended. Returns a reason to fail the run.
    pub fn remove(&mut self) -> Option<String> {
        if std::mem::replace(&mut self.is_removed, true) {
            return None;
        }
        let tenants = self.made.tenants.as_ref().map_or(0, |tenants| tenants.deletions().len());
        if self.made.streams.len() + tenants > QUIET_REMOVALS_MAX {
            tell("ringbolt-loadgen: removing the run's streams and tasks");
        }
        let sessions = self.delete_sessions().map_err(|error| format!("MQTT sessions: {error}"));
        let stored = match self.has_unanswered_tasks && self.second_signal.is_some() {
            true => self.delete_behind_late_requests(),
            false => self.delete_stored().map(drop),
        };
        let error = sessions.and(stored).err().filter(|_| self.second_signal.is_some())?;
        tell(format_args!("ringbolt-loadgen: cannot clean up: {error}"));
        self.made.print_commands(self.address);
        Some(format!("the run could not clean up: {error}"))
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

    /// A stalled node still has the run's requests in its sockets, and stores them when it returns. So this
    /// waits for such a node, and then deletes until a pass finds no queue.
    fn delete_behind_late_requests(&mut self) -> Result<(), String> {
        let (all, began) = (self.made.clone(), Instant::now());
        let returned = self.workload.nodes(self.address).try_for_each(|node| self.await_node(node, began));
        let began = Instant::now();
        while self.delete_stored()? && began.elapsed() < PATIENCE {
            std::thread::sleep(LATE_REQUESTS_TIME);
            self.made = all.clone();
        }
        returned.inspect_err(|_| self.made = all)
    }

    fn await_node(&self, node: (&Address, &Transport), began: Instant) -> Result<(), String> {
        let address = node.0;
        for attempt in 0.. {
            match Asker::connect(self.workload, node).err().filter(|_| !has_ended(address)) {
                None => break,
                Some(error) if error.contains(REFUSED) || began.elapsed() > STALL_PATIENCE => {
                    return Err(format!("{address} may store unanswered jobs when it returns ({error})"));
                }
                Some(_) if attempt == 0 => tell(format_args!(
                    "ringbolt-loadgen: {address} may hold jobs of the run, so the clean-up waits for it, for \
                     up to {STALL_PATIENCE:?}"
                )),
                Some(_) => std::thread::sleep(RETRY_PAUSE),
            }
        }
        Ok(())
    }

    /// Returns whether a stream existed.
    fn delete_stored(&mut self) -> Result<bool, String> {
        let (workload, address, Made { streams, tenants }) = (self.workload, self.address, &mut self.made);
        let mut tasks = Ok(());
        if let Some(listed) = tenants {
            let mut requests = listed.deletions();
            tasks = insist(workload, address, &mut requests, |asker, (subject, tenant)| {
                asker.delete_tasks(subject, tenant)
            });
            tenants.take_if(|_| tasks.is_ok());
        }
        let mut existed = false;
        let removed = insist(workload, address, streams, |asker, stream| {
            asker.delete_stream(stream).map(|found| existed |= found)
        });
        tasks.and(removed).map(|()| existed)
    }
}

impl Drop for Leftovers<'_> {
    fn drop(&mut self) {
        self.remove();
    }
}

/// A node that refuses connections has ended, and its sockets with it. A silent one may only be busy.
fn has_ended(address: &Address) -> bool {
    let reached = match address {
        Address::Inet(address) => TcpStream::connect_timeout(address, DRILL_PATIENCE).map(drop),
        Address::Unix(path) => UnixStream::connect(path).map(drop),
    };
    reached.is_err_and(|error| matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound))
}

/// Removes the items through each node in turn, as long as one of them runs and none refuses.
fn insist<T>(
    workload: &Workload,
    address: &Address,
    items: &mut Vec<T>,
    mut remove: impl FnMut(&mut Asker, &T) -> Result<(), Box<dyn Error>>,
) -> Result<(), String> {
    let nodes = Vec::from_iter(workload.nodes(address));
    let (mut progress_at, mut ended) = (Instant::now(), 0);
    for &node in nodes.iter().cycle() {
        if items.is_empty() {
            break;
        }
        let removed = Asker::connect(workload, node).and_then(|mut asker| {
            while let Some(item) = items.last() {
                if let Err(error) = remove(&mut asker, item) {
                    // A stream without a leader must not keep the others.
                    items.rotate_right(1);
                    return Err(error.to_string());
                }
                items.pop();
                progress_at = Instant::now();
            }
            Ok(())
        });
        if let Err(error) = removed {
            ended = if has_ended(node.0) { ended + 1 } else { 0 };
            if error.contains(REFUSED) || ended == nodes.len() || progress_at.elapsed() > PATIENCE {
                return Err(error);
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }
    Ok(())
}

impl Asker {
    fn connect(workload: &Workload, (address, transport): (&Address, &Transport)) -> Result<Asker, String> {
        let mut probe = Probe::connect_within(DRILL_PATIENCE, workload.dialect, address, transport)?;
        // With an inbox of its own, a late reply to another connection cannot pass for this one's.
        static ASKERS: AtomicU32 = AtomicU32::new(u32::MAX);
        let inbox = workload.inbox(ASKERS.fetch_sub(1, Ordering::Relaxed));
        probe.subscribe(1, &inbox);
        Ok(Asker { probe, inbox })
    }

    /// Returns whether it existed.
    fn delete_stream(&mut self, stream: &str) -> Result<bool, Box<dyn Error>> {
        self.probe.publish(&format!("$JS.API.STREAM.DELETE.{stream}"), Some(&self.inbox), &[]);
        match self.answer()?.get("error") {
            None => Ok(true),
            Some(error) if error["err_code"] == STREAM_NOT_FOUND => Ok(false),
            Some(error) => Err(format!("{stream}: {error}").into()),
        }
    }

    /// Deletes in portions. Each answer has a cursor until the last.
    fn delete_tasks(&mut self, subject: &str, tenant: &str) -> Result<(), Box<dyn Error>> {
        let selector = format!("NATS/1.0\r\n{}: {tenant}\r\n{}: true\r\n", headers::TENANT, headers::CANCEL);
        let (mut cursor, mut progress_at) = (String::new(), Instant::now());
        loop {
            self.probe.publish_headers(subject, &self.inbox, &format!("{selector}{cursor}\r\n"));
            let answer = self.answer()?;
            match answer.get("waiting").filter(|cause| !cause.is_null() && **cause != false) {
                Some(cause) if progress_at.elapsed() > PATIENCE => {
                    return Err(format!("the deletion of the tenant {tenant} is held up: {cause}").into());
                }
                Some(_) => {}
                None => progress_at = Instant::now(),
            }
            match (answer.get("error"), answer["cursor"].as_str()) {
                (Some(error), _) => return Err(format!("tenant {tenant}: {error}").into()),
                (None, Some(next)) => cursor = format!("{}: {next}\r\n", headers::CURSOR),
                (None, None) => return Ok(()),
            }
        }
    }

    fn answer(&mut self) -> Result<Value, Box<dyn Error>> {
        let began = Instant::now();
        while began.elapsed() < ANSWER_TIME {
            if let Some(refusal) = self.probe.exchange()? {
                return Err(format!("{REFUSED}{refusal}").into());
            }
            if let Some((_, answer)) = self.probe.heard.pop_first() {
                return serde_json::from_slice(&answer).map_err(|_| "nobody serves the request".into());
            }
            std::thread::sleep(POLL_PAUSE);
        }
        Err("the server does not answer".into())
    }
}

impl Tenants {
    /// The subject and the tenant of each request.
    fn deletions(&self) -> Vec<(String, String)> {
        match self {
            Tenants::One(name) => vec![(Verb::Delete.subject(name), name.clone())],
            Tenants::Numbered(name, count) => {
                (0..*count).map(|number| (Verb::Delete.subject(""), format!("{name}-{number}"))).collect()
            }
        }
    }
}

impl Made {
    fn print_commands(&self, address: &Address) {
        let tasks = self.tenants.iter().map(|tenants| match tenants {
            Tenants::One(name) => format!("ringbolt task delete-tenant {name} --capability {name} --cancel"),
            Tenants::Numbered(name, count) => {
                format!(
                    "for n in $(seq 0 {}); do ringbolt task delete-tenant {name}-$n --cancel; done",
                    count - 1
                )
            }
        });
        let quoted = self.streams.iter().map(|stream| stream.replace('\'', r"'\''"));
        let commands =
            Vec::from_iter(tasks.chain(quoted.map(|name| format!("ringbolt stream rm --force '{name}'"))));
        if !commands.is_empty() {
            tell(format_args!(
                "ringbolt-loadgen: these commands remove what the run may have left at {address}:"
            ));
        }
        commands.iter().for_each(|command| tell(format_args!("  {command}")));
    }
}
