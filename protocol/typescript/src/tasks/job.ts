// One attempt at a task, as its handler sees it.

import type { MsgHdrs, Payload } from "@nats-io/nats-core";
import { buildHeaders, parsePriority, parseTime, type Priority } from "../core/headers.js";
import { Content, fromBase64, toBytes } from "../core/payload.js";
import type { Child, SpawnOptions } from "./children.js";
import { decodeOrReject, type Format, type Formats, RAW_FORMATS } from "./format.js";
import { markingIncurable } from "./incurable.js";
import { textOf } from "./names.js";
import type { Run, Woken } from "./run.js";
import { type SuspendOptions, Suspension } from "./suspension.js";
import { type Task, TypedTask } from "./task.js";

/** What a job needs of a capability from `tasks.define`. */
export interface Capability<Input = unknown, Result = unknown, State = unknown, Signal = unknown> {
  readonly name: string;
  readonly formats: Formats<Input, Result, State, Signal>;
}

/** The signal that woke a task. */
export interface Received<Signal = Content> {
  name: string;
  /** Rises with each signal to the task. */
  number: number;
  /**
   * Reading this throws `Reject` if the sender's bytes cannot be decoded. An uncaught error of an untyped
   * signal's `json()` rejects the task too.
   */
  readonly data: Signal;
}

/** An attempt at a step of a task, with the task's input as its content. */
export class BaseJob<Saved, State, Signal> extends Content {
  /** The id of the task. */
  readonly id: string;
  readonly key: string | undefined;
  /** Counts from 1 in each step. An earlier attempt may have done some or all of the work. */
  readonly attempt: number;
  readonly priority: Priority;
  /** The state of the last checkpoint or suspension before this attempt. */
  readonly state: State | undefined;
  /** What ended the suspension before this step. */
  readonly woken: Woken | undefined;
  /** All attempts of a step get the same signal. */
  readonly received: Received<Signal> | undefined;
  readonly #run: Run;
  readonly #stateFormat: Format<Saved, State>;
  #deadline: Date | undefined;

  constructor(run: Run, formats: { state: Format<Saved, State>; signal: Format<never, Signal> }) {
    super(run.input);
    const { state, woken, signal } = run.resumed ?? {};
    this.id = run.task.id.text;
    this.key = textOf(run.delivery.assignment.key);
    this.attempt = run.delivery.attempt;
    this.priority = parsePriority(run.block.get("Ringbolt-Priority"));
    this.state =
      state === undefined ? undefined : decodeOrReject("the state", formats.state, fromBase64(state));
    this.woken = woken;
    this.received = signal && {
      name: signal.name,
      number: signal.number,
      get data() {
        return decodeOrReject("the signal", formats.signal, fromBase64(signal.data ?? ""));
      },
    };
    this.#run = run;
    this.#stateFormat = formats.state;
  }

  /** Counts from 1, and rises with each suspension. */
  get step(): number {
    return this.#run.step;
  }

