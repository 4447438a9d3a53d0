//! Two honest clients of different shards, one of which asks the other all the time.

use super::nats::{Nats, PATIENCE, give_way};
use crate::harness::server::{Server, await_some};
use core_affinity::CoreId;
use rustix::time::{ClockId, clock_gettime};
use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Between a request and the next.
const PAUSE: Duration = Duration::from_millis(1);
/// How long the victims are watched before the attack.
const CALM: Duration = Duration::from_millis(500);
/// Of the attacker's thread, 0 being that of all others.
const NICE: i32 = 19;
/// Whatever others do, a request is answered within this, on a machine that does nothing else.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

/// A server has the first cores.
const SERVER_CORES: usize = 2;

/// After the attack, the server does next to nothing for this long.
const REST: Duration = Duration::from_secs(1);

/// Most of what nobody uses is given back within this time.
const SETTLES_WITHIN: Duration = Duration::from_secs(5);
const RETURNS_WITHIN: Duration = Duration::from_secs(10);
const NEXT_TO_NOTHING: u64 = 8 << 20;
/// Tables stay as long as they were, and the allocator keeps pages in which something is left.
const LEFT_BYTES_MAX: u64 = 24 << 20;

/// How long requests took, and of each how long a shard had work but not its core meanwhile.
#[derive(Default)]
pub struct Times(Vec<(Duration, Duration)>);

impl Times {
    fn p99(&self) -> Duration {
        p99(self.0.iter().map(|&(took, _)| took).collect())
    }

    /// About what it would be if attacker and victims had other cores than the server.
    fn p99_on_own_cores(&self) -> Duration {
        p99(self.0.iter().map(|&(took, preempted)| took.saturating_sub(preempted)).collect())
    }

    pub fn longest(&self) -> Duration {
        self.0.iter().map(|&(took, _)| took).max().unwrap_or_default()
    }
}

fn p99(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times.get(times.len().saturating_sub(1) * 99 / 100).copied().unwrap_or_default()
}

/// The scheduler's figures of each shard (Documentation/scheduler/sched-stats), where the kernel has them.
fn schedstats(server: &Server) -> Vec<File> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.pid())).expect("it runs");
    let is_shard = |thread: &PathBuf| {
        std::fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.contains("shard"))
    };
    let shards = threads.flatten().map(|thread| thread.path()).filter(is_shard);
    shards.filter_map(|thread| File::open(thread.join("schedstat")).ok()).collect()
}

/// How long a thread has waited for a core so far.
fn run_delay(schedstat: &File) -> Duration {
    let mut text = [0; 64];
    let bytes = schedstat.read_at(&mut text, 0).expect("the server runs");
    let nanos =
        String::from_utf8_lossy(&text[..bytes]).split(' ').nth(1).and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.expect("a number"))
}

/// Memory the server took beyond what it had before the attack.
pub struct Taken {
    pub most: u64,
    pub after: u64,
}

/// The requester, and the responder, which is a thread.
pub struct Victims {
    nats: Nats,
    number: u64,
    shards: Vec<File>,
    answering: JoinHandle<()>,
}

/// Two connections, of different shards where a server has some: which one gets a connection is chance.
fn apart(server: &Server) -> [Nats; 2] {
    loop {
        let both = [(); 2].map(|()| Nats::connect(&server.nats));
        if server.native.is_empty() {
            return both;
        }
        let await_connections = |count| server.await_metric("ringbolt_connections", |open| open == count);
        await_connections(2.0);
        if server.metric("ringbolt_connections{shard=\"0\"") == 1.0 {
            return both;
        }
        drop(both);
        await_connections(0.0);
    }
}

impl Victims {
    pub fn of(server: &Server) -> Victims {
        let [mut responder, mut nats] = apart(server);
        responder.say("SUB victim.ask 1\r\n");
        responder.sync();
        nats.say("SUB victim.inbox 1\r\n");
        nats.sync();
        Victims {
            nats,
            number: 0,
            shards: schedstats(server),
            answering: thread::spawn(|| answer(responder)),
        }
    }

