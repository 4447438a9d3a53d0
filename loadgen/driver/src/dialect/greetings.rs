//! What servers have said of themselves. The parsers report each greeting to this module, so no command needs
//! a connection of its own to ask for a server's build, name or version.

use ringbolt_protocol::text;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The builds of the servers: 0 is unknown, 1 is release and 2 is demo. Among several, the highest counts.
pub static SERVERS_OF_RUN: AtomicU8 = AtomicU8::new(0);
pub static SERVERS_OF_COMMAND: AtomicU8 = AtomicU8::new(0);
/// The name and the version of the server that has greeted first.
static FIRST_GREETING: Mutex<Option<(String, String)>> = Mutex::new(None);

/// A process makes one run at a time, and the next may have another server.
pub fn begin_run() {
    SERVERS_OF_RUN.store(0, Ordering::Relaxed);
}

/// A run clears it before it connects to its first node.
pub fn first_greeting() -> MutexGuard<'static, Option<(String, String)>> {
    FIRST_GREETING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes the JSON of a NATS `INFO`. Only the first is parsed, because the churn workload connects in a loop.
#[cold]
pub(crate) fn record_info(info: &[u8]) {
    const MEMBER: &[u8] = br#""ringbolt":""#;
    let rest = memchr::memmem::find(info, MEMBER).map(|start| &info[start + MEMBER.len()..]);
    if let Some(version) = rest.and_then(|rest| rest.split(|&byte| byte == b'"').next()) {
        record_version(version);
    }
    let parsed = || {
        let info: serde_json::Value = serde_json::from_slice(info).ok()?;
        let field = |name: &str| info[name].as_str().map(text::line);
        field("server_name").zip(field("ringbolt").or_else(|| field("version")))
    };
    let mut first = first_greeting();
    *first = first.take().or_else(parsed);
}

/// Takes a greeting in the native protocol.
#[cold]
pub(crate) fn record_welcome(name: &str, version: &str) {
    record_version(version.as_bytes());
    first_greeting().get_or_insert_with(|| (text::line(name), text::line(version)));
}

fn record_version(version: &[u8]) {
    let is_demo = version.ends_with(b"+demo");
    for servers in [&SERVERS_OF_RUN, &SERVERS_OF_COMMAND] {
        servers.fetch_max(1 + u8::from(is_demo), Ordering::Relaxed);
    }
}
