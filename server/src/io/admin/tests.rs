//! Tests of the admin API over real sockets.

use super::liveness::{Liveness, SILENCE_MAX};
use super::{AdminHandle, AdminState, ServerInfo, spawn};
use crate::config::AdminCredentials;
use crate::config::{AdminToken, Config, Listener, Sources};
use crate::io::telemetry::metrics::SharedCounters;
use ringbolt_shard::auth::Access;
use ringbolt_shard::metrics::{Counter, Counters};
use ringbolt_shard::monitoring::closed_connections::ClosedTotals;
use ringbolt_shard::monitoring::connections::Traffic;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

fn state_of(counters: Arc<SharedCounters>) -> AdminState {
    let config = Config::from_sources(&Sources::defaults()).expect("valid settings");
    let limits = config.limits().expect("consistent settings");
    AdminState::new(vec![counters], ServerInfo::default(), &config.access, &limits, String::new(), None)
}

fn start() -> (AdminHandle, Arc<AdminState>, Arc<SharedCounters>) {
    let counters = Arc::<SharedCounters>::default();
    let state = Arc::new(state_of(Arc::clone(&counters)));
    let address = SocketAddr::from(([127, 0, 0, 1], 0));
    let handle = spawn(address, Arc::clone(&state)).expect("a free port");
    (handle, state, counters)
}

fn connect(handle: &AdminHandle) -> TcpStream {
    let stream = TcpStream::connect(handle.address).expect("connects");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("sets");
    stream.set_nodelay(true).expect("sets");
    stream
}

/// Sends a request and reads until the server closes.
fn ask(handle: &AdminHandle, request: &[u8]) -> String {
    let mut stream = connect(handle);
    stream.write_all(request).expect("writes");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("an answer, then the end");
    text
}

fn get(handle: &AdminHandle, path: &str) -> String {
    ask(handle, format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes())
}

#[test]
fn ready_only_between_start_and_drain() {
    let (handle, state, _) = start();
    assert!(get(&handle, "/readyz").starts_with("HTTP/1.1 503 "));
    assert!(get(&handle, "/healthz").starts_with("HTTP/1.1 200 "), "a starting server is healthy");
    state.ready.store(true, Ordering::Relaxed);
    assert!(get(&handle, "/readyz").starts_with("HTTP/1.1 200 "));
    state.draining.store(true, Ordering::Relaxed);
    assert!(get(&handle, "/readyz").ends_with("draining\n"));
    handle.stop();
}

#[test]
fn dead_letters_are_not_for_pages_in_a_browser() {
    let (handle, state, _) = start();
    state.apply_security(
        AdminCredentials { tokens: [None, token(), None], ..Default::default() },
        false,
        &[],
    );
    let request = |line: &str, header: &str| {
        ask(
            &handle,
            format!("{line} HTTP/1.1\r\nHost: localhost\r\n{header}Connection: close\r\n\r\n").as_bytes(),
        )
    };
    for line in ["POST /dead-letters/purge?all=1", "POST /dead-letters/replay?all=1", "GET /dead-letters"] {
        assert!(request(line, "").starts_with("HTTP/1.1 403 "), "{line}");
    }
    // CORS can allow custom headers, but a page cannot forge these two.
    for header in ["Origin: http://localhost:9090\r\n", "Sec-Fetch-Site: cross-site\r\n"] {
        let header = format!("Ringbolt-Admin: test\r\n{header}");
        assert!(request("POST /dead-letters/purge?all=1", &header).starts_with("HTTP/1.1 403 "), "{header}");
    }
    let header = "Ringbolt-Admin: test\r\nAuthorization: Bearer 0123456789abcdefghijklmn\r\n";
    assert!(request("POST /dead-letters/purge", header).starts_with("HTTP/1.1 400 "), "which?");
    assert!(request("POST /dead-letters/purge?all=1", header).starts_with("HTTP/1.1 503 "), "no shards here");
    assert!(request("OPTIONS /metrics", "").starts_with("HTTP/1.1 200 "));
    assert!(request("POST /metrics", "").starts_with("HTTP/1.1 405 "));
    handle.stop();
}

#[test]
fn metrics_are_what_the_shard_last_published() {
    let (handle, _, shared) = start();
    let mut counters = Counters::default();
    counters.set(Counter::Connections, 42);
    shared.publish(&counters);
    let text = get(&handle, "/metrics");
    assert!(text.contains("\r\nContent-Type: application/openmetrics-text; version=1.0.0"), "{text}");
    assert!(text.contains("ringbolt_connections{shard=\"0\"} 42\n"), "{text}");
    handle.stop();
}

