//! Decides whether a message that enters the server is traced, and starts its trace.

use super::recording::{DISABLED, HOP, ORIGIN_ACCOUNT, Recording, Rewritten};
use super::traced_fan_out::link_kind;
use crate::auth::account_policy::{TraceSampling, is_trace_destination};
use crate::base::ids::AccountId;
use crate::bus::Bus;
use crate::event::turn::Turn;
use crate::message::opaque_headers::is_opaque;
use crate::message::{HeaderOptions, Publication, TRACE_DISABLED, parsed_prefix, steps_of_header_parsing};
use crate::metrics::Counter;
use crate::monitoring::traces::{Named, Ticket, TraceParent, shortened};
use ringbolt_protocol::command::Publish;
use ringbolt_protocol::headers;
use serde_json::json;

enum Decision {
    Untraced,
    /// Other servers must not trace it either.
    Disabled,
    /// With reports to this subject.
    Traced(String),
}

impl Bus {
    /// Whether a message with headers must go through [`Bus::publish_observed`].
    #[inline]
    pub fn observes(&self, publication: &Publication<'_>) -> bool {
        publication.header_options.has_trace_header || self.accounts.reads_trace_parents
    }

    /// Whether no span or trace follows a message with these headers, unless they name a destination.
    #[inline]
    fn ignores_trace_parent(&self, account: AccountId, block: &[u8]) -> bool {
        !self.accounts.reads_trace_parents || !self.follows_trace_parent(account, block)
    }

    #[inline(never)]
    fn follows_trace_parent(&self, account: AccountId, block: &[u8]) -> bool {
        let span_percent = self.accounts.access().span_percent;
        let is_traced = self.trace_sampling(account).is_some();
        (is_traced || span_percent > 0)
            && TraceParent::find(parsed_prefix(block))
                .is_some_and(|parent| is_traced || parent.is_within(span_percent))
    }

    /// Whether only a stream acts on these headers.
    #[inline]
    pub fn ignores_headers(&self, account: AccountId, block: &[u8]) -> bool {
        headers::is_inert(block)
            && !(block.contains(&b'$') && HeaderOptions::read(block, 0).is_for_mqtt_store)
            && self.ignores_trace_parent(account, block)
    }

    /// Whether a message is published like one without headers.
    #[inline(always)]
    pub fn only_relays_headers(&self, account: AccountId, publish: &Publish<'_>) -> bool {
        let block = || &publish.payload[..publish.header_bytes as usize];
        publish.header_bytes == 0 || is_opaque(block()) && self.ignores_trace_parent(account, block())
    }

    /// Publishes a message, with the trace and the span that it asks for. With a `refusal` it is only
    /// traced. For a client, the caller has checked the permission for the trace destination.
    #[cold]
    #[inline(never)]
    pub fn publish_observed(
        &mut self,
        publication: &Publication<'_>,
        refusal: Option<&str>,
        turn: &mut Turn<'_>,
    ) -> bool {
        turn.charge(steps_of_header_parsing(publication.header_bytes));
        let parent = TraceParent::find(parsed_prefix(publication.parts().0));
        let span = parent.and_then(|parent| self.begin_span(parent, publication, turn));
        let decision = self.decide(publication, parent.is_some(), turn);
        let recording = match &decision {
            Decision::Traced(subject) => self.begin_trace(subject, publication, refusal, turn),
            Decision::Untraced | Decision::Disabled => None,
        };
        let taken = match (&recording, decision) {
            _ if refusal.is_some() => false,
            (Some(_), _) | (_, Decision::Untraced) => {
                self.publish_slow_path(publication, recording.as_ref(), turn)
            }
            _ => self.publish(&Rewritten::new(publication, &[DISABLED], turn).of(publication), turn),
        };
        if let Some(recording) = recording {
            recording.finish(turn);
        }
        if let Some(span) = span {
            let unanswered = (!taken && publication.reply.is_some()).then_some("no_responders");
            Bus::end_span(span, refusal.map(|_| "not_permitted").or(unanswered), turn);
        }
        taken
    }

    fn trace_sampling(&self, account: AccountId) -> Option<&TraceSampling> {
        self.accounts.access().account(account.0)?.policy.trace.as_ref()
    }

    fn decide(&self, publication: &Publication<'_>, has_parent: bool, turn: &mut Turn<'_>) -> Decision {
        let (block, link) = (parsed_prefix(publication.parts().0), publication.source().link);
        let asked = publication.trace_header();
        if asked == Some(TRACE_DISABLED) || asked.is_none() && !has_parent {
            return Decision::Untraced;
        }
        if link.is_some() && headers::find(block, ORIGIN_ACCOUNT).is_some() {
            return Decision::Disabled;
        }
        if let Some(asked) = asked {
            let subject = String::from_utf8_lossy(asked);
            let is_permitted = is_trace_destination(asked)
                && link.is_none_or(|link| !link.is_leaf() || link.may_receive(&subject));
            return if is_permitted { Decision::Traced(subject.into()) } else { Decision::Disabled };
        }
        match self.trace_sampling(publication.account) {
            None => Decision::Untraced,
            // The first server draws the sample.
            Some(own) if link.is_none() && turn.random.below(100) >= own.percent.into() => Decision::Disabled,
            Some(own) => Decision::Traced(own.destination.clone()),
        }
    }

    fn begin_trace(
        &mut self,
        destination: &str,
        publication: &Publication<'_>,
        refusal: Option<&str>,
        turn: &mut Turn<'_>,
    ) -> Option<Recording> {
        let Some(number) = self.traces.open(destination, publication, &self.sinks.limits, turn) else {
            turn.counters.add(Counter::TracesDropped, 1);
            return None;
        };
        let (account, link) = (publication.account, publication.source().link);
        let is_only = publication.header_options.is_trace;
        let ticket = Ticket { shard: self.sinks.own, number, account, is_only, depth: 0 };
        let hop = link.and_then(|_| headers::find(parsed_prefix(publication.parts().0), HOP));
        let hop = shortened(&String::from_utf8_lossy(hop.unwrap_or_default())).to_owned();
        let recording =
            Recording { destination: destination.to_owned(), hop, ..Recording::new(ticket, turn) };
        let subject = self.accounts.namespace(account).subjects.text(publication.subject).to_owned();
        let unmapped = self.unmapped.as_deref().filter(|&unmapped| unmapped != subject.as_bytes());
        let published = String::from_utf8_lossy(unmapped.unwrap_or(subject.as_bytes()));
        recording.add(Some(Named::Client(publication.publisher.connection)), turn, || {
            json!({
                "type": "in", "kind": link.map_or(0, link_kind), "name": link.map(|link| &link.server_name),
                "acc": self.accounts.name(account), "subj": published, "error": refusal,
            })
        });
        if unmapped.is_some() {
            recording.add(None, turn, || json!({ "type": "sm", "to": subject }));
        }
        Some(recording)
    }
}