    fn ask(&mut self) -> Duration {
        self.number += 1;
        let asked = Instant::now();
        self.nats.say(&format!("PUB victim.ask victim.inbox 20\r\n{:020}\r\n", self.number));
        self.nats.await_word(&format!("{:020}\r\n", self.number));
        asked.elapsed()
    }

    fn ask_while(&mut self, ready: &Barrier, goes_on: impl Fn() -> bool + Sync) -> Times {
        let over = AtomicBool::new(false);
        let cores = core_affinity::get_core_ids().expect("it has some");
        let awake = Barrier::new(SERVER_CORES.min(cores.len()) + 1);
        let ask = || {
            let _over = Over(&over);
            step_forward();
            awake.wait();
            ready.wait();
            let mut times = Times::default();
            while goes_on() {
                let before: Vec<Duration> = self.shards.iter().map(run_delay).collect();
                let took = self.ask();
                let delays = self.shards.iter().zip(before).map(|(shard, before)| run_delay(shard) - before);
                times.0.push((took, delays.max().unwrap_or_default()));
                thread::sleep(PAUSE);
            }
            times
        };
        let asker = thread::Builder::new().name("asker".to_owned());
        thread::scope(|scope| {
            for core in cores.iter().take(SERVER_CORES) {
                scope.spawn(|| keep_awake(*core, &awake, &over));
            }
            asker.spawn_scoped(scope, ask).expect("a thread").join()
        })
        .expect("everyone is answered")
    }

    fn calm(&mut self) -> Times {
        let since = Instant::now();
        self.ask_while(&Barrier::new(1), || since.elapsed() < CALM)
    }

    /// Asks while the attack goes on. Returns also how the attack ended.
    pub fn attacked(&mut self, attack: impl FnOnce() + Send) -> (Times, thread::Result<()>) {
        let (over, ready) = (AtomicBool::new(false), Barrier::new(2));
        let has_idle_time = has_idle_time();
        thread::scope(|scope| {
            let attacking = scope.spawn(|| {
                let _over = Over(&over);
                // As if from another machine: it is the server's time that it takes, not the victims'.
                // Beside other busy programs it would then hardly run, and the attack would never end.
                if has_idle_time {
                    step_back();
                }
                ready.wait();
                attack();
            });
            let times = self.ask_while(&ready, || !over.load(Ordering::Relaxed));
            (times, attacking.join())
        })
    }

    pub fn end(mut self) {
        self.nats.say("PUB victim.ask 3\r\nend\r\n");
        self.answering.join().expect("the responder ends");
    }
}

/// The attack is over, whatever became of it.
struct Over<'o>(&'o AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// What the victims noticed, before and during the attack.
struct Noticed {
    calm: Times,
    attacked: Times,
}

impl fmt::Display for Noticed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Noticed { calm, attacked } = self;
        let (p99, longest) = (calm.p99(), calm.longest());
        write!(formatter, "P99 {p99:?} calm, {:?} under attack; ", attacked.p99())?;
        write!(formatter, "longest {longest:?} and {:?} of {}", attacked.longest(), attacked.0.len())
    }
}

/// Watches the victims while the attack goes on; `attack` returns what it holds, which is let go afterwards.
pub fn during<T>(name: &str, flags: &[&str], attack: impl Fn(&Server) -> T + Sync) -> Taken {
    during_on(Server::start(&[&["--cores", "0,1"], flags].concat()), name, attack)
}

/// Likewise, on a server with this memory limit, whose resident memory may grow by 1.5 times the limit.
pub fn during_within<T>(
    name: &str,
    bytes_max: u64,
    flags: &[&str],
    attack: impl Fn(&Server) -> T + Sync,
) -> Taken {
    let taken = during(name, &[&["--memory-bytes-max", &bytes_max.to_string()], flags].concat(), attack);
    // The limit covers the counted bytes. docs/internals/memory.md allows the rest for the allocator.
    assert!(taken.most < bytes_max + bytes_max / 2, "{name}: took {} MiB", taken.most >> 20);
    taken
}

