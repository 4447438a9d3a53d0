//! The admin listener on a single-threaded tokio runtime, which works with and without io_uring.

use super::authorization::{Caller, Guard, LIVE_PAGE, PUBLIC_PATHS, Rights, is_admin_path, is_administrator};
use super::backup::{self, Sessions};
use super::cluster;
use super::connection::HttpConnection;
use super::dead_letters;
use super::diagnostics;
use super::exposition;
use super::http::{self, Method, Parsed, Request};
use super::live_link;
use super::liveness::Liveness;
use super::nats;
use super::operations;
use super::overview::tasks::{self, Viewer};
use super::overview::{self, Baselines};
use super::query::Query;
use super::queues;
use super::shard_queries::REQUEST_TIME_MAX;
use super::state::{AdminState, Response, TEXT};
use crate::audit::Event;
use crate::config::Listener;
use crate::io::telemetry::log::LogLimiter;
use ringbolt_commands::local_admin::{LINK_PATH, socket_name};
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, UnixListener};
use tokio::task::{JoinHandle, LocalSet, spawn_local, yield_now};
use tokio::time::{sleep, timeout};

pub(crate) const CONNECTIONS_MAX: usize = 64;
/// A connection older than this is closed after its next response.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(300);
const FAILURES_REPORTED_EVERY: Duration = Duration::from_secs(10);
/// How often the thread checks shard liveness and the stop flag, and retries a failed listener.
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
    spawn_on(crate::io::transport::sockets::bind(address)?, address, state)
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
    let ended = || io::Error::other("the admin thread exited during startup");
    let address = answer.recv().map_err(|_| ended())??;
    Ok(AdminHandle { thread, state, address })
}

/// An open admin connection.
struct Client {
    caller: Caller,
    phase: Rc<Cell<Phase>>,
    task: JoinHandle<()>,
}

/// A connection's state, and when it began.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Phase {
    /// Waiting for a complete request.
    Waiting(Instant),
    Answering(Instant),
    Ended,
}

/// What the tasks of the thread share.
struct Context {
    address: SocketAddr,
    state: Arc<AdminState>,
    liveness: RefCell<Liveness>,
    guard: RefCell<Guard>,
    clients: RefCell<Vec<Client>>,
    backups: Sessions,
    baselines: Baselines,
}

impl Context {
    fn is_responsive(&self) -> bool {
        self.liveness.borrow().unresponsive(Instant::now()).is_none()
    }
}

/// Hands the listener to tokio. Returns the configured address with the actual port.
fn register(listener: std::net::TcpListener, address: SocketAddr) -> io::Result<(SocketAddr, TcpListener)> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let port = listener.local_addr()?.port();
    Ok((SocketAddr::new(address.ip(), port), listener))
}

fn listen_locally(admin: SocketAddr) -> io::Result<UnixListener> {
    let listener = std::os::unix::net::UnixListener::bind_addr(&socket_name(admin)?)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

async fn serve(
    listener: TcpListener,
    address: SocketAddr,
    local: Option<UnixListener>,
    state: Arc<AdminState>,
) {
    let (liveness, guard) = (RefCell::new(state.liveness()), RefCell::new(Guard::new()));
    let context = Rc::new(Context {
        address,
        state,
        liveness,
        guard,
        clients: RefCell::default(),
        backups: Sessions::default(),
        baselines: Baselines::default(),
    });
    spawn_local(accept(listener, Rc::clone(&context)));
    spawn_local(accept_locally(local, Rc::clone(&context)));
    spawn_local(survey_queues(Rc::clone(&context)));
    spawn_local(survey_others(Rc::clone(&context)));
    spawn_local(watch_tasks(Rc::clone(&context)));
    while !context.state.stop.load(Ordering::Relaxed) {
        context.state.observe(&mut context.liveness.borrow_mut());
        sleep(HEARTBEAT).await;
    }
}

async fn accept_locally(mut listener: Option<UnixListener>, context: Rc<Context>) {
    loop {
        // A previous server may have held the name until now.
        listener = listener.or_else(|| listen_locally(context.address).ok());
        let accepted = match &listener {
            Some(listener) => listener.accept().await.ok(),
            None => None,
        };
        match accepted {
            Some((stream, _)) if is_administrator(&stream) => {
                begin(&context, HttpConnection::new(stream, None), Caller::Administrator).await;
            }
            Some(_) => {}
            None => sleep(HEARTBEAT).await,
        }
        yield_now().await;
    }
}

async fn survey_queues(context: Rc<Context>) {
    queues::keep_surveying(&context.state, || context.is_responsive()).await;
}

async fn survey_others(context: Rc<Context>) {
    queues::keep_surveying_others(&context.state, || context.is_responsive()).await;
}

async fn watch_tasks(context: Rc<Context>) {
    queues::keep_watching_tasks(&context.state, || context.is_responsive()).await;
}

async fn accept(listener: TcpListener, context: Rc<Context>) {
    let wrap = context.state.acceptors().wrap(Listener::Admin);
    let (mut failures, started) = (LogLimiter::new(FAILURES_REPORTED_EVERY), Instant::now());
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                if let Some(times) = failures.record(started.elapsed()) {
                    tracing::warn!(%error, times, "the admin listener failed to accept a connection");
                }
                // Probably out of descriptors, so an immediate retry would fail too.
                sleep(HEARTBEAT).await;
                continue;
            }
        };
        // A connection without a peer address has already closed.
        if let Ok(address) = stream.peer_addr().map(|peer| peer.ip().to_canonical())
            && (wrap.is_none() || context.guard.borrow_mut().try_acquire(&context.state, address))
        {
            let _slower_without = stream.set_nodelay(true);
            begin(&context, HttpConnection::new(stream, wrap.as_ref()), Caller::Remote(address)).await;
        }
        yield_now().await;
    }
}

