//! The thread that tells what happens: to the audit log, and to the system account.

use super::audit_file::AuditFile;
use crate::audit::{Chain, Coalescer, Event};
use crate::authority::{Server, omit_empty};
use crate::io::admin::AdminState;
use crate::io::clock::unix_nanos;
use crate::io::post::{Told, Tray};
use ringbolt_shard::auth::GLOBAL_ACCOUNT;
use ringbolt_shard::control::ConnectionEvent;
use ringbolt_shard::internal::timestamp;
use ringbolt_shard::monitoring::connections::ConnectionReport;
use serde_json::json;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Events are summed up over this time. It ends with a checkpoint, as do so many lines.
const WINDOW: Duration = Duration::from_secs(60);
const LINES_AN_EPOCH: u64 = 1000;
/// A file that failed is tried again, and TLS is looked at, this often.
const LOOK_EVERY: Duration = Duration::from_secs(1);

struct Log<'s> {
    file: AuditFile,
    server: &'s Server,
    state: &'s AdminState,
    coalescer: Coalescer,
    window_began: Instant,
    looked_at: Instant,
    /// What it has told of: lost events, renewals of TLS, and failures of those.
    told: [u64; 3],
}

pub(super) fn run(file: Option<AuditFile>, tray: &Tray<Told>, server: &Server, state: &AdminState) {
    let now = Instant::now();
    let mut log = file.map(|file| Log {
        file,
        server,
        state,
        coalescer: Coalescer::default(),
        window_began: now,
        looked_at: now,
        told: [0; 3],
    });
    loop {
        let told = tray.take(if log.is_some() { LOOK_EVERY } else { Duration::MAX });
        if let Some(Told::Happened(client, happening)) = &told {
            advise(client, happening, server, state);
        }
        let Some(log) = &mut log else { continue };
        match told {
            Some(Told::Happened(client, happening)) => {
                Event::of(&client, &happening).iter().for_each(|event| log.record(event));
            }
            Some(Told::Event(event)) => log.record(&event),
            Some(Told::Reopen) => {
                log.checkpoint("reopen");
                log.file.reopen().unwrap_or_else(|why| tracing::error!("cannot reopen audit_file: {why}"));
            }
            Some(Told::Stop(_done)) => {
                log.look();
                log.end_window();
                return log.checkpoint("stop");
            }
            None => {}
        }
        if log.looked_at.elapsed() >= LOOK_EVERY {
            log.look();
        }
    }
}

impl Log<'_> {
    fn record(&mut self, event: &Event) {
        let post = self.state.post();
        let is_lost =
            post.is_unwritable.load(Ordering::Relaxed) || self.coalescer.admits(event) && !self.write(event);
        if is_lost {
            post.unaudited.fetch_add(event.data["count"].as_u64().unwrap_or(1), Ordering::Relaxed);
        }
    }

    fn write(&mut self, event: &Event) -> bool {
        if self.file.chain.unsealed() >= LINES_AN_EPOCH {
            self.checkpoint("lines");
        }
        let server = self.server;
        self.append(event.kind, |chain| chain.line(event, server, unix_nanos()))
    }

    fn checkpoint(&mut self, why: &str) {
        let server = self.server;
        self.append("checkpoint", |chain| chain.checkpoint(why, server, unix_nanos()));
    }

    /// Returns whether it was written.
    fn append(&mut self, kind: &str, make: impl FnOnce(&mut Chain) -> String) -> bool {
        let (written, post) = (self.file.write(make), self.state.post());
        match (&written, post.is_unwritable.swap(written.is_err(), Ordering::Relaxed)) {
            (Err(why), false) => tracing::error!("audit events are being lost: {why}"),
            (Ok(_), true) => tracing::warn!("the audit log is writable again"),
            _ => {}
        }
        let Ok(line) = written else { return false };
        if let Some(system) = self.state.system_account() {
            post.publish(0, system, format!("$SYS.AUDIT.{}", kind.to_uppercase()), line.into());
        }
        true
    }

    fn look(&mut self) {
        self.looked_at = Instant::now();
        let (post, tls) = (self.state.post(), self.state.protections());
        let counts = [
            ("audit.lost", post.unaudited.load(Ordering::Relaxed)),
            ("certificate.loaded", tls.renewals()),
            ("certificate.failed", tls.failures()),
        ];
        for (place, (kind, count)) in counts.into_iter().enumerate() {
            let is_due = count > self.told[place] || place == 0 && post.is_unwritable.load(Ordering::Relaxed);
            if is_due && self.write(&Event::new(kind, json!({ "count": count - self.told[place] }))) {
                self.told[place] = count;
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

/// Publishes the advisory of nats-server about a client, if there is one, and a system account.
fn advise(client: &ConnectionReport, happening: &ConnectionEvent, server: &Server, state: &AdminState) {
    let (Some(system), now) = (state.system_account(), unix_nanos()) else { return };
    let account = if client.account.is_empty() { GLOBAL_ACCOUNT } else { &client.account };
    let (subject, reason) = match happening {
        ConnectionEvent::Admitted => (format!("$SYS.ACCOUNT.{account}.CONNECT"), None),
        ConnectionEvent::Closed(reason) => (format!("$SYS.ACCOUNT.{account}.DISCONNECT"), Some(reason)),
        ConnectionEvent::Refused(denial) => {
            (format!("$SYS.SERVER.{}.CLIENT.AUTH.ERR", server.id), Some(&denial.reason))
        }
        _ => return,
    };
    // The name of an account need not fit a subject.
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
    state.post().publish(client.at.shard, system, subject, server.says(members, now));
}