  get deadline(): Date | undefined {
    return (this.#deadline ??= parseTime(this.#run.block.get("Ringbolt-Deadline")));
  }

  get tenant(): string | undefined {
    return textOf(this.#run.block.get("Task-Tenant"));
  }

  /** The id of the task that spawned this one. */
  get parent(): string | undefined {
    return textOf(this.#run.block.get("Task-Parent"));
  }

  /** The headers that the task was submitted with. */
  get headers(): MsgHdrs {
    return this.#run.headers;
  }

  /** Why the server stores no more of this attempt's output: the task's `limit`, or a `full` store. */
  get outputCut(): "limit" | "full" | undefined {
    return this.#run.writer?.cut;
  }

  /** How many milliseconds this attempt may run in all, if there is a limit. */
  get attemptTimeout(): number | undefined {
    return this.#run.delivery.assignment.timeout;
  }

  /**
   * Aborts when the outcome no longer counts: the task was canceled, has expired or was finished elsewhere,
   * the attempt has timed out, the connection is closed, or the job has a key and may be with another worker.
   */
  get signal(): AbortSignal {
    return this.#run.delivery.watch();
  }

  /** The same as `signal.aborted`. */
  get canceled(): boolean {
    return this.#run.delivery.tellCanceled();
  }

  /** Parses the input. Its error rejects the task unless the handler catches it. */
  override json<T = unknown>(): T {
    return markingIncurable("decode the input", () => super.json<T>());
  }

  /** Sends a report to those who are watching the task now. It never waits. */
  progress(report: Payload): void {
    const data = toBytes(report);
    const { connection } = this.#run.operations;
    if (connection.epoch === undefined || connection.isClosing) return;
    const headers = buildHeaders({
      "Task-Attempt": String(this.attempt),
      "Task-Capability": this.#run.task.capability,
    });
    connection.publish({ subject: this.#run.task.id.event("progress"), data, headers });
  }

  /**
   * Adds a chunk to the task's output, unless it is empty. It waits only while the server is far behind, and
   * fails once the job is canceled. A callback need not await it. All chunks are stored before the outcome.
   */
  write(chunk: Payload): Promise<void> {
    // The caller may reuse its buffer.
    return this.#run.write(chunk instanceof Uint8Array ? new Uint8Array(chunk) : toBytes(chunk));
  }

  /**
   * Returns once the state and the output so far are stored. Later attempts and retries get the state, and
   * that output remains valid for viewers. It throws `Reject` if the state is too large.
   */
  async checkpoint(state: Saved): Promise<void> {
    await this.#run.checkpoint(this.#stateFormat.encode(state));
  }

  /**
   * Return this to wait without a slot. The handler then starts again from its top, with the state. Invalid
   * arguments throw, and reject the task unless the handler catches that.
   */
  suspend(state: Saved, options: SuspendOptions): Suspension {
    const build = (): Suspension => new Suspension(this.#stateFormat.encode(state), options);
    const suspension = markingIncurable("suspend", build);
    this.#run.hasSuspension = true;
    return suspension;
  }

  /**
   * Submits a child, which inherits the priority, the tenant and the trace, and is canceled if this task is
   * canceled or fails. Another attempt at this step finds the same child.
   */
  spawn(capability: string, data?: Payload, options?: SpawnOptions): Promise<Task>;
  spawn<I, R, S, G>(
    capability: Capability<I, R, S, G>,
    input: NoInfer<I>,
    options?: SpawnOptions,
  ): Promise<TypedTask<R, G>>;
  async spawn(
    capability: string | Capability,
    input?: unknown,
    options: SpawnOptions = {},
  ): Promise<TypedTask<unknown, never>> {
    const { name, formats } = describe(capability);
    const { target, receipt } = await this.#run.spawn(name, formats.input.encode(input), options);
    return new TypedTask(this.#run.operations, formats, target, receipt);
  }

  /**
   * The children that the latest wait for children covered, in order, optionally of one capability. To fail
   * because of some, name them: `new Reject("no sources", { cause: failed })`. A retry repeats only those.
   */
  children(capability?: string): Promise<Child[]>;
  children<I, R, S, G>(capability: Capability<I, R, S, G>): Promise<Child<R>[]>;
  async children(capability?: string | Capability): Promise<Child<unknown>[]> {
    const children = await this.#run.children();
    if (capability === undefined) return children;
    const { name, formats } = describe(capability);
    return children
      .filter((child) => child.capability === name)
      .map((child) => ({ ...child, result: child.result && formats.result.decode(child.result) }));
  }
}

/** A job whose input, state and signals are bytes. */
export class Job extends BaseJob<Payload, Content, Content> {}

/** A job of a capability from `tasks.define`. */
export class TypedJob<Input, State = unknown, Signal = unknown> extends BaseJob<State, State, Signal> {
  readonly input: Input;

  constructor(run: Run, formats: Formats<Input, unknown, State, Signal>) {
    super(run, formats);
    this.input = decodeOrReject("the input", formats.input, run.input);
  }
}

export function describe(capability: string | Capability): Capability {
  return typeof capability === "object" ? capability : { name: capability, formats: RAW_FORMATS };
}
