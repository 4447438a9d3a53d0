//! Spans for messages with a sampled `traceparent`. They leave the message and its path unchanged.

use crate::budget::steps::RETAIN_STEPS;
use crate::bus::Bus;
use crate::control::ControlEvent;
use crate::event::turn::Turn;
use crate::message::{Publication, parsed_prefix};
use crate::monitoring::traces::{Span, TraceParent, shortened};

impl Bus {
    pub(super) fn begin_span(
        &mut self,
        parent: TraceParent,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<Box<Span>> {
        if !parent.is_within(self.accounts.access().span_percent) || publication.header_options.is_trace {
            return None;
        }
        turn.charge(RETAIN_STEPS);
        let account = shortened(self.accounts.name(publication.account)).to_owned();
        let (subject, _, match_set) =
            self.accounts.namespace(publication.account).match_set(publication.subject);
        Some(Box::new(Span {
            parent,
            start_unix_nanos: self.sinks.delivery.system_epoch_nanos() + turn.received.0,
            shard: self.sinks.own,
            source: match publication.source().link {
                Some(link) if link.is_route() => "route",
                Some(link) if link.is_gateway() => "gateway",
                Some(_) => "leaf",
                None => "client",
            },
            account,
            subject: shortened(subject).to_owned(),
            body_bytes: publication.parts().1.len(),
            subscriptions: match_set.plain.len(),
            queue_groups: match_set.groups.len(),
            streams: match_set.streams().len(),
            error: publication.header_options.is_expired(turn.now).then_some("expired"),
        }))
    }

    pub(super) fn end_span(mut span: Box<Span>, error: Option<&'static str>, turn: &mut Turn<'_>) {
        span.error = error.or(span.error);
        turn.effects.notices.push(ControlEvent::Span(span));
    }

    /// Records that a message has arrived from another shard.
    #[cold]
    #[inline(never)]
    pub fn record_arrival(&mut self, subject: &[u8], publication: Publication<'_>, turn: &mut Turn<'_>) {
        if self.accounts.access().span_percent > 0
            && let Some(parent) = TraceParent::find(parsed_prefix(publication.parts().0))
            && let Some(namespace) = self.accounts.known_namespace(publication.account)
            && let Some(subject) = namespace.subjects.resolve_relaxed(subject)
            && let Some(mut span) = self.begin_span(parent, &Publication { subject, ..publication }, turn)
        {
            span.source = "shard";
            Bus::end_span(span, None, turn);
        }
    }
}
