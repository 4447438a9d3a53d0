// Takes a task through its attempts and steps, as the server would, but only when a test asks.

import type { Payload } from "@nats-io/nats-core";
import { checkOptions, DAY } from "../core/checks.js";
import { Decline, invalid, RateLimited, Reject, verdictOf } from "../core/errors.js";
import { parseTime, toDate } from "../core/headers.js";
import { concat, Content, toBase64, toBytes } from "../core/payload.js";
import { ignore } from "../core/time.js";
import type { Formats } from "../tasks/format.js";
import { type Capability, describe } from "../tasks/job.js";
import { Name, textOf, tokenOf } from "../tasks/names.js";
import type { Resumed, Run } from "../tasks/run.js";
import { Submission, type SubmitOptions } from "../tasks/submission.js";
import type { SuspendOptions } from "../tasks/suspension.js";
import { TaskAssignment } from "../tasks/worker.js";
import type { Outcome } from "../workers/acks.js";
import { Delivery } from "../workers/delivery.js";
import { Backend, message } from "./backend.js";
import { FakeChild } from "./child.js";

const OPTIONS = ["id", "key", "tenant", "priority", "headers", "deadline"] as const;

/** What the handler sees of its task. No time passes by itself, so the deadline stops nothing. */
export interface FakeJobOptions extends Pick<SubmitOptions, (typeof OPTIONS)[number]> {
  parent?: string | undefined;
}

/** How one attempt has ended. After `failed`, `paused` and `declined`, the step can run again. */
export interface FakeOutcome<Result, State> {
  type: "completed" | "suspended" | "failed" | "paused" | "rejected" | "canceled" | "declined";
  result?: Result;
  /** The state of a suspension. */
  state?: State;
  /** The options of a suspension. */
  waiting?: SuspendOptions;
  /** The exception of an attempt that is `failed`, `paused` or `rejected`. */
  error?: unknown;
}

export interface FakeWrite {
  step: number;
  attempt: number;
  data: Uint8Array;
  text: string;
}

/** Each value reaches the handler or the test through its encoding. */
export class FakeJob<Result, State, Signal> {
  readonly #backend = new Backend();
  readonly #formats: Formats<unknown, Result, State, Signal>;
  readonly #handle: (run: Run) => unknown;
  readonly #submission: Submission;
  readonly #parent: string | undefined;
  readonly #deadline: Date | undefined;
  #delivery: Delivery | undefined;
  #waiting: SuspendOptions | undefined;
  #end: "completed" | "rejected" | "canceled" | undefined;
  #signals = 0;
  /** How many children have ended a wait. Later waits do not cover them. */
  #joined = 0;

  constructor(
    capability: string | Capability,
    handle: (run: Run) => unknown,
    input: unknown,
    options: FakeJobOptions,
  ) {
    checkOptions(options, [...OPTIONS, "parent"]);
    const { parent, deadline, ...rest } = options;
    const { name, formats } = describe(capability);
    this.#formats = formats as Formats<unknown, Result, State, Signal>;
    this.#handle = handle;
    this.#submission = new Submission(name, formats.input.encode(input), rest);
    this.#parent = tokenOf("parent", parent);
    this.#deadline = deadline === undefined ? undefined : toDate(deadline);
  }

  /** The chunks of all attempts. */
  get writes(): FakeWrite[] {
    return this.#backend.chunks.map((chunk) => ({ ...chunk, text: new Content(chunk.data).string() }));
  }