async fn begin(context: &Rc<Context>, connection: HttpConnection, caller: Caller) {
    let evicted = evict_if_full(&mut context.clients.borrow_mut());
    let phase = Rc::new(Cell::new(Phase::Waiting(Instant::now())));
    let (shared, now) = (Rc::clone(context), Rc::clone(&phase));
    let task = spawn_local(async move {
        serve_connection(connection, caller, &shared, &now).await;
        now.set(Phase::Ended);
    });
    context.clients.borrow_mut().push(Client { caller, phase, task });
    if let Some(evicted) = evicted {
        evicted.task.abort();
        let _cancelled = evicted.task.await;
    }
}

/// At the connection limit, removes the longest-idle connection of the caller that has the most. A new
/// request is therefore always served.
fn evict_if_full(clients: &mut Vec<Client>) -> Option<Client> {
    clients.retain(|client| client.phase.get() != Phase::Ended);
    if clients.len() < CONNECTIONS_MAX {
        return None;
    }
    let of_others = |one: &Client| clients.iter().filter(|other| other.caller != one.caller).count();
    let (index, _) = clients.iter().enumerate().min_by_key(|(_, one)| (of_others(one), one.phase.get()))?;
    Some(clients.swap_remove(index))
}

async fn serve_connection(
    mut connection: HttpConnection,
    caller: Caller,
    context: &Context,
    phase: &Cell<Phase>,
) {
    let mut buffer = Vec::new();
    let opened = Instant::now();
    loop {
        phase.set(Phase::Waiting(Instant::now()));
        let request = read_request(&mut connection, &mut buffer).await;
        phase.set(Phase::Answering(Instant::now()));
        let mut session = None;
        let (answer, keep_alive) = match request {
            Parsed::Incomplete => return,
            Parsed::Bad(status) => {
                let problem = match status {
                    413 => "only the answer to a task takes a body, of up to 64 KiB with a Content-Length",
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
                buffer.drain(..request.head_bytes + request.body.len());
                let answer = answer(&request, caller, connection.names(), context).await;
                if answer.0 == 200 && backup::is_path(&request.path) {
                    session = context.backups.open();
                }
                let keep_alive =
                    request.keep_alive && answer.0 != 429 && opened.elapsed() < CONNECTION_TIME_MAX;
                let is_allowed =
                    |allowed: &&String| *allowed == "*" || Some(*allowed) == request.origin.as_ref();
                let allowed = context.state.info.origins.iter().find(is_allowed).map(String::as_str);
                (http::response(&answer, request.method, keep_alive, allowed), keep_alive)
            }
        };
        let written = timeout(REQUEST_TIME_MAX, connection.write(&answer, !keep_alive)).await;
        if let Some(session) = session {
            return session.serve(&mut connection, &context.state).await;
        }
        if !matches!(written, Ok(Ok(()))) || !keep_alive {
            return;
        }
    }
}

async fn answer(request: &Request, caller: Caller, names: &[String], context: &Context) -> Response {
    let (state, query) = (&*context.state, Query(&request.query));
    let path = within(&state.info.base_path, &request.path);
    state.requests.count(path);
    let unknown = request.host.as_ref().filter(|host| !state.info.hosts.admit(host, state.info.is_exposed));
    if let Some(host) = unknown.filter(|_| !PUBLIC_PATHS.contains(&path)) {
        let fix = "add its name to the admin_hosts setting (--admin-hosts NAME), or use an IP address";
        return (421, TEXT, format!("host '{}' is not allowed: {fix}\n", host.escape_ascii()));
    }
    let is_for_tasks = tasks::is_path(path);
    if is_for_tasks && request.from_other_site {
        let fix = "send 'Ringbolt-Admin: 1' and no other Origin";
        return (403, TEXT, format!("requests from other web pages are refused: {fix}\n"));
    }
    if is_admin_path(path) && !is_for_tasks && request.from_browser {
        return (
            403,
            TEXT,
            "browser requests are refused: send 'Ringbolt-Admin: 1' and no Origin\n".to_owned(),
        );
    }
    let rights = Rights::of(state, caller, request, names);
    if let Some(refusal) = context.guard.borrow_mut().refusal(state, caller, path, &rights) {
        return refusal;
    }
    let viewer = rights.viewer();
    let was_starting = !state.ready.load(Ordering::Relaxed);
    let mut answer = if backup::is_path(&request.path) {
        context.backups.admit(state, caller)
    } else if path == LINK_PATH {
        live_link::answer(state, context.address, caller)
    } else if is_for_tasks {
        tasks::answer(state, request, path, &query, viewer).await
    } else {
        route(request.method, path, &query, viewer, context).await
    };
    if path == "/metrics" && answer.0 == 200 && exposition::prefers_plain_text(&request.accept) {
        (answer.1, answer.2) = exposition::to_plain_text(&answer.2);
    }
    if was_starting && answer.0 >= 500 && NEED_READINESS.contains(&path) {
        await_ready(state).await;
        answer = route(request.method, path, &query, viewer, context).await;
    }
    if is_admin_path(path) || backup::is_path(path) && caller == Caller::Administrator {
        let address = if let Caller::Remote(address) = caller { Some(address) } else { None };
        let about = match cluster::OPERATIONS.contains(&path) {
            true => Some(query.0.into()),
            false if is_for_tasks => Some(query.only(|name| name != "cursor").into()),
            false => ["id", "cid"].iter().find_map(|key| query.get(key)),
        };
        let (user, status) = (names.first(), answer.0);
        let data =
            json!({ "path": path, "about": about, "status": status, "address": address, "user": user });
        let is_poll = is_for_tasks && request.method != Method::Post;
        if !(is_poll && context.guard.borrow_mut().repeats_read(&data)) {
            state.control().audit(|| Event::new("admin.request", data));
        }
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

async fn route(method: Method, path: &str, query: &Query<'_>, viewer: Viewer, context: &Context) -> Response {
    let state = &*context.state;
    if ["/hints", overview::PATH, "/overview/hints"].contains(&path) && context.is_responsive() {
        queues::ask_about_others(state).await;
    }
    match (method, path) {
        (Method::Post, operations::RELOAD) => operations::to_response(operations::reload(state).await),
        (Method::Post, operations::KICK) => match query.number("cid") {
            Ok(number) => operations::to_response(operations::kick(state, number).await),
            Err(refusal) => refusal,
        },
        (Method::Get, dead_letters::PATH) => dead_letters::list(state, query).await,
        (Method::Post, dead_letters::REPLAY) => dead_letters::replay(state, query).await,
        (Method::Post, dead_letters::PURGE) => dead_letters::purge(state, query).await,
        (Method::Get, cluster::STATUS) => cluster::to_response(cluster::status(state).await),
        (Method::Get, cluster::STREAMS) => cluster::to_response(cluster::streams(state).await),
        (Method::Post, _) if cluster::OPERATIONS.contains(&path) => {
            cluster::to_response(cluster::operate(state, path, query).await)
        }
        (Method::Post, _) => (405, TEXT, "method not allowed: use GET or HEAD\n".to_owned()),
        _ if diagnostics::PATHS.contains(&path) => diagnostics::page(state, path, query),
        (_, "/readyz") => state.readiness(query.get("replicas").as_deref(), &context.liveness.borrow()),
        (_, LIVE_PAGE) => overview::live_page(),
        _ if path.starts_with(overview::PATH) => {
            let stuck = context.liveness.borrow().unresponsive(Instant::now());
            overview::answer(state, &context.baselines, stuck, path, query, viewer).await
        }
        _ => nats::page(state, path, query)
            .await
            .unwrap_or_else(|| state.answer(path, &context.liveness.borrow())),
    }
}

/// The next request in `buffer`; `Incomplete` if the client went away or took too long.
async fn read_request(connection: &mut HttpConnection, buffer: &mut Vec<u8>) -> Parsed {
    let deadline = Instant::now() + REQUEST_TIME_MAX;
    loop {
        // Otherwise a client that pipelines requests would starve the other tasks.
        yield_now().await;
        match http::parse(buffer) {
            Parsed::Incomplete => {}
            parsed => return parsed,
        }
        let Some(left) = deadline.checked_duration_since(Instant::now()) else { return Parsed::Incomplete };
        if !matches!(timeout(left, connection.read(buffer)).await, Ok(Ok(true))) {
            return Parsed::Incomplete;
        }
    }
}

/// Strips the base path. Pages are also served without it.
pub(super) fn within<'p>(base_path: &str, path: &'p str) -> &'p str {
    match path.strip_prefix(base_path) {
        Some("") => "/",
        Some(rest) if rest.starts_with('/') => rest,
        _ => path,
    }
}
