//! `ringbolt-loadgen crowd`: many clients that only come, subscribe and stay. All at once they are a storm of
//! handshakes, held an idle crowd, a byte at a time a slow-loris. It sleeps while it waits, so that it can
//! share a core.

use crate::client::{Change, Client, Endpoint, Layout, Life, Load, Place, Session};
use crate::dialect::Message;
use crate::host::ProcessUsage;
use crate::interrupts;
use crate::parse::parse_time;
use crate::trial::Trial;
use crate::words::{say, verdict};
use clap::{Args, value_parser};
use ringbolt_ring::Address;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Args, Debug)]
pub struct Plan {
    /// Total number of clients
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10_000)]
    #[arg(value_parser = value_parser!(u32).range(1..=1_000_000))]
    clients: u32,
    /// Concurrent connection attempts; set it to --clients for a connection storm
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_parser!(u32).range(1..))]
    at_once: u32,
    /// Idle time after all clients have connected
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "2s")]
    hold: Duration,
    /// Connect all clients at once and send one byte per TIME; passes if the server disconnects them all
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = ["at_once", "hold"])]
    trickle: Option<Duration>,
    /// Give up if no client logs in or is disconnected for this long
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "30s")]
    patience: Duration,
}

/// Notes when each client is in or out.
struct Crowd<'p> {
    plan: &'p Plan,
    has_login: bool,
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

pub fn run(plan: &Plan, trial: &Trial) -> Result<ExitCode, String> {
    let server = trial.clone().reach()?;
    let (&Address::Inet(address), pid) = (&server.address, server.pid) else {
        return Err("--address: crowd requires a TCP address".to_owned());
    };
    // The crowd is not pinned, so it avoids the server if it has a choice.
    if let [only] = crate::cores::allowed()[..] {
        crate::cores::warn_of_sharing(pid.as_slice(), &[only]);
    }
    let (count, nodes) = (plan.clients as usize, Endpoint::all(&trial.workload, &server.address));
    let (at_once, hold) =
        if plan.trickle.is_some() { (count, Duration::ZERO) } else { (plan.at_once as usize, plan.hold) };
    let life = Life::Crowd { at_once, trickle: plan.trickle };
    let mut client = Client::new(Layout { nodes, places: vec![Place::default(); count], life, drivers: 1 })?;
    client.heeds_signals = false;
    (0..count)
        .for_each(|number| client.session.select(number).subscribe(1, &format!("crowd.{number}"), None));
    let usage = || ProcessUsage::read(pid?).ok();
    let (before, began) = (usage(), client.session.read_clock());
    let mut crowd = Crowd {
        plan,
        has_login: trial.workload.transport.credentials.is_some() && plan.trickle.is_none(),
        admitted: vec![None; count],
        closed: vec![None; count],
        settled: 0,
        settled_at: began,
        hold: Duration::ZERO,
        is_over: false,
        first_fault: None,
    };
    client.finish(&mut crowd)?;
    let (scheme, took) = (trial.workload.transport.scheme(), Duration::from_nanos(crowd.settled_at - began));
    say(format_args!("{} clients of {scheme}{address} in {took:.2?}\n", plan.clients));
    (crowd.hold, crowd.is_over) = (hold, crowd.settled < plan.clients);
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
    Ok(verdict(passes))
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
        let Plan { clients, patience, .. } = self.plan;
        let time = if self.settled == *clients { self.hold } else { *patience };
        let ends_at = self.settled_at.saturating_add(time.as_nanos() as u64);
        // The first client logs in alone, and a wrong password is not tried again.
        let is_refused = self.has_login && self.settled > 0 && self.admitted[0].is_none();
        self.is_over = session.now >= ends_at || is_refused || interrupts::caught();
        Ok(Some(ends_at))
    }
}
