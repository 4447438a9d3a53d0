//! `ringbolt-loadgen crowd`: many clients that only come, subscribe and stay. All at once they are a storm of
//! handshakes, held an idle crowd, a byte at a time a slow-loris. It sleeps while it waits, so that it can
//! share a core.

use crate::client::{Event, Links};
use crate::dialect::{Dialect, Incoming};
use crate::host::ProcessUsage;
use crate::interrupts;
use crate::trial::Trial;
use crate::words::say;
use ringbolt_ring::{Address, BufferRingConfig, RingConfig, Wait};
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// On loopback so many come from one address: it has some 28 000 ports, and the last are slow to find.
const CLIENTS_AN_ADDRESS: u32 = 5_000;
/// Sockets that are made, and completions that are taken, in turn.
const IN_A_ROW: u32 = 64;
const SLEEP_MAX: Duration = Duration::from_millis(10);

pub struct Plan {
    /// The server, and how a client reaches it.
    pub trial: Trial,
    pub clients: u32,
    pub at_once: u32,
    pub hold: Duration,
    /// Time between two bytes of a client.
    pub trickle: Option<Duration>,
    pub patience: Duration,
}

struct Client {
    began: Instant,
    /// How long after that.
    admitted: Option<Duration>,
    closed: Option<Duration>,
    /// Of the dialect, and not packed yet.
    said: Vec<u8>,
}

struct Crowd<'p> {
    plan: &'p Plan,
    address: SocketAddr,
    links: Links,
    clients: Vec<Client>,
    /// Those that were admitted or closed, and when the last was.
    settled: u32,
    settled_at: Instant,
    first_fault: Option<String>,
}

