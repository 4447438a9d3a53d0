// What a worker of tasks adds to a member of a durable group.

import type { Msg } from "@nats-io/nats-core";
import { checkInteger, checkText } from "../core/checks.js";
import { invalid, Reject, type Reporter } from "../core/errors.js";
import { HeaderBlock } from "../core/header-block.js";
import { type Answer, toBytes } from "../core/payload.js";
import { ignore, limitOf, type WaitOptions } from "../core/time.js";
import type { Outcome } from "../workers/acks.js";
import { type Assignment, DEFAULT_WAIT, type Delivery } from "../workers/delivery.js";
import { CONCURRENCY_MAX, Member, type Role, type Worker } from "../workers/member.js";
import { causeHeader } from "./causes.js";
import type { Format } from "./format.js";
import { rejectingIncurable } from "./incurable.js";
import type { Job } from "./job.js";
import { QUEUE_OPTIONS, type QueueLimits } from "./limits.js";
import { Name, percentEncode, type TaskQueue } from "./names.js";
import type { Operations } from "./operations.js";
import { Presence } from "./presence.js";
import { Run } from "./run.js";
import { Suspension } from "./suspension.js";
import { Tracer } from "./tracing.js";

/** The timeout and the signal apply to starting the worker. */
export interface WorkOptions extends QueueLimits, WaitOptions {
  /** How many jobs run at once, 1 by default. */
  concurrency?: number | undefined;
  /** Identifies the worker in the registry and in the status of its tasks. The default is the capability. */
  name?: string | undefined;
}

export type TaskHandler = (job: Job) => Answer | Promise<Answer>;
export type SuspendingHandler = (job: Job) => Answer | Suspension | Promise<Answer | Suspension>;

/** A handler with the encodings of its capability. */
export interface Handling {
  handle(run: Run): unknown;
  result: Format<unknown>;
}

export async function startWorker(
  operations: Operations,
  report: Reporter,
  queue: TaskQueue,
  options: WorkOptions,
  handling: Handling,
): Promise<Worker> {
  const limit = limitOf(options, ["concurrency", "name", ...QUEUE_OPTIONS]);
  const { capability, subject } = queue;
  const { concurrency = 1, name = capability } = options;
  checkInteger("concurrency", concurrency, 1, CONCURRENCY_MAX);
  checkText("worker name", name, /^[^\p{Cc}\p{Cs}]*$/u, "text without control characters");
  checkInteger("the size of a worker's name", toBytes(name).length, 1, 128);

  const { connection } = operations;
  await operations.configure(capability, options, limit);
  const registration = { name, caps: [capability], meta: { task_worker: true } };
  const presence = await Presence.register(connection, report, registration, limit);
  const role: Role = {
    connection,
    report,
    subject,
    concurrency,
    isDurable: true,
    hasTasks: true,
    group: `${queue.group};ack;durable;task=${percentEncode(name)};slots=${concurrency}`,
    assign: (message) => new TaskAssignment(operations, capability, handling, message),
    onLoad: (load) => presence?.setLoad(load),
    onStop: async () => presence?.leave(),
  };
  return Member.join(role, limit);
}

export class TaskAssignment implements Assignment {
  readonly name: Name;
  readonly id: string;
  readonly key: string | undefined;
  readonly wait: number;
  readonly #headers: HeaderBlock;

  constructor(
    readonly operations: Operations,
    readonly capability: string,
    readonly handling: Handling,
    readonly message: Msg,
  ) {
    this.#headers = new HeaderBlock(message);
    const name = Name.fromToken(this.#headers.get("Task-Id"));
    if (!name) throw new Reject("the job has no valid Task-Id");
    this.name = name;
    this.id = name.token;
    this.key = this.#headers.get("Task-Key");
    this.wait = this.#headers.millis("Task-Lease") ?? DEFAULT_WAIT;
  }

  get label(): string {
    return this.name.label;
  }

  get timeout(): number | undefined {
    return this.#headers.millis("Task-Timeout");
  }

  get runToken(): string | undefined {
    return this.#headers.get("Task-Run");
  }

  run(delivery: Delivery): Promise<Uint8Array | Outcome> {
    const { operations, capability, name, message } = this;
    const run = new Run(operations, { id: name, capability }, message.data, this.#headers, delivery);
    const tracer = Tracer.find();
    if (!tracer) return this.#handle(run);
    const task = {
      capability,
      id: name.text,
      step: run.step,
      attempt: delivery.attempt,
      headers: run.headers,
    };
    return tracer.run(task, () => this.#handle(run));
  }

  async #handle(run: Run): Promise<Uint8Array | Outcome> {
    if (this.#headers.get("Task-Resume")) await run.resume();
    let answer: unknown;
    try {
      answer = await this.handling.handle(run);
    } catch (error) {
      await run.finish()?.catch(ignore);
      run.delivery.cause = causeHeader(error, run.listed);
      throw rejectingIncurable(error);
    }
    await run.finish();
    const outcome = this.#encode(run, answer);
    await run.withdrawOutput();
    return outcome;
  }

  #encode(run: Run, answer: unknown): Uint8Array | Outcome {
    try {
      if (answer instanceof Suspension) {
        const outcome = Suspension.outcomeOf(answer);
        run.checkSize(toBytes(outcome.data));
        return outcome;
      }
      if (run.hasSuspension && answer === undefined) throw invalid("the handler must return job.suspend(…)");
      // Its body has not run, and JSON would turn it into `{}`.
      if (isGenerator(answer)) throw invalid("the handler is a generator; send output with job.write");
      return run.checkSize(this.handling.result.encode(answer));
    } catch (error) {
      throw run.delivery.refuseResult(error, answer instanceof Suspension ? "state" : "result");
    }
  }
}

function isGenerator(value: unknown): boolean {
  return Object.prototype.toString.call(value).endsWith("Generator]");
}