#[test]
fn a_request_in_single_bytes_and_two_in_one_are_answered_alike() {
    let (handle, _, _) = start();
    let request = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let last = b"GET /nothing HTTP/1.1\r\nConnection: close\r\n\r\n";
    let mut stream = connect(&handle);
    request.iter().for_each(|byte| stream.write_all(&[*byte]).expect("writes"));
    stream.write_all(&[&request[..], last].concat()).expect("writes");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("three answers, then the end");
    assert_eq!(text.matches("HTTP/1.1 200 OK").count(), 2, "{text}");
    assert_eq!(text.matches("HTTP/1.1 404 Not Found").count(), 1, "{text}");
    handle.stop();
}

#[test]
fn invalid_requests_are_refused() {
    let (handle, _, _) = start();
    let endless = [b"GET / HTTP/1.1\r\nX: ".to_vec(), vec![b'x'; super::http::HEAD_BYTES_MAX]].concat();
    for (request, status) in [
        (&b"\x16\x03\x01\x00\xee\r\n\r\n"[..], "400"),
        (b"POST /metrics HTTP/1.1\r\n\r\n", "405"),
        (b"GET / HTTP/1.1\r\nContent-Length: 4\r\n\r\n", "413"),
        (&endless, "431"),
    ] {
        // Read only the status: closing with unread input may reset the connection.
        let mut stream = connect(&handle);
        stream.write_all(request).expect("writes");
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).expect("an answer");
        assert_eq!(&answer, format!("HTTP/1.1 {status}").as_bytes());
    }
    handle.stop();
}

