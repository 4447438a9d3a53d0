//! `ringbolt-loadgen crowd`: many clients that only come, subscribe and stay. All at once they are a storm of
//! handshakes, held an idle crowd, a byte at a time a slow-loris. It sleeps while it waits, so that it can
//! share a core.

use crate::client::{Change, Client, Endpoint, Layout, Life, Load, Place, Session};
use crate::dialect::Message;
use crate::host::ProcessUsage;
use crate::interrupts;
use crate::trial::Trial;
use crate::words::say;
use ringbolt_ring::Address;
use std::process::ExitCode;
use std::time::Duration;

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

/// Notes when each client is in or out.
struct Crowd<'p> {
    plan: &'p Plan,
    /// By client: how long after its connect it was admitted, and closed.
    admitted: Vec<Option<Duration>>,
    closed: Vec<Option<Duration>>,
    /// Those that were admitted or closed, and when the last was.
    settled: u32,
    settled_at: u64,
    /// How long it goes on once all are.
    hold: Duration,
    is_over: bool,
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
    let (count, nodes) = (plan.clients as usize, Endpoint::all(&plan.trial.workload, server.address()));
    let life = Life::Crowd { at_once: plan.at_once as usize, trickle: plan.trickle };
    let mut client = Client::new(Layout { nodes, places: vec![Place::default(); count], life, drivers: 1 })?;
    client.heeds_signals = false;
    (0..count)
        .for_each(|number| client.session.select(number).subscribe(1, &format!("crowd.{number}"), None));
    let usage = || ProcessUsage::read(pid?).ok();
    let (before, began) = (usage(), client.session.read_clock());
    let mut crowd = Crowd {
        plan,
        admitted: vec![None; count],
        closed: vec![None; count],
        settled: 0,
        settled_at: began,
        hold: Duration::ZERO,
        is_over: false,
        first_fault: None,
    };
    client.finish(&mut crowd)?;
    let (scheme, took) =
        (plan.trial.workload.transport.scheme(), Duration::from_nanos(crowd.settled_at - began));
    say(format_args!("{} clients of {scheme}{address} in {took:.2?}\n", plan.clients));
    (crowd.hold, crowd.is_over) = (plan.hold, crowd.settled < plan.clients);
    client.finish(&mut crowd)?;
    let (admitted, closed) = (say_times("admitted", &crowd.admitted), say_times("closed", &crowd.closed));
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
fn say_times(what: &str, times: &[Option<Duration>]) -> u32 {
    let mut times = Vec::from_iter(times.iter().flatten());
    times.sort_unstable();
    let spread = times.last().map(|longest| {
        let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100]);
        format!(", after p50 {p50:.1?}, p99 {p99:.1?}, max {longest:.1?}")
    });
    say(format_args!("  {what:<9} {}{}\n", times.len(), spread.unwrap_or_default()));
    times.len() as u32
}

impl Load for Crowd<'_> {
    /// What others publish is of no concern.
    fn hear(&mut self, _: &Message<'_>, _: &mut Session) -> Result<(), String> {
        Ok(())
    }

    fn notice(&mut self, change: Change<'_>, session: &mut Session) {
        let index = session.selected();
        let is_first_news = self.admitted[index].or(self.closed[index]).is_none();
        match change {
            Change::Admitted { after } => self.admitted[index] = Some(Duration::from_nanos(after)),
            Change::Lost { after, reason } => {
                self.closed[index] = Some(Duration::from_nanos(after));
                self.first_fault.get_or_insert_with(|| reason.to_owned());
            }
            _ => return,
        }
        if is_first_news {
            (self.settled, self.settled_at) = (self.settled + 1, session.now);
        }
    }

    fn settled(&self) -> bool {
        self.is_over
    }

    fn tend(&mut self, session: &mut Session) -> Result<Option<u64>, String> {
        let Plan { trial, clients, trickle, patience, .. } = self.plan;
        let time = if self.settled == *clients { self.hold } else { *patience };
        let ends_at = self.settled_at.saturating_add(time.as_nanos() as u64);
        // The first client logs in alone, and a wrong password is not tried again.
        let has_login = trial.workload.transport.credentials.is_some() && trickle.is_none();
        let is_refused = has_login && self.settled > 0 && self.admitted[0].is_none();
        self.is_over = session.now >= ends_at || is_refused || interrupts::caught();
        Ok(Some(ends_at))
    }
}
