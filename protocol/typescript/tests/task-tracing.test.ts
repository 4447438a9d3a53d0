// Tasks under the OpenTelemetry SDK, which is global to this file's process.

import assert from "node:assert/strict";
import { SpanStatusCode, trace } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { Decline } from "ringbolt";
import { start } from "./support/servers.js";
import { test } from "./support/waiting.js";

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();

function pathOf(id: string | undefined): string {
  const span = exporter.getFinishedSpans().find((other) => other.spanContext().spanId === id);
  if (!span) return "";
  const mark = span.status.code === SpanStatusCode.ERROR ? " (failed)" : "";
  return `${pathOf(span.parentSpanContext?.spanId)}/${span.name}${mark}`;
}

test("one trace covers a task, its runs, its children and their own spans", async (t) => {
  const { bus } = await start(t);
  const tracer = trace.getTracer("test");
  await bus.tasks.work(
    "child",
    (job) => {
      if (job.attempt === 1) throw new Error("again");
      tracer.startSpan("model").end();
    },
    { backoff: { min: 1, max: 1 } },
  );
  await bus.tasks.work("parent", async (job) => {
    if (job.woken) return "";
    await job.spawn("child");
    return job.suspend("", { children: true });
  });
  await tracer.startActiveSpan("app", (span) => bus.tasks.call("parent").finally(() => span.end()));
  const contexts = exporter.getFinishedSpans().map((span) => span.spanContext());
  assert.equal(new Set(contexts.map(({ traceId }) => traceId)).size, 1);
  const run = "/app/submit parent/run parent";
  assert.deepEqual(contexts.map(({ spanId }) => pathOf(spanId)).sort(), [
    "/app",
    "/app/submit parent",
    run,
    run,
    `${run}/submit child`,
    `${run}/submit child/run child`,
    `${run}/submit child/run child (failed)`,
    `${run}/submit child/run child/model`,
  ]);
  const operationOf = (name: string) => {
    const attributes = exporter.getFinishedSpans().find((span) => span.name === name)?.attributes;
    return [attributes?.["messaging.operation.name"], attributes?.["messaging.operation.type"]];
  };
  assert.deepEqual(operationOf("submit child"), ["submit", "send"]);
  assert.deepEqual(operationOf("run child"), ["run", "process"]);
});

test("a declined run is no error", async (t) => {
  const { tasks } = (await start(t)).bus;
  let runs = 0;
  await tasks.work("picky", () => (++runs === 1 ? Promise.reject(new Decline()) : ""));
  await tasks.call("picky");
  const spans = exporter.getFinishedSpans().filter(({ name }) => name === "run picky");
  assert.deepEqual(
    spans.map((span) => pathOf(span.spanContext().spanId)),
    ["/submit picky/run picky", "/submit picky/run picky"],
  );
});
