//! The admin listener on a single-threaded tokio runtime, which works with and without io_uring.

use super::ask::REQUEST_TIME_MAX;
use super::callers::{Caller, Guard, SAID_TO_ANYBODY, is_for_operators, is_operator, local_socket};
use super::http::{self, Method, Parsed, Request};
use super::letters;
use super::nats;
use super::operations;
use super::pulse::Pulse;
use super::query::Query;
use super::state::{AdminState, Answer, TEXT};
use super::wire::Wire;
use crate::audit::Event;
use crate::config::Listener;
use crate::io::log::Seldom;
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixListener;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, UnixStream};
use tokio::task::{JoinHandle, LocalSet, spawn_local, yield_now};
use tokio::time::{sleep, timeout};

pub(super) const CONNECTIONS_MAX: usize = 64;
/// After so long a connection is closed with its next answer, however often it asks.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(300);
const FAILURES_REPORTED_EVERY: Duration = Duration::from_secs(10);
/// How often the thread checks shard liveness, the local socket and the stop flag.
const HEARTBEAT: Duration = Duration::from_millis(50);
/// Shutdown continues without the admin thread after this time.
const STOP_TIME_MAX: Duration = Duration::from_secs(2);
/// Pages that fail until the server has started.
const NEED_READINESS: [&str; 3] = ["/healthz", "/readyz", "/jsz"];
/// How long those pages wait for the start before they report that it is still in progress.
const START_WAIT_MAX: Duration = Duration::from_secs(3);
const START_POLL: Duration = Duration::from_millis(5);

/// A running admin thread.
#[derive(Debug)]
pub struct AdminHandle {
    thread: std::thread::JoinHandle<()>,
    state: Arc<AdminState>,
    pub address: SocketAddr,
}

impl AdminHandle {
    /// Stops answering and waits a bounded time for the thread to exit.
    pub fn stop(self) {
        self.state.stop.store(true, Ordering::Relaxed);
        let deadline = Instant::now() + STOP_TIME_MAX;
        while !self.thread.is_finished() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

/// Starts answering on `address`. Returns once it is bound.
pub fn spawn(address: SocketAddr, state: Arc<AdminState>) -> io::Result<AdminHandle> {
    spawn_on(crate::io::listener::bind(address)?, address, state)
}

/// Starts answering on a listener that is already bound to `address`.
pub fn spawn_on(
    listener: std::net::TcpListener,
    address: SocketAddr,
    state: Arc<AdminState>,
) -> io::Result<AdminHandle> {
    let (bound, answer) = mpsc::channel();
    let served = Arc::clone(&state);
    let thread = std::thread::Builder::new().name("admin".to_owned()).spawn(move || {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return drop(bound.send(Err(error))),
        };
        LocalSet::new().block_on(&runtime, async move {
            match register(listener, address) {
                Ok((address, listener)) => {
                    let local = listen_locally(address).inspect_err(|error| {
                        tracing::warn!("cannot bind the local admin socket, retrying: {error}");
                    });
                    let _ = bound.send(Ok(address));
                    serve(listener, address, local.ok(), served).await;
                }
                Err(error) => drop(bound.send(Err(error))),
            }
        });
    })?;
    let ended = || io::Error::other("the admin thread ended before it listened");
    let address = answer.recv().map_err(|_| ended())??;
    Ok(AdminHandle { thread, state, address })
}

/// A connection being answered.
struct Conversation {
    caller: Caller,
    phase: Rc<Cell<Phase>>,
    task: JoinHandle<()>,
}

/// What a connection does, and since when.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Phase {
    /// It waits for a request, or for the rest of one.
    Waiting(Instant),
    Answering(Instant),
    Ended,
}

/// What the tasks of the thread share.
struct Desk {
    state: Arc<AdminState>,
    pulse: RefCell<Pulse>,
    guard: RefCell<Guard>,
    conversations: RefCell<Vec<Conversation>>,
}

/// Hands the listener to tokio. Returns the configured address with the actual port.
fn register(listener: std::net::TcpListener, address: SocketAddr) -> io::Result<(SocketAddr, TcpListener)> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let port = listener.local_addr()?.port();
    Ok((SocketAddr::new(address.ip(), port), listener))
}

