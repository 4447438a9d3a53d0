//! Removes what a run has made on its server, which may serve further runs or real users.
//!
//! A stream that stays can fill the server, and then refuses the publishes of its real users. So the removal
//! happens on every way out, on new connections. If it fails, so does the run, which then names the commands
//! that finish it.

use crate::client::{Client, DRILL_PATIENCE, Endpoint, NO_RESPONDERS, PATIENCE, REFUSED};
use crate::dialect::{Dialect, mqtt};
use crate::interrupts::{self, Guard};
use crate::launcher::is_refused_at;
use crate::words::tell;
use ringbolt_protocol::tasks::{Verb, headers};
use ringbolt_ring::Address;
use serde_json::Value;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const STREAM_NOT_FOUND: u64 = 10_059;
/// More take so long that the user should know why the command has not ended.
const QUIET_REMOVALS_MAX: usize = 50;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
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
    nodes: &'w [Endpoint],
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

impl<'w> Leftovers<'w> {
    pub fn new(
        nodes: &'w [Endpoint],
        is_shared: bool,
        streams: Vec<String>,
        tenants: Option<Tenants>,
    ) -> Leftovers<'w> {
        let made = Made { streams, tenants };
        let (same, place) = (made.clone(), nodes[0].address.clone());
        let second_signal = is_shared.then(|| interrupts::guard(move || same.print_commands(&place)));
        Leftovers { nodes, made, has_unanswered_tasks: false, is_removed: false, second_signal }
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
        self.made.print_commands(&self.nodes[0].address);
        Some(format!("the run could not clean up: {error}"))
    }

    fn delete_sessions(&self) -> io::Result<()> {
        let Endpoint { address: Address::Inet(address), dialect: Dialect::MqttSessions, .. } = &self.nodes[0]
        else {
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
        let returned = self.nodes.iter().try_for_each(|node| self.await_node(node, began));
        let began = Instant::now();
        while self.delete_stored()? && began.elapsed() < PATIENCE {
            std::thread::sleep(LATE_REQUESTS_TIME);
            self.made = all.clone();
        }
        returned.inspect_err(|_| self.made = all)
    }

    fn await_node(&self, node: &Endpoint, began: Instant) -> Result<(), String> {
        let address = &node.address;
        for attempt in 0.. {
            match Client::probe(node, DRILL_PATIENCE)
                .err()
                .filter(|_| !is_refused_at(address, DRILL_PATIENCE))
            {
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
        let (nodes, Made { streams, tenants }) = (self.nodes, &mut self.made);
        let mut tasks = Ok(());
        if let Some(listed) = tenants {
            let mut requests = listed.deletions();
            tasks = insist(nodes, &mut requests, |client, (subject, tenant)| {
                delete_tasks(client, subject, tenant)
            });
            tenants.take_if(|_| tasks.is_ok());
        }
        let mut existed = false;
        let removed = insist(nodes, streams, |client, stream| {
            delete_stream(client, stream).map(|found| existed |= found)
        });
        tasks.and(removed).map(|()| existed)
    }
}

impl Drop for Leftovers<'_> {
    fn drop(&mut self) {
        self.remove();
    }
}

/// Removes the items through each node in turn, as long as one of them runs and none refuses.
fn insist<T>(
    nodes: &[Endpoint],
    items: &mut Vec<T>,
    mut remove: impl FnMut(&mut Client, &T) -> Result<(), String>,
) -> Result<(), String> {
    let (mut progress_at, mut ended) = (Instant::now(), 0);
    for node in nodes.iter().cycle() {
        if items.is_empty() {
            break;
        }
        let removed = Client::probe(node, DRILL_PATIENCE).and_then(|mut client| {
            client.patience = ANSWER_TIME;
            while let Some(item) = items.last() {
                // A stream without a leader must not keep the others.
                remove(&mut client, item).inspect_err(|_| items.rotate_right(1))?;
                items.pop();
                progress_at = Instant::now();
            }
            Ok(())
        });
        if let Err(error) = removed {
            ended = if is_refused_at(&node.address, DRILL_PATIENCE) { ended + 1 } else { 0 };
            let is_refused = error.contains(REFUSED) || error.contains(NO_RESPONDERS);
            if is_refused || ended == nodes.len() || progress_at.elapsed() > PATIENCE {
                return Err(error);
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }
    Ok(())
}

/// Returns whether it existed.
fn delete_stream(client: &mut Client, stream: &str) -> Result<bool, String> {
    let is_gone = |answer: &Value| {
        answer.is_object() && answer.get("error").is_none_or(|error| error["err_code"] == STREAM_NOT_FOUND)
    };
    let answer = client.ask(&format!("$JS.API.STREAM.DELETE.{stream}"), "", &Value::Null, is_gone);
    answer.map(|answer| answer.get("error").is_none()).map_err(|error| format!("{stream}: {error}"))
}

/// Deletes in portions. Each answer has a cursor until the last.
fn delete_tasks(client: &mut Client, subject: &str, tenant: &str) -> Result<(), String> {
    let selector = format!("NATS/1.0\r\n{}: {tenant}\r\n{}: true\r\n", headers::TENANT, headers::CANCEL);
    let (mut cursor, mut progress_at) = (String::new(), Instant::now());
    loop {
        let answer = client.request(subject, &format!("{selector}{cursor}\r\n"), &Value::Null);
        let answer = answer.map_err(|error| format!("tenant {tenant}: {error}"))?;
        match answer.get("waiting").filter(|cause| !cause.is_null() && **cause != false) {
            Some(cause) if progress_at.elapsed() > PATIENCE => {
                return Err(format!("the deletion of the tenant {tenant} is held up: {cause}"));
            }
            Some(_) => {}
            None => progress_at = Instant::now(),
        }
        let Some(next) = answer["cursor"].as_str() else { return Ok(()) };
        cursor = format!("{}: {next}\r\n", headers::CURSOR);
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
