//! The thread that writes events to the audit log and the system account.

use super::audit_file::AuditFile;
use crate::audit::{Chain, Coalescer, Event};
use crate::auth::{ServerKeys, omit_empty};
use crate::io::admin::AdminState;
use crate::io::channels::control::{EventMessage, QueueReceiver};
use crate::io::os::clock::unix_nanos;
use ringbolt_shard::auth::GLOBAL_ACCOUNT;
use ringbolt_shard::control::ConnectionEvent;
use ringbolt_shard::internal::timestamp;
use ringbolt_shard::monitoring::connections::ConnectionReport;
use serde_json::json;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Repeated events are coalesced per window. A checkpoint follows each window and each full epoch.
const WINDOW: Duration = Duration::from_secs(60);
const LINES_PER_EPOCH: u64 = 1000;
/// How often a failed file is retried and the TLS counters are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

struct Log<'s> {
    file: AuditFile,
    server: &'s ServerKeys,
    state: &'s AdminState,
    coalescer: Coalescer,
    window_began: Instant,
    polled_at: Instant,
    /// The counts already logged: lost events, TLS reloads and failed TLS reloads.
    reported: [u64; 3],
}

pub(super) fn run(
    file: Option<AuditFile>,
    receiver: &QueueReceiver<EventMessage>,
    server: &ServerKeys,
    state: &AdminState,
) {
    let now = Instant::now();
    let mut log = file.map(|file| Log {
        file,
        server,
        state,
        coalescer: Coalescer::default(),
        window_began: now,
        polled_at: now,
        reported: [0; 3],
    });
    loop {
        let message = receiver.take(if log.is_some() { POLL_INTERVAL } else { Duration::MAX });
        if let Some(EventMessage::Happened(client, client_event)) = &message {
            publish_advisory(client, client_event, server, state);
        }
        if let Some(EventMessage::Server(name, _done)) = &message
            && let Some(system) = state.system_account()
        {
            let payload = server.describe(unix_nanos()).to_string().into();
            state.control().publish(0, system, format!("$SYS.SERVER.{}.{name}", server.id), payload);
        }
        let Some(log) = &mut log else { continue };
        match message {
            Some(EventMessage::Happened(client, client_event)) => {
                Event::of(&client, &client_event).iter().for_each(|event| log.record(event));
            }
            Some(EventMessage::Event(event)) => log.record(&event),
            Some(EventMessage::Reopen) => {
                log.checkpoint("reopen");
                log.file
                    .reopen()
                    .unwrap_or_else(|cause| tracing::error!("cannot reopen audit_file: {cause}"));
            }
            Some(EventMessage::Stop(_done)) => {
                log.poll();
                log.end_window();
                return log.checkpoint("stop");
            }
            Some(EventMessage::Server(..)) | None => {}
        }
        if log.polled_at.elapsed() >= POLL_INTERVAL {
            log.poll();
        }
    }
}

impl Log<'_> {
    fn record(&mut self, event: &Event) {
        let control = self.state.control();
        let is_lost = control.is_unwritable.load(Ordering::Relaxed)
            || self.coalescer.admits(event) && !self.write(event);
        if is_lost {
            control.audit_lost.fetch_add(event.data["count"].as_u64().unwrap_or(1), Ordering::Relaxed);
        }
    }

    fn write(&mut self, event: &Event) -> bool {
        if self.file.chain.unsealed() >= LINES_PER_EPOCH {
            self.checkpoint("lines");
        }
        let server = self.server;
        self.append(event.kind, |chain| chain.line(event, server, unix_nanos()))
    }

    fn checkpoint(&mut self, cause: &str) {
        let server = self.server;
        self.append("checkpoint", |chain| chain.checkpoint(cause, server, unix_nanos()));
    }

    /// Returns whether the line was written.
    fn append(&mut self, kind: &str, make: impl FnOnce(&mut Chain) -> String) -> bool {
        let (written, control) = (self.file.write(make), self.state.control());
        match (&written, control.is_unwritable.swap(written.is_err(), Ordering::Relaxed)) {
            (Err(cause), false) => tracing::error!("audit events are being lost: {cause}"),
            (Ok(_), true) => tracing::warn!("the audit log is writable again"),
            _ => {}
        }
        let Ok(line) = written else { return false };
        if let Some(system) = self.state.system_account() {
            control.publish(0, system, format!("$SYS.AUDIT.{}", kind.to_uppercase()), line.into());
        }
        true
    }

    fn poll(&mut self) {
        self.polled_at = Instant::now();
        let (control, tls) = (self.state.control(), self.state.acceptors());
        let counts = [
            ("audit.lost", control.audit_lost.load(Ordering::Relaxed)),
            ("certificate.loaded", tls.reloads()),
            ("certificate.failed", tls.failures()),
        ];
        for (index, (kind, count)) in counts.into_iter().enumerate() {
            let is_due =
                count > self.reported[index] || index == 0 && control.is_unwritable.load(Ordering::Relaxed);
            if is_due && self.write(&Event::new(kind, json!({ "count": count - self.reported[index] }))) {
                self.reported[index] = count;
            }
        }
        if self.window_began.elapsed() >= WINDOW {
            self.end_window();
            if self.file.chain.unsealed() > 0 {
                self.checkpoint("time");
            }
        }
    }

    fn end_window(&mut self) {
        self.window_began = Instant::now();
        self.coalescer.counts().for_each(|event| self.record(&event));
    }
}

/// Publishes the nats-server advisory for a client event, if it has one and there is a system account.
fn publish_advisory(
    client: &ConnectionReport,
    client_event: &ConnectionEvent,
    server: &ServerKeys,
    state: &AdminState,
) {
    let (Some(system), now) = (state.system_account(), unix_nanos()) else { return };
    let account = if client.account.is_empty() { GLOBAL_ACCOUNT } else { &client.account };
    let (subject, reason) = match client_event {
        ConnectionEvent::Admitted => (format!("$SYS.ACCOUNT.{account}.CONNECT"), None),
        ConnectionEvent::Closed(reason) => (format!("$SYS.ACCOUNT.{account}.DISCONNECT"), Some(reason)),
        ConnectionEvent::Refused(denial) => {
            (format!("$SYS.SERVER.{}.CLIENT.AUTH.ERR", server.id), Some(&denial.reason))
        }
        _ => return,
    };
    // An account name is not necessarily a valid subject token.
    if subject.contains(char::is_whitespace) {
        return;
    }
    let kind = if reason.is_some() { "disconnect" } else { "connect" };
    let sum = |msgs: u64, bytes: u64| reason.map(|_| json!({ "msgs": msgs, "bytes": bytes }));
    let mut members = json!({
        "type": format!("io.nats.server.advisory.v1.client_{kind}"),
        "client": {
            "start": timestamp::text(client.opened), "host": client.peer.map(|peer| peer.ip()),
            "id": client.number, "acc": account, "user": client.user, "name": client.name,
            "lang": client.lang, "ver": client.version, "issuer_key": client.issuer,
            "name_tag": state.account_name(account), "kind": "Client", "client_type": client.kind(),
            "stop": reason.map(|_| timestamp::text(now)), "rtt": reason.map(|_| client.round_trip_nanos),
        },
        "sent": sum(client.traffic.messages_in, client.traffic.bytes_in),
        "received": sum(client.traffic.messages_out, client.traffic.bytes_out),
        "reason": reason.map(|reason| reason.name()),
    });
    omit_empty(&mut members);
    state.control().publish(client.at.shard, system, subject, server.encode_message(members, now));
}
