//! Servers, a proxy that cuts connections, and the check of publish outcomes.

use ringbolt_client::{Client, ConnectOptions, Event, Message, Statistics, Subscriber, Wait};
pub use ringbolt_testkit::Server;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use std::io::Read;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// Reached only by a failing test.
pub const PATIENCE: Duration = Duration::from_secs(60);

pub fn start(flags: &[&str]) -> Server {
    Server::start(&[&["--pid-file", "pid", "--native-unix", "socket"], flags].concat())
}

pub fn signal(server: &Server, signal: Signal) {
    let pid = std::fs::read_to_string(server.directory.path().join("pid")).unwrap();
    let pid = Pid::from_raw(pid.trim().parse().unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
    if signal == Signal::STOP {
        // A shard can still answer until the signal has reached every thread.
        waitpid(Some(pid), WaitOptions::UNTRACED).unwrap();
    }
}

/// The addresses for TCP, the Unix socket and shared memory.
pub fn addresses(server: &Server) -> [String; 3] {
    let socket = server.directory.path().join("socket").display().to_string();
    [server.native.clone(), format!("unix://{socket}"), format!("shm://{socket}")]
}

pub fn options() -> ConnectOptions {
    let delay = (Duration::from_millis(2), Duration::from_millis(50));
    ConnectOptions::new()
        .request_timeout(PATIENCE)
        .connection_timeout(PATIENCE)
        .reconnect_delay(delay.0, delay.1)
}

pub fn client_of(addresses: &str) -> Client {
    options().connect_blocking(addresses).unwrap()
}

pub trait Done<T>: Future<Output = ringbolt_client::Result<T>> + Sized {
    /// Waits for success.
    #[track_caller]
    fn done(self) -> T {
        self.wait_timeout(PATIENCE).expect("the operation hangs").unwrap()
    }

    /// Waits for an error.
    #[track_caller]
    fn error(self) -> ringbolt_client::Error {
        self.wait_timeout(PATIENCE).expect("the operation hangs").err().expect("the operation succeeded")
    }
}

/// Requires `Send`, which programs need in order to spawn these futures.
impl<T, F: Future<Output = ringbolt_client::Result<T>> + Send> Done<T> for F {}

#[track_caller]
pub fn next(subscriber: &Subscriber) -> Message {
    async { subscriber.next().await.expect("the subscription ended") }.done()
}

#[track_caller]
pub fn eventually(mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < PATIENCE, "the condition never held");
        std::thread::sleep(Duration::from_millis(5));
    }
}

pub fn events(client: &Client) -> Vec<Event> {
    std::iter::from_fn(|| client.try_next_event()).collect()
}

/// Forwards connections, and cuts each after its number of bytes from the client. The last one is not cut.
pub fn cutting_proxy(target: &str, cuts: Vec<u64>) -> String {
    let (listener, target) = (TcpListener::bind("127.0.0.1:0").unwrap(), target.to_owned());
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for bytes in cuts.into_iter().chain([u64::MAX]) {
            let (client, server) = (listener.accept().unwrap().0, TcpStream::connect(&target).unwrap());
            client.set_nodelay(true).and(server.set_nodelay(true)).unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    std::io::copy(&mut &server, &mut &client).ok();
                    // Otherwise, another shard could serve the next connection before the rest of this one.
                    std::io::copy(&mut &server, &mut std::io::sink())
                });
                std::io::copy(&mut (&client).take(bytes), &mut &server).ok();
                client.shutdown(Shutdown::Both).ok();
                server.shutdown(Shutdown::Write).ok();
            });
        }
    });
    address
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Outcome {
    Accepted,
    Refused,
    Uncertain,
}

/// The outcome of each publish. Checks that none is reported twice and that the counters agree.
pub fn outcomes(events: &[Event], statistics: Statistics) -> Vec<Outcome> {
    let mut all = vec![Outcome::Accepted; statistics.published as usize];
    for event in events {
        let (publishes, outcome) = match event {
            Event::Refused { publishes, .. } => (publishes, Outcome::Refused),
            Event::Uncertain { publishes } => (publishes, Outcome::Uncertain),
            _ => continue,
        };
        for number in publishes.clone() {
            assert_eq!(std::mem::replace(&mut all[number as usize], outcome), Outcome::Accepted, "{number}");
        }
    }
    let counts = [Outcome::Accepted, Outcome::Refused, Outcome::Uncertain]
        .map(|outcome| all.iter().filter(|&&own| own == outcome).count() as u64);
    assert_eq!(counts, [statistics.accepted, statistics.refused, statistics.uncertain]);
    all
}

/// Checks that accepted publishes arrived, refused ones did not, and none arrived twice.
pub fn assert_delivered(outcomes: &[Outcome], arrived: &[u64]) {
    let mut counts = vec![0; outcomes.len()];
    arrived.iter().for_each(|&number| counts[number as usize] += 1);
    for (number, seen) in outcomes.iter().zip(counts).enumerate() {
        let is_right =
            matches!(seen, (Outcome::Accepted, 1) | (Outcome::Refused, 0) | (Outcome::Uncertain, 0 | 1));
        assert!(is_right, "publish {number}: {seen:?}");
    }
}

/// A payload that starts with a number.
pub fn numbered(number: u64, padding: usize) -> Vec<u8> {
    [&number.to_le_bytes()[..], &vec![0; padding]].concat()
}

pub fn number_of(payload: &[u8]) -> u64 {
    u64::from_le_bytes(*payload.first_chunk().unwrap())
}
