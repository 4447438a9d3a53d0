//! `ringbolt-loadgen crowd`: many clients that only come, subscribe and stay. All at once they are a storm of
//! handshakes, held an idle crowd, a byte at a time a slow-loris. It sleeps while it waits, so that it can
//! share a core.

use crate::dialect::{Dialect, Incoming};
use crate::host::ProcessUsage;
use crate::interrupts;
use crate::transport::Wire;
use crate::trial::Trial;
use crate::words::say;
use ringbolt_ring::{
    Address, BufferRingConfig, Chunk, Completion, ReceiveOutcome, Ring, RingConfig, Slot, Wait,
};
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
    wire: Option<Box<Wire>>,
    /// Of the dialect, and as it goes to the socket.
    said: Vec<u8>,
    packed: Vec<u8>,
    heard: Vec<u8>,
    /// A connect or a send is under way.
    busy: bool,
}

struct Crowd<'p> {
    plan: &'p Plan,
    address: SocketAddr,
    ring: Ring,
    clients: Vec<Client>,
    /// Those that were admitted or closed, and when the last was.
    settled: u32,
    settled_at: Instant,
    first_fault: Option<String>,
    plain: Vec<u8>,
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
    let ring =
        Ring::new(RingConfig { entries: 1024, completion_entries: 65_536, slots: plan.clients, buffers })
            .map_err(|error| {
                format!("cannot set up I/O for {} clients ({error}): see `ulimit -Hn`", plan.clients)
            })?;
    let usage = || ProcessUsage::read(pid?).ok();
    let (before, began) = (usage(), Instant::now());
    let (clients, plain) = (Vec::new(), Vec::new());
    let mut crowd =
        Crowd { plan, address, ring, clients, settled: 0, settled_at: began, first_fault: None, plain };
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
            self.ring.turn(if wanted > opened { Wait::Poll } else { Wait::Block(Some(SLEEP_MAX)) })?;
            for _ in 0..IN_A_ROW {
                let Some(completion) = self.ring.next() else { break };
                if let Some(slot) = self.complete(completion)?.filter(|_| plan.trickle.is_none()) {
                    self.send(slot, usize::MAX)?;
                }
            }
            if plan.trickle.is_some_and(|time| trickled_at.elapsed() >= time) {
                trickled_at = Instant::now();
                (0..opened).try_for_each(|number| self.send(Slot(number), 1))?;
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
        let (wire, packed, heard) =
            (self.plan.trial.workload.transport.wire(dialect), Vec::new(), Vec::new());
        let began = Instant::now();
        self.clients.push(Client {
            began,
            admitted: None,
            closed: None,
            wire,
            said,
            packed,
            heard,
            busy: true,
        });
        self.ring.install(Slot(number), socket.into())?;
        self.ring.connect(Slot(number), &self.address.into())?;
        self.submit()
    }

    /// Returns who may have something to send now.
    fn complete(&mut self, completion: Completion) -> io::Result<Option<Slot>> {
        let (slot, heard) = match completion {
            Completion::Connected { error: Some(error), .. } => return Err(error),
            Completion::Connected { slot, .. } | Completion::Sent { slot, .. } => {
                if matches!(completion, Completion::Connected { .. }) {
                    self.ring.receive(slot)?;
                }
                self.clients[slot.0 as usize].busy = false;
                return Ok(Some(slot));
            }
            Completion::Received { slot, outcome: ReceiveOutcome::Data { mut buffer, armed } } => {
                let received = self.ring.bytes_mut(&mut buffer);
                let heard = self.clients[slot.0 as usize].hear(
                    self.plan.trial.workload.dialect,
                    received,
                    &mut self.plain,
                );
                self.ring.recycle(buffer);
                if !armed {
                    self.ring.receive(slot)?;
                }
                (slot, heard)
            }
            Completion::Received { slot, outcome: ReceiveOutcome::BuffersExhausted } => {
                return self.ring.receive(slot).map(|()| None);
            }
            Completion::Received { slot, .. } if self.plan.trickle.is_none() && self.settled == 0 => {
                (slot, Err(self.plan.trial.workload.transport.closed_unanswered()))
            }
            Completion::Received { slot, .. } => (slot, Err("closed without an error message".to_owned())),
            _ => return Ok(None),
        };
        let client = &mut self.clients[slot.0 as usize];
        if heard != Ok(false) && client.admitted.or(client.closed).is_none() {
            (self.settled, self.settled_at) = (self.settled + 1, Instant::now());
        }
        let after = Some(client.began.elapsed());
        client.admitted = client.admitted.or(after.filter(|_| heard == Ok(true)));
        client.closed = client.closed.or(after.filter(|_| heard.is_err()));
        self.first_fault = self.first_fault.take().or(heard.err());
        Ok(Some(slot))
    }

    fn send(&mut self, slot: Slot, bytes_max: usize) -> io::Result<()> {
        let client = &mut self.clients[slot.0 as usize];
        match &mut client.wire {
            Some(wire) => wire.pack(&mut client.said, &mut client.packed),
            None => client.packed.append(&mut client.said),
        }
        if client.busy || client.closed.is_some() || client.packed.is_empty() {
            return Ok(());
        }
        client.busy = true;
        let rest = client.packed.split_off(bytes_max.min(client.packed.len()));
        self.ring.send(slot, vec![Chunk::Owned(std::mem::replace(&mut client.packed, rest))])?;
        self.submit()
    }

    /// At once: no client waits for another, and a server on this core for no long call of the kernel.
    fn submit(&mut self) -> io::Result<()> {
        self.ring.turn(Wait::Poll).map(drop)
    }
}

impl Client {
    /// Returns whether the server says that it is in.
    fn hear(&mut self, dialect: Dialect, received: &mut [u8], plain: &mut Vec<u8>) -> Result<bool, String> {
        self.heard.extend_from_slice(match &mut self.wire {
            Some(wire) => wire.unpack(received, plain).map(|()| &plain[..])?,
            None => received,
        });
        let mut is_in = false;
        while let Some((incoming, length)) = dialect.parse(&self.heard)? {
            match incoming {
                Incoming::InForce => is_in = true,
                Incoming::Ping => dialect.pong(&mut self.said),
                Incoming::Refused(words) | Incoming::Closing(words) => return Err(words.to_owned()),
                _ => {}
            }
            self.heard = self.heard.split_off(length);
        }
        Ok(is_in)
    }
}
