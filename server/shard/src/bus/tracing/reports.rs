//! Collects the parts of a trace from all shards, and publishes them as one report in nats-server's format.

use crate::budget::steps::{INFO_STEPS, steps_of_text};
use crate::bus::Bus;
use crate::bus::pending_traces::{MEMORY_DIVISOR, Reports};
use crate::event::turn::Turn;
use crate::message::{Payload, Publication};
use crate::metrics::Counter;
use crate::monitoring::traces::TracePart;
use ringbolt_protocol::nats::COMPATIBLE_VERSION;
use serde_json::json;

/// The wait for a part, which a full mesh link may have dropped.
const WAIT_NANOS: u64 = 5_000_000_000;
const EXPIRED_PER_TICK: usize = 64;

impl Bus {
    pub fn add_trace_part(&mut self, part: &TracePart<String>, turn: &mut Turn<'_>) {
        let (Reports { pending, bytes, .. }, limits) = (&mut self.traces, &self.sinks.limits);
        let Some(report) = pending.get_mut(&part.ticket.number) else { return };
        for event in &part.events {
            let fits = report.bytes() + event.len() < limits.payload_bytes_max
                && *bytes < limits.memory_bytes_max / MEMORY_DIVISOR;
            // Readers expect the ingress event, which comes first.
            if fits || report.events.is_empty() {
                report.events.extend([event, ","]);
                *bytes += event.len() + 1;
            } else {
                report.is_incomplete = true;
            }
        }
        let depth = usize::from(part.ticket.depth);
        report.missing[depth] -= 1;
        report.missing[depth + 1] += i64::from(part.forwarded);
        report.hops += part.hops;
        report.is_incomplete |= part.is_incomplete;
        if report.missing.iter().all(|&count| count == 0) {
            self.publish_report(part.ticket.number, turn);
        }
    }

    /// Publishes the reports that have waited too long.
    pub fn expire_traces(&mut self, turn: &mut Turn<'_>) {
        for _ in 0..EXPIRED_PER_TICK {
            let Some((&number, report)) = self.traces.pending.iter_mut().next() else { return };
            if turn.now.since(report.since) < WAIT_NANOS {
                return;
            }
            report.is_incomplete = true;
            self.publish_report(number, turn);
        }
    }

    fn publish_report(&mut self, number: u64, turn: &mut Turn<'_>) {
        let report = self.traces.pending.remove(&number).expect("the report is pending");
        self.traces.bytes -= report.bytes();
        turn.charge(INFO_STEPS + steps_of_text(report.bytes()));
        let (identity, streams) = (&self.identity, self.stream_hooks.as_ref());
        let mut server = json!({
            "name": identity.server_name, "id": identity.server_id, "ver": COMPATIBLE_VERSION,
            "host": identity.nats.as_ref().map_or("", |(host, _)| host),
            "jetstream": streams.is_some(), "flags": u8::from(streams.is_some()),
            "seq": number, "time": identity.time_text(turn.now),
        });
        let domain = streams.map_or("", |streams| &streams.domain);
        for (key, name) in [("cluster", &*self.sinks.links.view.name.text), ("domain", domain)] {
            if !name.is_empty() {
                server[key] = name.into();
            }
        }
        let hops = if report.hops > 0 { format!(r#","hops":{}"#, report.hops) } else { String::new() };
        let incomplete = if report.is_incomplete { r#","incomplete":true"# } else { "" };
        let (request, events) = (&report.request, report.events.trim_end_matches(','));
        let text =
            format!(r#"{{"server":{server},"request":{request}{hops}{incomplete},"events":[{events}]}}"#);
        if self.draining || text.len() > self.limits().payload_bytes_max {
            return turn.counters.add(Counter::TracesDropped, 1);
        }
        turn.counters.add(Counter::Traces, 1);
        let (account, payload) = (report.account, Payload::Copied(text.as_bytes()));
        self.publish_as_server(
            &report.destination,
            &Publication { account, payload, ..Publication::EMPTY },
            turn,
        );
    }
}