/// Likewise, on a server that was started for it.
pub fn during_on<T>(server: Server, name: &str, attack: impl Fn(&Server) -> T + Sync) -> Taken {
    let alone = crate::lock_machine();
    let mut victims = Victims::of(&server);
    let worked = server.cpu_time();
    let calm = victims.calm();
    let calm_work = (server.cpu_time() - worked).mul_f64(REST.div_duration_f64(CALM));
    let (connections, before) = (server.metric("ringbolt_connections"), server.anonymous_bytes());
    // The program's own pages.
    let other = server.resident_bytes() - before;
    let (lent, began) = (time_of_host(), Instant::now());
    let (attacked, ended) = victims.attacked(|| {
        drop(attack(&server));
        let gone = || (server.metric("ringbolt_connections") == connections).then_some(());
        await_some("the end of the attacker's connections", gone);
    });
    drop(alone);
    ended.expect("the attack goes as written");
    let (lent, lasted, left) = (time_of_host() - lent, began.elapsed(), Instant::now());
    let noticed = Noticed { calm, attacked };
    let (afterwards, ended) = victims.attacked(|| await_rest(&server, calm_work, before));
    ended.expect("the server comes to rest");
    let published = server.metric("ringbolt_messages_in_total") - 2.0 * victims.number as f64;
    let most = server.status_bytes("VmHWM").saturating_sub(other);
    let (after, kept, left) = (server.anonymous_bytes(), kept_bytes(&server), left.elapsed());
    let [before_mib, most_mib, after_mib, kept_mib] = [before, most, after, kept].map(|bytes| bytes >> 20);
    println!("{name}: {noticed}; memory {before_mib} MiB, {most_mib} at most, {after_mib} after");
    println!("  {kept_mib} MiB are messages and dead letters that it has promised to keep");
    println!("  P99 {:?} and longest {:?} in the {left:?} after it", afterwards.p99(), afterwards.longest());
    println!("  the attack lasted {lasted:?}, and published {published} messages");
    println!("  P99 {:?} less what a shard waited for its core", noticed.attacked.p99_on_own_cores());
    println!("  the host took the cores for {lent:?}");
    let longest = noticed.attacked.longest().max(afterwards.longest());
    assert!(longest < ANSWERED_WITHIN.mul_f64(crowd()), "{name}: {longest:?}");
    assert_eq!(server.metric("ringbolt_subscriptions"), 2.0, "{name}: nothing is left of the attacker");
    assert_eq!(server.metric("ringbolt_emergency_level"), 0.0, "{name}: what it left is in nobody's way");
    assert!(after < before + kept + LEFT_BYTES_MAX, "{name}: {after_mib} MiB are left");
    victims.end();
    drop(server);
    beside(&attack);
    Taken { most: most.saturating_sub(before), after: after.saturating_sub(before) }
}

/// Of messages and dead letters, which are kept whoever left.
fn kept_bytes(server: &Server) -> u64 {
    (server.metric("ringbolt_work_bytes") + server.metric("ringbolt_dead_letters_bytes")) as u64
}

/// Waits until what an attacker said before it left has been carried out, and the server takes hardly more
/// memory than `before` or has had time for that. The victims alone are `calm_work` in a rest.
fn await_rest(server: &Server, calm_work: Duration, before: u64) {
    await_some("an end of the work it left", || {
        let worked = server.cpu_time();
        thread::sleep(REST);
        (server.cpu_time() - worked < calm_work + REST / 4).then_some(())
    });
    let (since, kept) = (Instant::now(), kept_bytes(server));
    loop {
        let left = server.anonymous_bytes().saturating_sub(before + kept);
        let time_max = if left < LEFT_BYTES_MAX { SETTLES_WITHIN } else { RETURNS_WITHIN };
        if left <= NEXT_TO_NOTHING || since.elapsed() > time_max.mul_f64(crowd()) {
            return;
        }
        thread::sleep(REST / 4);
    }
}

/// For how long a virtual machine's host has run something else on its cores, when they had work to do.
fn time_of_host() -> Duration {
    const TICK: Duration = Duration::from_millis(10);
    let text = std::fs::read_to_string("/proc/stat").expect("a Linux system");
    let stolen = text.split_ascii_whitespace().nth(8).and_then(|ticks| ticks.parse().ok());
    TICK * stolen.expect("a number")
}

