//! OpenTelemetry spans for submissions and runs, through the global tracer provider and propagator.

use super::hold::Delivery;
use super::names;
use crate::headers::Headers;
use opentelemetry::propagation::{Extractor, Injector};
use opentelemetry::trace::{FutureExt, SpanKind, Status, TraceContextExt, Tracer, WithContext};
use opentelemetry::{Context, KeyValue, global};
use std::fmt::Display;

/// Ends when it is dropped, at the latest.
pub struct Span(pub Context);

struct Carrier<H>(H);

impl Span {
    /// Continues the trace in the headers, or else the current one, and puts the new span in the headers.
    pub fn submit(capability: &str, id: &str, headers: &mut Headers) -> Span {
        let parent = extract(&Context::current(), headers);
        let span = Span::start("submit", SpanKind::Producer, capability, id, &parent);
        inject(&span.0, headers);
        span
    }

    pub fn run(capability: &str, delivery: &Delivery) -> Span {
        let job = &delivery.message;
        let parent = extract(&Context::new(), &job.headers);
        let span = Span::start("run", SpanKind::Consumer, capability, &delivery.id.text, &parent);
        span.0.span().set_attributes([
            KeyValue::new("ringbolt.task.step", names::ordinal(job, names::STEP).cast_signed()),
            KeyValue::new("ringbolt.task.attempt", job.deliveries().cast_signed()),
        ]);
        span
    }

    fn start(operation: &str, kind: SpanKind, capability: &str, id: &str, parent: &Context) -> Span {
        let operation_type = if kind == SpanKind::Producer { "send" } else { "process" };
        let tracer = global::tracer("ringbolt");
        let builder = tracer.span_builder(format!("{operation} {capability}")).with_kind(kind);
        let builder = builder.with_attributes([
            KeyValue::new("messaging.system", "ringbolt"),
            KeyValue::new("messaging.operation.name", operation.to_owned()),
            KeyValue::new("messaging.operation.type", operation_type),
            KeyValue::new("messaging.destination.name", capability.to_owned()),
            KeyValue::new("messaging.message.id", id.to_owned()),
        ]);
        Span(parent.with_span(builder.start_with_context(&tracer, parent)))
    }

    /// Puts the current span in the headers if it belongs to this trace, and otherwise this span.
    pub fn propagate(&self, headers: &mut Headers) {
        let trace = |context: &Context| context.span().span_context().trace_id();
        let current = Context::current();
        inject(if trace(&current) == trace(&self.0) { &current } else { &self.0 }, headers);
    }

    /// Makes this the current span while the future runs.
    pub fn around<F: Future>(&self, future: F) -> WithContext<F> {
        future.with_context(self.0.clone())
    }

    /// Ends the span with the result of its operation.
    pub fn record<T, E: Display>(&self, result: Result<T, E>) -> Result<T, E> {
        self.end(result.as_ref().err().map(E::to_string).as_deref());
        result
    }

    /// Only the first call counts.
    pub fn end(&self, error: Option<&str>) {
        if let Some(error) = error {
            self.0.span().set_status(Status::error(error.to_owned()));
        }
        self.0.span().end();
    }
}

fn extract(base: &Context, headers: &Headers) -> Context {
    global::get_text_map_propagator(|propagator| propagator.extract_with_context(base, &Carrier(headers)))
}

fn inject(context: &Context, headers: &mut Headers) {
    let mut carrier = Carrier(headers);
    global::get_text_map_propagator(|propagator| propagator.inject_context(context, &mut carrier));
}

impl Extractor for Carrier<&Headers> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, value)| value)
    }

    fn keys(&self) -> Vec<&str> {
        self.0.iter().map(|(name, _)| name).collect()
    }
}

impl Injector for Carrier<&mut Headers> {
    fn set(&mut self, key: &str, value: String) {
        let spelling = self.0.iter().map(|(name, _)| name).find(|name| name.eq_ignore_ascii_case(key));
        let name = spelling.unwrap_or(key).to_owned();
        if !value.is_empty() {
            // A context that cannot be a header must not fail the task.
            self.0.insert(&name, &value).ok();
        }
    }
}