pub fn run(plan: &Plan) -> Result<ExitCode, String> {
    let server = plan.trial.clone().reach()?;
    let (&Address::Inet(address), pid) = (server.address(), server.pid()) else {
        return Err("--address: crowd requires a TCP address".to_owned());
    };
    // The crowd is not pinned, so it avoids the server if it has a choice.
    if let [only] = crate::cores::allowed()[..] {
        crate::cores::warn_of_sharing(pid.as_slice(), &[only]);
    }
    let buffers = BufferRingConfig { buffer_bytes: 4096, buffers: 1024, favoured: None, huge_pages: false };
    let links =
        Links::new(RingConfig { entries: 1024, completion_entries: 65_536, slots: plan.clients, buffers })
            .map_err(|error| {
                format!("cannot set up I/O for {} clients ({error}): see `ulimit -Hn`", plan.clients)
            })?;
    let usage = || ProcessUsage::read(pid?).ok();
    let (before, began) = (usage(), Instant::now());
    let clients = Vec::new();
    let mut crowd = Crowd { plan, address, links, clients, settled: 0, settled_at: began, first_fault: None };
    let failed = |error| format!("{address}: {error}");
    crowd.gather(Duration::ZERO).map_err(failed)?;
    let (scheme, took) = (plan.trial.workload.transport.scheme(), crowd.settled_at - began);
    say(format_args!("{} clients of {scheme}{address} in {took:.2?}\n", plan.clients));
    crowd.gather(plan.hold).map_err(failed)?;
    let admitted = say_times("admitted", crowd.clients.iter().filter_map(|client| client.admitted).collect());
    let closed = say_times("closed", crowd.clients.iter().filter_map(|client| client.closed).collect());
    crowd.first_fault.iter().for_each(|fault| say(format_args!("  first error: {fault}\n")));
    if let Some((before, after)) = before.zip(usage()) {
        let micros = 1e6 * (after.cpu_seconds - before.cpu_seconds) / f64::from(plan.clients);
        let bytes = after.resident_bytes.saturating_sub(before.resident_bytes) / u64::from(plan.clients);
        let all = after.resident_bytes >> 20;
        say(format_args!(
            "  server    {micros:.0} µs of CPU and {bytes} bytes per client, {all} MiB total\n"
        ));
    }
    let passes =
        [admitted, closed] == if plan.trickle.is_some() { [0, plan.clients] } else { [plan.clients, 0] };
    say(if passes { "PASS\n" } else { "FAIL\n" });
    Ok(if passes { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns how many there are.
fn say_times(what: &str, mut times: Vec<Duration>) -> u32 {
    times.sort_unstable();
    let spread = times.last().map(|longest| {
        let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100]);
        format!(", after p50 {p50:.1?}, p99 {p99:.1?}, max {longest:.1?}")
    });
    say(format_args!("  {what:<9} {}{}\n", times.len(), spread.unwrap_or_default()));
    times.len() as u32
}

impl Crowd<'_> {
    /// Until all have been in or out for `hold`, or patience ends.
    fn gather(&mut self, hold: Duration) -> io::Result<()> {
        let (plan, mut trickled_at) = (self.plan, Instant::now());
        loop {
            let time = if self.settled == plan.clients { hold } else { plan.patience };
            // The first client logs in alone, so that a wrong password is tried once.
            let is_unproven = plan.trial.workload.transport.credentials.is_some()
                && plan.trickle.is_none()
                && self.clients.first().is_none_or(|first| first.admitted.is_none());
            let is_refused = is_unproven && self.settled > 0;
            if self.settled_at.elapsed() >= time || is_refused || interrupts::caught() {
                return Ok(());
            }
            let opened = self.clients.len() as u32;
            let at_once = if is_unproven { 1 } else { plan.at_once };
            let wanted = self.settled.saturating_add(at_once).min(plan.clients).min(opened + IN_A_ROW);
            (opened..wanted).try_for_each(|number| self.open(number))?;
            self.links.turn(if wanted > opened { Wait::Poll } else { Wait::Block(Some(SLEEP_MAX)) })?;
            for _ in 0..IN_A_ROW {
                let Some((index, event)) = self.links.next_event()? else { break };
                self.note(index, event);
                if plan.trickle.is_none() {
                    self.send(index, usize::MAX)?;
                }
            }
            if plan.trickle.is_some_and(|time| trickled_at.elapsed() >= time) {
                trickled_at = Instant::now();
                (0..opened as usize).try_for_each(|index| self.send(index, 1))?;
            }
        }
    }

    fn open(&mut self, number: u32) -> io::Result<()> {
        let socket = Socket::new(Domain::for_address(self.address), Type::STREAM, None)?;
        socket.set_tcp_nodelay(true)?;
        // Closing resets: the next crowd finds no ports in TIME_WAIT.
        socket.set_linger(Some(Duration::ZERO))?;
        if self.address.is_ipv4() && self.address.ip().is_loopback() {
            let own = Ipv4Addr::new(127, 0, 0, 2 + (number / CLIENTS_AN_ADDRESS) as u8);
            socket.bind(&SocketAddr::from((own, 0)).into())?;
        }
        let (dialect, mut said) = (self.plan.trial.workload.dialect, Vec::new());
        self.plan.trial.workload.transport.greet(dialect, &mut said);
        dialect.subscribe(1, &format!("crowd.{number}"), None, &mut said);
        dialect.barrier(&mut said);
        let wire = self.plan.trial.workload.transport.wire(dialect);
        self.clients.push(Client { began: Instant::now(), admitted: None, closed: None, said });
        self.links.connect(socket, &self.address.into(), wire)?;
        self.submit()
    }

    /// Records whether a client is in or out.
    fn note(&mut self, index: usize, event: Event) {
        let (workload, client) = (&self.plan.trial.workload, &mut self.clients[index]);
        let heard = match event {
            Event::Writable => return,
            Event::Received => client.hear(workload.dialect, self.links.input(index)),
            Event::Damaged(fault) => Err(fault),
            Event::Closed if self.plan.trickle.is_none() && self.settled == 0 => {
                Err(workload.transport.closed_unanswered())
            }
            Event::Closed => Err("closed without an error message".to_owned()),
        };
        if heard != Ok(false) && client.admitted.or(client.closed).is_none() {
            (self.settled, self.settled_at) = (self.settled + 1, Instant::now());
        }
        let after = Some(client.began.elapsed());
        client.admitted = client.admitted.or(after.filter(|_| heard == Ok(true)));
        client.closed = client.closed.or(after.filter(|_| heard.is_err()));
        self.first_fault = self.first_fault.take().or(heard.err());
    }

    fn send(&mut self, index: usize, bytes_max: usize) -> io::Result<()> {
        let client = &mut self.clients[index];
        if client.closed.is_none() && self.links.send_part(index, &mut client.said, bytes_max)? {
            self.submit()?;
        }
        Ok(())
    }

    /// At once: no client waits for another, and a server on this core for no long call of the kernel.
    fn submit(&mut self) -> io::Result<()> {
        self.links.turn(Wait::Poll).map(drop)
    }
}

impl Client {
    /// Returns whether the server says that it is in.
    fn hear(&mut self, dialect: Dialect, input: &mut Vec<u8>) -> Result<bool, String> {
        let mut is_in = false;
        while let Some((incoming, length)) = dialect.parse(input)? {
            match incoming {
                Incoming::InForce => is_in = true,
                Incoming::Ping => dialect.pong(&mut self.said),
                Incoming::Refused(words) | Incoming::Closing(words) => return Err(words.to_owned()),
                _ => {}
            }
            // An idle client keeps no buffer.
            *input = input.split_off(length);
        }
        Ok(is_in)
    }
}