fn listen_locally(admin: SocketAddr) -> io::Result<UnixListener> {
    let listener = UnixListener::bind_addr(&local_socket(admin)?)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

async fn serve(
    listener: TcpListener,
    address: SocketAddr,
    mut local: Option<UnixListener>,
    state: Arc<AdminState>,
) {
    let (pulse, guard) = (RefCell::new(state.pulse()), RefCell::new(Guard::new()));
    let desk = Rc::new(Desk { state, pulse, guard, conversations: RefCell::default() });
    spawn_local(accept(listener, Rc::clone(&desk)));
    while !desk.state.stop.load(Ordering::Relaxed) {
        desk.state.observe(&mut desk.pulse.borrow_mut());
        // The server before this one may have had its name.
        local = local.or_else(|| listen_locally(address).ok());
        let waiting = local.iter().flat_map(UnixListener::incoming).map_while(Result::ok);
        for stream in waiting.take(CONNECTIONS_MAX).filter(is_operator) {
            if let Ok(stream) = stream.set_nonblocking(true).and_then(|()| UnixStream::from_std(stream)) {
                begin(&desk, Wire::new(stream, None), Caller::Operator).await;
            }
        }
        sleep(HEARTBEAT).await;
    }
}

async fn accept(listener: TcpListener, desk: Rc<Desk>) {
    let wrap = desk.state.protections().wrap(Listener::Admin);
    let (mut failures, started) = (Seldom::new(FAILURES_REPORTED_EVERY), Instant::now());
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                if let Some(times) = failures.happened(started.elapsed()) {
                    tracing::warn!(%error, times, "the admin listener failed to accept a connection");
                }
                // Out of descriptors, most likely: it would fail again at once.
                sleep(HEARTBEAT).await;
                continue;
            }
        };
        // Without one it has gone.
        if let Ok(address) = stream.peer_addr().map(|peer| peer.ip().to_canonical())
            && (wrap.is_none() || desk.guard.borrow_mut().takes(&desk.state, address))
        {
            let _slower_without = stream.set_nodelay(true);
            begin(&desk, Wire::new(stream, wrap.as_ref()), Caller::At(address)).await;
        }
        yield_now().await;
    }
}

async fn begin(desk: &Rc<Desk>, wire: Wire, caller: Caller) {
    let evicted = make_room(&mut desk.conversations.borrow_mut());
    let phase = Rc::new(Cell::new(Phase::Waiting(Instant::now())));
    let (shared, now) = (Rc::clone(desk), Rc::clone(&phase));
    let task = spawn_local(async move {
        converse(wire, caller, &shared, &now).await;
        now.set(Phase::Ended);
    });
    desk.conversations.borrow_mut().push(Conversation { caller, phase, task });
    if let Some(evicted) = evicted {
        evicted.task.abort();
        let _cancelled = evicted.task.await;
    }
}

/// If there is no room for another connection, takes one out of the caller that has most: that which has
/// waited longest. Who comes now is answered whatever the others do.
fn make_room(conversations: &mut Vec<Conversation>) -> Option<Conversation> {
    conversations.retain(|conversation| conversation.phase.get() != Phase::Ended);
    if conversations.len() < CONNECTIONS_MAX {
        return None;
    }
    let of_others =
        |one: &Conversation| conversations.iter().filter(|other| other.caller != one.caller).count();
    let (place, _) =
        conversations.iter().enumerate().min_by_key(|(_, one)| (of_others(one), one.phase.get()))?;
    Some(conversations.swap_remove(place))
}

async fn converse(mut wire: Wire, caller: Caller, desk: &Desk, phase: &Cell<Phase>) {
    let mut buffer = Vec::new();
    let opened = Instant::now();
    loop {
        phase.set(Phase::Waiting(Instant::now()));
        let request = read_request(&mut wire, &mut buffer).await;
        phase.set(Phase::Answering(Instant::now()));
        let (answer, keep_alive) = match request {
            Parsed::Incomplete => return,
            Parsed::Bad(status) => {
                let problem = match status {
                    413 => "request bodies are not accepted: use query parameters",
                    431 => "the request has too many or too long headers",
                    _ => "malformed HTTP request",
                };
                let answer = (status, "text/plain", format!("{problem}\n"));
                (http::response(&answer, Method::Get, false, None), false)
            }
            Parsed::Request(Request { method: Method::Other, .. }) => {
                let answer = (405, "text/plain", "method not allowed: use GET, HEAD or POST\n".to_owned());
                (http::response(&answer, Method::Get, false, None), false)
            }
            Parsed::Request(request) => {
                buffer.drain(..request.head_bytes);
                let answer = answer(&request, caller, wire.names(), desk).await;
                let keep_alive =
                    request.keep_alive && answer.0 != 429 && opened.elapsed() < CONNECTION_TIME_MAX;
                let is_allowed =
                    |allowed: &&String| *allowed == "*" || Some(*allowed) == request.origin.as_ref();
                let allowed = desk.state.facts.origins.iter().find(is_allowed).map(String::as_str);
                (http::response(&answer, request.method, keep_alive, allowed), keep_alive)
            }
        };
        let written = timeout(REQUEST_TIME_MAX, wire.write(&answer, !keep_alive)).await;
        if !matches!(written, Ok(Ok(()))) || !keep_alive {
            return;
        }
    }
}