  /** The text that a viewer has, without what a later attempt has withdrawn. */
  get output(): string {
    return new Content(concat(this.#backend.validChunks.map(({ data }) => data))).string();
  }

  get progress(): Content[] {
    return this.#backend.reports.map((report) => new Content(report));
  }

  get checkpoints(): State[] {
    return this.#backend.checkpoints.map((state) => this.#formats.state.decode(new Content(state)));
  }

  /** The children of all steps, in order, optionally of one capability. */
  spawned(capability?: string): FakeChild<Content, Payload>[];
  spawned<I, R, S, G>(capability: Capability<I, R, S, G>): FakeChild<I, R>[];
  spawned(capability?: string | Capability): FakeChild<unknown, never>[] {
    const { name, formats } = describe(capability ?? "");
    return this.#backend.children
      .filter((child) => capability === undefined || child.capability === name)
      .map((child) => new FakeChild(child, formats));
  }

  /**
   * Runs the next attempt. There is no limit on their number. A suspended task must first be woken, by
   * `signal`, `answer`, `timeOut`, or the end of each child that it waits for.
   */
  async run(): Promise<FakeOutcome<Result, State>> {
    if (this.#end) throw invalid(`the task is ${this.#end}`);
    if (this.#delivery) throw invalid("an attempt is still running");
    if (this.#waiting) this.#join(this.#waiting);
    const assignment = this.#assign();
    const delivery = this.#deliver(assignment);
    this.#delivery = delivery;
    const outcome = await delivery.run();
    this.#delivery = undefined;
    if (delivery.isCanceled()) return { type: "canceled" };
    return outcome.isSuccess ? this.#succeed(outcome) : this.#fail(assignment.error);
  }

  /** Wakes the task with a signal for which it waits. A wait with a note takes only `answer`. */
  signal(name: string, data?: Signal): void {
    const awaited = this.#waiting?.signal;
    if (awaited !== "*" && awaited !== new Name("signal", name).text) {
      throw invalid(`the task does not wait for the signal ${JSON.stringify(name)}`);
    }
    if (this.#waiting?.note) throw invalid("the task asks a question: use answer instead of a signal");
    this.#receive(name, data);
  }

  /** Wakes the task with the signal for which it waits. */
  answer(data?: Signal): void {
    const awaited = this.#waiting?.signal;
    if (awaited === undefined) throw invalid("the task does not wait for a signal");
    this.#receive(awaited === "*" ? "signal" : awaited, data);
  }

  /** Wakes the task as if the time of its suspension had come. */
  timeOut(): void {
    if ((this.#waiting?.timeout ?? this.#waiting?.until) === undefined) {
      throw invalid("the task does not wait for a time");
    }
    this.#wake({ woken: "time" });
  }

  /** Ends an unfinished task, and aborts the `signal` of a running handler. */
  cancel(): void {
    this.#end ??= "canceled";
    this.#waiting = undefined;
    this.#delivery?.stopAsGone();
  }

  #join(waiting: SuspendOptions): void {
    const { covered = [] } = this.#backend;
    if (!waiting.children) throw invalid("the task is suspended; call signal, answer or timeOut first");
    const open = covered.find(({ state }) => state === "submitted");
    if (open) throw invalid(`the task waits for its child ${JSON.stringify(open.id)}; see spawned()`);
    this.#joined += covered.length;
    this.#wake({ woken: "children" });
  }

  #receive(name: string, data: Signal | undefined): void {
    const encoded = data === undefined ? "" : toBase64(this.#formats.signal.encode(data));
    this.#wake({ woken: "signal", signal: { name, number: ++this.#signals, data: encoded } });
  }

  #wake(cause: Resumed): void {
    this.#waiting = undefined;
    Object.assign(this.#backend.resumed, cause);
  }

  #assign(): WatchedAssignment {
    const { capability, data } = this.#submission;
    const headers = this.#submission
      .prepare()
      .put("Task-Run", "fake")
      .put("Task-Resume", "true")
      .put("Task-Step", String(this.#backend.step))
      .put("Task-Parent", this.#parent)
      .put("Ringbolt-Deadline", this.#deadline?.toISOString())
      // Nothing extends the lease, which must not end while a test stands at a breakpoint.
      .putDuration("Task-Lease", DAY);
    const handling = { handle: this.#handle, result: this.#formats.result };
    const job = message(new Uint8Array(data), headers);
    return new WatchedAssignment(this.#backend.operations, capability, handling, job);
  }

  #deliver(assignment: TaskAssignment): Delivery {
    const { attempt, operations } = this.#backend;
    const { connection } = operations;
    const stopping = new AbortController().signal;
    const context = { connection, report: ignore, isDurable: true, hasTasks: true, stopping };
    return new Delivery(context, assignment, { subject: "", attempt, job: "", delivery: "" }, ignore);
  }

  #fail(error: unknown): FakeOutcome<Result, State> {
    const verdict = verdictOf(error);
    if (verdict instanceof Decline) return { type: "declined" };
    if (verdict instanceof RateLimited) return { type: "paused", error };
    if (verdict instanceof Reject) this.#end = "rejected";
    else this.#backend.attempt++;
    return { type: this.#end ?? "failed", error };
  }

  #succeed(outcome: Outcome): FakeOutcome<Result, State> {
    const content = new Content(new Uint8Array(toBytes(outcome.data)));
    if (!outcome.headers?.has("Task-Suspend")) {
      this.#end = "completed";
      return { type: "completed", result: this.#formats.result.decode(content) };
    }
    const backend = this.#backend;
    const waiting = conditionOf(outcome);
    this.#waiting = waiting;
    backend.step++;
    backend.attempt = 1;
    backend.resumed = { state: toBase64(content.data) };
    if (waiting.children) backend.covered = backend.children.slice(this.#joined);
    return { type: "suspended", state: this.#formats.state.decode(content), waiting: { ...waiting } };
  }
}

/** Keeps the exception, of which a worker sends only the text. */
class WatchedAssignment extends TaskAssignment {
  error: unknown;

  override async run(delivery: Delivery): Promise<Uint8Array | Outcome> {
    try {
      return await super.run(delivery);
    } catch (error) {
      this.error = error;
      throw error;
    }
  }
}

/** Has only the options that were given, so that a test can compare it as a whole. */
function conditionOf({ headers }: Outcome): SuspendOptions {
  const [signal, children, delay, start, note] = ["Signal", "Children", "Delay", "Start", "Note"].map(
    (name) => headers?.get(`Task-${name}`),
  );
  return {
    ...(signal && { signal: textOf(signal) }),
    ...(children && { children: true }),
    ...(delay && { timeout: Number.parseInt(delay) }),
    ...(start && { until: parseTime(start) }),
    ...(note && { note: decodeURIComponent(note) }),
  };
}