/// How many threads want each core, in the mean of the last minute: so much longer takes all there is to do.
fn crowd() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").expect("a Linux system");
    let wanting: f64 = text.split(' ').next().and_then(|mean| mean.parse().ok()).expect("a number");
    let cores = thread::available_parallelism().expect("it has some").get();
    // Those that keep cores awake want nothing.
    ((wanting - SERVER_CORES as f64) / cores as f64).max(1.0)
}

/// What the same does to a nats-server, where one is named.
fn beside<T>(attack: &(impl Fn(&Server) -> T + Sync)) {
    let Some(program) = std::env::var_os("RINGBOLT_HOSTILE_BESIDE") else { return };
    let _alone = crate::lock_machine();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new(program);
    command.args(["-a", "127.0.0.1", "-p", "-1", "-m", "-1"]);
    let server = Server::start_with_urls(folder, command);
    let mut victims = Victims::of(&server);
    let calm = victims.calm();
    // What the attack asks of ringbolt itself fails; what the victims noticed until then counts.
    let noticed = catch_unwind(AssertUnwindSafe(|| victims.attacked(|| drop(attack(&server)))));
    let Ok((attacked, ended)) = noticed else {
        return println!("  nats-server: its clients had no answer in {PATIENCE:?}, or an end: see above");
    };
    let how = if ended.is_ok() { "" } else { ", which did not go as written" };
    println!("  nats-server: {}{how}", Noticed { calm, attacked });
    victims.end();
}

/// The victims run as soon as they have something to do, as if on a machine of their own, where that is
/// allowed.
fn step_forward() {
    let _refused = rustix::process::setpriority_process(None, -NICE);
    schedule("--fifo", "1");
}

/// The calling thread runs when no other wants to.
fn step_back() {
    rustix::process::setpriority_process(None, NICE).expect("everyone may step back");
    schedule("--idle", "0");
}

/// Whether a thread that has stepped back gets at least a tenth of a core.
fn has_idle_time() -> bool {
    const PROBE: Duration = Duration::from_millis(100);
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("it is positive");
    let probe = thread::spawn(move || {
        step_back();
        let (since, before) = (Instant::now(), cpu_time());
        while since.elapsed() < PROBE {}
        10 * (cpu_time() - before) > since.elapsed()
    });
    probe.join().expect("the probe ends")
}

/// Keeps a core from halting, as `idle=poll` does: a busy host takes milliseconds to run one of a virtual
/// machine again.
fn keep_awake(core: CoreId, ready: &Barrier, over: &AtomicBool) {
    core_affinity::set_for_current(core);
    step_back();
    ready.wait();
    while !over.load(Ordering::Relaxed) {
        give_way();
    }
}

/// Gives the calling thread another policy, where there is chrt(1) and that is allowed. With `nice` alone,
/// who has a core keeps it until the next tick of the scheduler, and 4 ms are measured that are not the
/// server's.
fn schedule(policy: &str, priority: &str) {
    if std::env::var_os("RINGBOLT_HOSTILE_NICE_ONLY").is_none() {
        let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
        let done = Command::new("chrt").args([policy, "--pid", priority, &thread]).output();
        if !done.is_ok_and(|done| done.status.success()) {
            println!("skipped: chrt {policy}; times include more of the scheduler's");
        }
    }
}

/// Answers until it is asked for the end.
fn answer(mut responder: Nats) {
    step_forward();
    loop {
        let heard = responder.await_word("\r\n");
        let line = String::from_utf8(heard).expect("a line");
        let Some(reply) = line.strip_prefix("MSG victim.ask 1 ").and_then(|rest| rest.split(' ').next())
        else {
            continue;
        };
        let payload = responder.await_word("\r\n");
        if payload == b"end\r\n" {
            return;
        }
        responder.say(&format!("PUB {reply} {}\r\n", payload.len() - 2));
        responder.say(&String::from_utf8(payload).expect("digits"));
    }
}
