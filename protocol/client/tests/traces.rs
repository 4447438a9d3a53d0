//! With OpenTelemetry set up, a task, its steps and its children form one trace.

use opentelemetry::propagation::text_map_propagator::FieldIter;
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator};
use opentelemetry::trace::noop::{NoopSpan, NoopTracer};
use opentelemetry::trace::{
    SpanBuilder, SpanContext, TraceContextExt, TraceFlags, TraceState, Tracer, TracerProvider,
};
use opentelemetry::{Context, InstrumentationScope, global};
use ringbolt_client::tasks::{TaskOptions, Wake, WorkerOptions};
use ringbolt_client::{Bytes, ConnectOptions, Wait};
use ringbolt_testkit::Server;
use std::sync::Mutex;
use std::time::Duration;

/// The name and the parent of each span. Their ids count from 1.
static SPANS: Mutex<Vec<(String, u64)>> = Mutex::new(Vec::new());

#[derive(Debug)]
struct Recorder;

fn span_id(context: &Context) -> u64 {
    u64::from_be_bytes(context.span().span_context().span_id().to_bytes())
}

fn context_of(id: u64) -> Context {
    let span = SpanContext::new(1.into(), id.into(), TraceFlags::SAMPLED, true, TraceState::NONE);
    Context::new().with_remote_span_context(span)
}

impl TracerProvider for Recorder {
    type Tracer = Recorder;

    fn tracer_with_scope(&self, _: InstrumentationScope) -> Recorder {
        Recorder
    }
}

impl Tracer for Recorder {
    type Span = NoopSpan;

    fn build_with_context(&self, builder: SpanBuilder, parent: &Context) -> NoopSpan {
        let attribute = |key: &str| {
            let found = builder.attributes.iter().flatten().find(|one| one.key.as_str() == key);
            found.map(|one| one.value.to_string())
        };
        let operation = attribute("messaging.operation.name").zip(attribute("messaging.operation.type"));
        let expected = match &*builder.name {
            "submit work" => Some(("submit".to_owned(), "send".to_owned())),
            "run work" => Some(("run".to_owned(), "process".to_owned())),
            _ => None,
        };
        assert_eq!(operation, expected);
        let mut spans = SPANS.lock().unwrap();
        spans.push((builder.name.to_string(), span_id(parent)));
        NoopTracer::new().build_with_context(builder, &context_of(spans.len() as u64))
    }
}

impl TextMapPropagator for Recorder {
    fn inject_context(&self, context: &Context, headers: &mut dyn Injector) {
        headers.set("traceparent", span_id(context).to_string());
    }

    fn extract_with_context(&self, base: &Context, headers: &dyn Extractor) -> Context {
        headers.get("traceparent").map_or(base.clone(), |id| context_of(id.parse().unwrap()))
    }

    fn fields(&self) -> FieldIter<'_> {
        FieldIter::new(&[])
    }
}

#[test]
fn one_trace_covers_a_task_and_its_children() {
    global::set_tracer_provider(Recorder);
    global::set_text_map_propagator(Recorder);
    let server = Server::start(&[]);
    let tasks = ConnectOptions::new().connect_blocking(&server.native).unwrap().tasks();
    Recorder.in_span("request", |_| tasks.submit_with("work", "", &TaskOptions::new()).wait().unwrap());
    let worker = tasks.worker("work", &WorkerOptions::default()).wait().unwrap();
    let working = worker.run(async |job| {
        if job.parent().is_some() {
            Recorder.start("model");
        } else if job.step() == 1 {
            job.spawn("work", "", &TaskOptions::new()).await?;
            return job.suspend("", &Wake::new().children());
        } else {
            worker.stop();
        }
        Ok(Bytes::new())
    });
    working.wait_timeout(Duration::from_secs(60)).unwrap().unwrap();
    let expected = [
        ("request", 0),
        ("submit work", 1),
        ("run work", 2),
        ("submit work", 3),
        ("run work", 4),
        ("model", 5),
        ("run work", 2),
    ];
    assert_eq!(*SPANS.lock().unwrap(), expected.map(|(name, parent)| (name.to_owned(), parent)));
}
