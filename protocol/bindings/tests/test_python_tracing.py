"""The spans of tasks, with the real OpenTelemetry SDK. Its provider is global, so each test is a process."""

import json
import sys

import pytest
from conftest import Server, in_flavor, run

pytestmark = pytest.mark.both_wheels

SETUP = """
import json, sys
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from ringbolt import RetryTask

exporter, provider = InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
tracer = trace.get_tracer("test")
"""
REPORT = "print(json.dumps([json.loads(span.to_json()) for span in exporter.get_finished_spans()]))"

FAMILY = """
async def parent(job):
    if job.step == 1:
        await job.spawn("child", name="c")
        return job.suspend(children=True)
    return (await job.children())[0].result

async def child(job):
    if job.attempt == 1:
        raise RetryTask("overloaded", delay=0.01)
    with tracer.start_as_current_span("model"):
        return baggage.get_baggage("user")

async def main():
    async with await connect(sys.argv[1]) as bus:
        async with await bus.tasks.work("parent", parent), await bus.tasks.work("child", child):
            context.attach(baggage.set_baggage("user", "ann"))
            with tracer.start_as_current_span("request"):
                assert await bus.tasks.call("parent", id="p") == b"ann"

run(main())
"""

THREAD = """
from concurrent.futures import ThreadPoolExecutor

def parent(job):
    with ThreadPoolExecutor() as pool:
        pool.submit(job.spawn, "child").result()

with connect(sys.argv[1]) as bus, bus.tasks.work("parent", parent):
    bus.tasks.call("parent", headers={"Traceparent": f"00-{'a' * 32}-{'b' * 16}-01"})
"""

DECLINE = """
from ringbolt import Decline

def handle(job):
    runs.append(job)
    if len(runs) == 1:
        raise Decline

runs = []
with connect(sys.argv[1]) as bus, bus.tasks.work("a", handle, attempts=1):
    bus.tasks.call("a")
"""


def spans_of(flavor: str, program: str, server: Server) -> list[dict]:
    return json.loads(run(sys.executable, "-c", in_flavor(flavor, SETUP + program + REPORT), server.stable))


@pytest.mark.parametrize("flavor", ["aio", "blocking"])
def test_one_trace_covers_a_task_its_steps_and_its_children(server: Server, flavor: str) -> None:
    def label(span: dict) -> str:
        values = map(
            span["attributes"].get, ["messaging.message.id", "ringbolt.task.step", "ringbolt.task.attempt"]
        )
        return " ".join([span["name"], *(str(value) for value in values if value)])

    spans = spans_of(flavor, FAMILY, server)
    labels = {span["context"]["span_id"]: label(span) for span in spans}
    assert len({span["context"]["trace_id"] for span in spans}) == 1
    assert {label(span): labels.get(span["parent_id"]) for span in spans} == {
        "request": None,
        "submit parent p": "request",
        "run parent p 1 1": "submit parent p",
        "submit child p-1-c": "run parent p 1 1",
        "run child p-1-c 1 1": "submit child p-1-c",
        "run child p-1-c 1 2": "submit child p-1-c",
        "model": "run child p-1-c 1 2",
        "run parent p 2 1": "submit parent p",
    }
    failed = [label(span) for span in spans if span["status"]["status_code"] == "ERROR"]
    assert failed == ["run child p-1-c 1 1"]
    keys = ["messaging.operation.name", "messaging.operation.type"]
    operations = {(span["kind"], *map(span["attributes"].get, keys)) for span in spans if span["attributes"]}
    assert operations == {("SpanKind.PRODUCER", "submit", "send"), ("SpanKind.CONSUMER", "run", "process")}


def test_given_trace_reaches_a_child_that_another_thread_spawns(server: Server) -> None:
    spans = spans_of("blocking", THREAD, server)
    assert [span["context"]["trace_id"] for span in spans] == ["0x" + "a" * 32] * 3


def test_declined_run_is_no_error(server: Server) -> None:
    spans = spans_of("blocking", DECLINE, server)
    assert [(span["status"]["status_code"], span["events"]) for span in spans] == [("UNSET", [])] * 3
