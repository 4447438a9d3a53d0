// Spans for submissions and runs, if the program has set up OpenTelemetry.
//
// All 1.x copies of @opentelemetry/api share one global, so the package needs no copy of its own.

import { Match, type MsgHdrs } from "@nats-io/nats-core";
import { Decline, describe, verdictOf } from "../core/errors.js";

const API = Symbol.for("opentelemetry.js.api.1");
const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");
const BAGGAGE = Symbol.for("OpenTelemetry Baggage Key");
const PRODUCER = 3;
const CONSUMER = 4;
const STATUS_ERROR = 2;

const GETTER = {
  keys: (headers: MsgHdrs) => headers.keys(),
  get: (headers: MsgHdrs, name: string) => headers.get(name, Match.IgnoreCase) || undefined,
};
const SETTER = {
  set: (headers: MsgHdrs, name: string, value: string) => headers.set(name, value, Match.IgnoreCase),
};

interface Context {
  getValue(key: symbol): unknown;
  setValue(key: symbol, value: unknown): Context;
  deleteValue(key: symbol): Context;
}

interface Span {
  recordException(error: Error | string): void;
  setStatus(status: { code: number; message: string }): void;
  end(): void;
}

interface Api {
  trace: { getTracer(name: string): { startSpan(name: string, options: object, parent: Context): Span } };
  context: { active(): Context; with<T>(context: Context, action: () => T): T };
  propagation: {
    inject(context: Context, headers: MsgHdrs, setter: typeof SETTER): void;
    extract(context: Context, headers: MsgHdrs, getter: typeof GETTER): Context;
  };
}

/** What a span is about. */
export interface Traced {
  capability: string;
  id: string;
  step?: number;
  attempt?: number;
  headers: MsgHdrs;
}

export class Tracer {
  readonly #api: Api;

  static find(): Tracer | undefined {
    const api = (globalThis as { [API]?: Partial<Api> })[API];
    return api?.trace && api.context && api.propagation && new Tracer(api as Api);
  }

  private constructor(api: Api) {
    this.#api = api;
  }

  get hasActiveSpan(): boolean {
    return this.#api.context.active().getValue(SPAN) !== undefined;
  }

  /** Continues the trace in the task's headers, or else the active one, and writes the new span to them. */
  submit<T>(task: Traced, action: () => Promise<T>): Promise<T> {
    const { context, propagation } = this.#api;
    return this.#record("submit", task, context.active(), (own) => {
      propagation.inject(own, task.headers, SETTER);
      return action();
    });
  }

  run<T>(task: Traced, action: () => Promise<T>): Promise<T> {
    const { context } = this.#api;
    // The active context is that of the connection or of an earlier job.
    const base = context.active().deleteValue(SPAN).deleteValue(BAGGAGE);
    return this.#record("run", task, base, (own) => context.with(own, action));
  }

  async #record<T>(
    verb: "submit" | "run",
    task: Traced,
    base: Context,
    action: (own: Context) => Promise<T>,
  ): Promise<T> {
    const parent = this.#api.propagation.extract(base, task.headers, GETTER);
    const attributes = {
      "messaging.system": "ringbolt",
      "messaging.operation.name": verb,
      "messaging.operation.type": verb === "submit" ? "send" : "process",
      "messaging.destination.name": task.capability,
      "messaging.message.id": task.id,
      "ringbolt.task.step": task.step,
      "ringbolt.task.attempt": task.attempt,
    };
    const options = { kind: verb === "submit" ? PRODUCER : CONSUMER, attributes };
    const span = this.#api.trace
      .getTracer("ringbolt")
      .startSpan(`${verb} ${task.capability}`, options, parent);
    try {
      return await action(parent.setValue(SPAN, span));
    } catch (error) {
      if (verdictOf(error) instanceof Decline) throw error;
      span.recordException(error instanceof Error ? error : describe(error));
      span.setStatus({ code: STATUS_ERROR, message: describe(error) });
      throw error;
    } finally {
      span.end();
    }
  }
}

/** Passes a job's trace on to its child, unless the child gets one from its headers or an active span. */
export function inheritTrace(parent: MsgHdrs, child: MsgHdrs): void {
  if (GETTER.get(child, "traceparent") || Tracer.find()?.hasActiveSpan) return;
  for (const name of ["traceparent", "tracestate", "baggage"]) {
    const value = GETTER.get(child, name) ?? GETTER.get(parent, name);
    if (value) SETTER.set(child, name, value);
  }
}