#[test]
fn stopping_ends_open_connections_and_frees_the_address() {
    let (handle, _, _) = start();
    let mut idle = connect(&handle);
    assert!(get(&handle, "/healthz").ends_with("{\"status\":\"ok\"}"));
    let address = handle.address;
    handle.stop();
    assert_eq!(idle.read(&mut [0; 1]).expect("the connection ends"), 0);
    // The listener may close shortly after the stop.
    let limit = Instant::now() + Duration::from_secs(10);
    while TcpStream::connect(address).is_ok() {
        assert!(Instant::now() < limit, "nobody listens");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn hung_shard_fails_the_health_check_unless_draining() {
    let state = state_of(Arc::default());
    let Some(long_ago) = Instant::now().checked_sub(2 * SILENCE_MAX) else { return };
    let unresponsive = Liveness::new(1, long_ago);
    assert_eq!(state.health(&unresponsive).0, 503);
    assert_eq!(state.health(&state.liveness()).0, 200);
    state.draining.store(true, Ordering::Relaxed);
    assert_eq!(state.health(&unresponsive).0, 200);
}

#[test]
fn dns_rebinding_is_refused() {
    let (handle, _, _) = start();
    let request = |path: &str, host: &str| {
        let head = format!("GET {path} HTTP/1.1\r\n{host}Ringbolt-Admin: x\r\nConnection: close\r\n\r\n");
        ask(&handle, head.as_bytes())
    };
    for path in ["/metrics", "/varz", "/connz", "/dead-letters", "/dead-letters?id=0-1"] {
        let answer = request(path, "Host: evil.example:9090\r\n");
        assert!(answer.starts_with("HTTP/1.1 421 Misdirected Request\r\n"), "{path}: {answer}");
    }
    for path in ["/healthz", "/metrics"] {
        for host in ["", "Host: localhost:9090\r\n", "Host: 127.0.0.1\r\n", "Host: [::1]:9090\r\n"] {
            assert!(request(path, host).starts_with("HTTP/1.1 200 "), "{path} {host}");
        }
    }
    assert!(request("/healthz", "Host: balancer.example\r\n").starts_with("HTTP/1.1 200 "), "a probe");
    handle.stop();
}

const HEALTH: &[u8] = b"GET /healthz HTTP/1.1\r\nConnection: close\r\n\r\n";

#[test]
fn new_request_is_served_at_the_connection_limit() {
    let (handle, _, _) = start();
    // Open silent connections, partial requests and idle keep-alive connections.
    let mut open: Vec<TcpStream> = Vec::new();
    for number in 0..3 * super::server::CONNECTIONS_MAX {
        let mut stream = connect(&handle);
        let text: &[u8] = match number % 3 {
            0 => b"",
            1 => b"GET /healthz HTTP/1.1\r\n",
            _ => b"GET /healthz HTTP/1.1\r\n\r\n",
        };
        stream.write_all(text).expect("writes");
        open.push(stream);
    }
    assert!(ask(&handle, HEALTH).ends_with("{\"status\":\"ok\"}"));
    // The oldest connection was evicted.
    assert!(matches!(open[0].read(&mut [0; 1]), Ok(0) | Err(_)), "closed");
    let last = open.last_mut().expect("open");
    last.read_exact(&mut [0; 12]).expect("it was answered, and stays");
    handle.stop();
}

#[test]
fn a_base_path_ends_where_a_name_does() {
    for (base, path, page) in [
        ("", "/healthz", "/healthz"),
        ("/nats", "/nats", "/"),
        ("/nats", "/nats/varz", "/varz"),
        ("/nats", "/varz", "/varz"),
        ("/h", "/healthz", "/healthz"),
        ("/metrics", "/metrics/metrics", "/metrics"),
    ] {
        assert_eq!(super::server::within(base, path), page, "{base}");
    }
}

#[test]
fn account_totals_never_decrease() {
    let config = Config::from_sources(&Sources::defaults()).expect("valid settings");
    let limits = config.limits().expect("consistent settings");
    let mut settings = super::settings::Settings::new(&Access::default(), &limits, String::new());
    let totals = |messages_in, bytes_out| ClosedTotals {
        traffic: Traffic { messages_in, bytes_out, ..Traffic::default() },
        slow_consumers: 1,
    };
    for (name, now, reported) in [
        ("a", totals(5, 1), (5, 1)),
        ("a", totals(3, 2), (5, 2)),
        ("b", totals(1, 1), (1, 1)),
        ("a", totals(9, 0), (9, 2)),
    ] {
        let ClosedTotals { traffic, .. } = settings.monotonic_totals(name, now);
        assert_eq!((traffic.messages_in, traffic.bytes_out), reported);
    }
}

#[test]
fn exposed_listener_requires_a_token_except_for_probes() {
    let mut state = state_of(Arc::default());
    state.info.is_exposed = true;
    let state = Arc::new(state);
    let handle = spawn(SocketAddr::from(([127, 0, 0, 1], 0)), Arc::clone(&state)).expect("a free port");
    state.apply_security(AdminCredentials::default(), false, &[Listener::Admin]);
    assert!(get(&handle, "/metrics").contains("ringbolt_listener_open{listener=\"admin\"} 1\n"));
    state.apply_security(AdminCredentials { tokens: [None, token(), None], ..Default::default() }, true, &[]);
    for (path, status) in [("/metrics", "401"), ("/varz", "401"), ("/", "401"), ("/healthz", "200")] {
        assert_eq!(&get(&handle, path)[9..12], status, "{path}");
    }
    let request = b"GET /varz HTTP/1.0\r\nauthorization: bearer 0123456789abcdefghijklmn\r\n\r\n";
    assert!(ask(&handle, request).starts_with("HTTP/1.1 200 "));
    handle.stop();
}

fn token() -> Option<AdminToken> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "0123456789abcdefghijklmn").expect("writes");
    AdminToken::load(file.path().to_owned()).ok()
}

#[test]
fn probes_sent_during_startup_wait_for_it() {
    for path in ["/healthz", "/readyz"] {
        let mut state = state_of(Arc::default());
        state.info.health_is_readiness = true;
        let state = Arc::new(state);
        let handle = spawn(SocketAddr::from(([127, 0, 0, 1], 0)), Arc::clone(&state)).expect("a free port");
        let mut probe = connect(&handle);
        probe.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).expect("writes");
        assert!(get(&handle, "/metrics").starts_with("HTTP/1.1 200 "), "other requests do not wait");
        state.ready.store(true, Ordering::Relaxed);
        let reply = std::io::read_to_string(probe).expect("a reply");
        assert!(reply.starts_with("HTTP/1.1 200 "), "{reply}");
        handle.stop();
    }
}

#[test]
fn paths_are_cleaned_before_routing_and_access_checks() {
    let (handle, ..) = start();
    for (path, status) in
        [("//varz", 200), ("/a/.././varz", 200), ("//", 200), ("/healthz/..//dead-letters", 403)]
    {
        assert!(get(&handle, path).starts_with(&format!("HTTP/1.1 {status} ")), "{path}");
    }
    handle.stop();
}

#[test]
fn uptime_ignores_wall_clock_steps() {
    let mut state = state_of(Arc::default());
    state.started -= Duration::from_secs(86_400);
    let varz = super::nats::varz(&state, Default::default());
    assert!(!varz["uptime"].as_str().expect("text").contains('d'), "{varz}");
}
