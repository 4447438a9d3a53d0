// The API of `ringbolt/testing`: runs the handler of a task without a server.

/// <reference lib="esnext.disposable" preserve="true" />

import type { Payload } from "@nats-io/nats-core";
import { checkHandler } from "../core/checks.js";
import type { Content } from "../core/payload.js";
import { ignore } from "../core/time.js";
import { Capability, type TypedHandler } from "../tasks/capability.js";
import { formatsOf, RAW_FORMATS, type TaskCodecs } from "../tasks/format.js";
import { Job, TypedJob } from "../tasks/job.js";
import type { Run } from "../tasks/run.js";
import type { SuspendingHandler } from "../tasks/worker.js";
import { Backend } from "./backend.js";
import { FakeJob, type FakeJobOptions } from "./job.js";

export type { FakeChild } from "./child.js";
export type { FakeJob, FakeJobOptions, FakeOutcome, FakeWrite } from "./job.js";

/** Stands for `tasks.define`, which needs a connection. A job can spawn the capability; its calls fail. */
export function define<Input = unknown, Result = unknown, State = unknown, Signal = unknown>(
  capability: string,
  codecs: TaskCodecs<Input, Result, State, Signal> = {},
): Capability<Input, Result, State, Signal> {
  return new Capability(new Backend().operations, ignore, capability, formatsOf(codecs));
}

/**
 * Makes a task for a handler. Nothing runs before `run()`. No time passes for it and it has no queue, so
 * delays, deadlines, timeouts, keys, limits and the number of attempts have no effect. The handler must
 * suspend for an unfinished child, and cannot await its result.
 */
export function fakeJob(
  capability: string,
  handler: SuspendingHandler,
  input?: Payload,
  options?: FakeJobOptions,
): FakeJob<Content, Content, Payload>;
export function fakeJob<Input, Result, State, Signal>(
  capability: Capability<Input, Result, State, Signal>,
  handler: NoInfer<TypedHandler<Input, Result, State, Signal>>,
  input: NoInfer<Input>,
  options?: FakeJobOptions,
): FakeJob<Result, State, Signal>;
export function fakeJob(
  capability: string | Capability,
  handler: (job: never) => unknown,
  input?: unknown,
  options: FakeJobOptions = {},
): unknown {
  checkHandler(handler);
  const handle = (run: Run): unknown => {
    const isRaw = typeof capability === "string";
    return handler((isRaw ? new Job(run, RAW_FORMATS) : new TypedJob(run, capability.formats)) as never);
  };
  return new FakeJob(capability, handle, input, options);
}