async fn answer(request: &Request, caller: Caller, names: &[String], desk: &Desk) -> Answer {
    let (state, query) = (&*desk.state, Query(&request.query));
    let path = within(&state.facts.base_path, &request.path);
    state.requests.count(path);
    let unknown = request.host.as_ref().filter(|host| !state.facts.hosts.admit(host, state.facts.is_exposed));
    if let Some(host) = unknown.filter(|_| !SAID_TO_ANYBODY.contains(&path)) {
        let fix = "add its name to the admin_hosts setting (--admin-hosts NAME), or use an IP address";
        return (421, TEXT, format!("host '{}' is not allowed: {fix}\n", host.escape_ascii()));
    }
    if is_for_operators(path) && request.from_a_page {
        return (
            403,
            TEXT,
            "browser requests are refused: send 'Ringbolt-Admin: 1' and no Origin\n".to_owned(),
        );
    }
    if let Some(refusal) =
        desk.guard.borrow_mut().refusal(state, caller, path, request.bearer.as_deref(), names)
    {
        return refusal;
    }
    let was_starting = !state.ready.load(Ordering::Relaxed);
    let mut answer = carry_out(request.method, path, &query, desk).await;
    if was_starting && answer.0 >= 500 && NEED_READINESS.contains(&path) {
        await_ready(state).await;
        answer = carry_out(request.method, path, &query, desk).await;
    }
    if is_for_operators(path) {
        let address = if let Caller::At(address) = caller { Some(address) } else { None };
        let about = ["id", "cid"].iter().find_map(|key| query.get(key));
        let (user, status) = (names.first(), answer.0);
        let data =
            json!({ "path": path, "about": about, "status": status, "address": address, "user": user });
        state.post().audit(|| Event::new("admin.request", data));
    }
    answer
}

/// Client ports open before the shards run. A client that connects then waits, and so does a probe.
async fn await_ready(state: &AdminState) {
    let deadline = Instant::now() + START_WAIT_MAX;
    while !state.ready.load(Ordering::Relaxed) && Instant::now() < deadline {
        sleep(START_POLL).await;
    }
}

async fn carry_out(method: Method, path: &str, query: &Query<'_>, desk: &Desk) -> Answer {
    let state = &*desk.state;
    match (method, path) {
        (Method::Post, operations::RELOAD) => operations::said(operations::reload(state).await),
        (Method::Post, operations::KICK) => match query.number("cid") {
            Ok(number) => operations::said(operations::kick(state, number).await),
            Err(refusal) => refusal,
        },
        (Method::Get, letters::PATH) => letters::list(state, query).await,
        (Method::Post, letters::REPLAY) => letters::replay(state, query).await,
        (Method::Post, letters::PURGE) => letters::purge(state, query).await,
        (Method::Post, _) => (405, TEXT, "method not allowed: use GET or HEAD\n".to_owned()),
        _ => nats::page(state, path, query).await.unwrap_or_else(|| state.answer(path, &desk.pulse.borrow())),
    }
}

/// The next request in `buffer`; `Incomplete` if the client went away or took too long.
async fn read_request(wire: &mut Wire, buffer: &mut Vec<u8>) -> Parsed {
    let deadline = Instant::now() + REQUEST_TIME_MAX;
    loop {
        // Who always has more to say would never wait.
        yield_now().await;
        match http::parse(buffer) {
            Parsed::Incomplete => {}
            parsed => return parsed,
        }
        let Some(left) = deadline.checked_duration_since(Instant::now()) else { return Parsed::Incomplete };
        if !matches!(timeout(left, wire.read(buffer)).await, Ok(Ok(true))) {
            return Parsed::Incomplete;
        }
    }
}

/// The page that is meant. The pages are also there without the base path.
pub(super) fn within<'p>(base_path: &str, path: &'p str) -> &'p str {
    match path.strip_prefix(base_path) {
        Some("") => "/",
        Some(rest) if rest.starts_with('/') => rest,
        _ => path,
    }
}
