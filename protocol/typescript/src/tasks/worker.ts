// What a worker of tasks adds to a member of a durable group.

import type { Msg } from "@nats-io/nats-core";
import { checkBackoff, checkHandler, checkInteger, checkText, DAY } from "../core/checks.js";
import type { Connection } from "../core/connection.js";
import { Reject, type Reporter } from "../core/errors.js";
import { HeaderBlock } from "../core/header-block.js";
import { DURATION_MAX } from "../core/headers.js";
import { type Answer, toBytes } from "../core/payload.js";
import { type Limit, limitOf, type WaitOptions } from "../core/time.js";
import { type Assignment, DEFAULT_WAIT, type Delivery } from "../workers/delivery.js";
import { CONCURRENCY_MAX, Member, type Role, type Worker } from "../workers/member.js";
import { Job } from "./job.js";
import { Name, percentEncode, type TaskQueue } from "./names.js";
import type { Operations } from "./operations.js";
import { Presence } from "./presence.js";
import type { Duties } from "./released/steps.js";
import type { QueueLimits } from "./storage.js";

/** The timeout and the signal apply to starting the worker. */
export interface WorkOptions extends QueueLimits, WaitOptions {
  /** How many jobs run at once, 1 by default. */
  concurrency?: number | undefined;
  /** Identifies the worker in the registry and in the status of its tasks. The default is the capability. */
  name?: string | undefined;
}

export type TaskHandler = (job: Job) => Answer | Promise<Answer>;

export async function startWorker(
  operations: Operations,
  report: Reporter,
  queue: TaskQueue,
  handler: TaskHandler,
  options: WorkOptions,
): Promise<Worker> {
  const limit = limitOf(options, ["concurrency", "name", "attempts", "wait", "backoff", "attemptTimeout"]);
  const { capability, subject } = queue;
  const { concurrency = 1, name = capability } = options;
  checkHandler(handler);
  checkInteger("concurrency", concurrency, 1, CONCURRENCY_MAX);
  checkInteger("attempts", options.attempts, 1, 100);
  checkInteger("wait, in milliseconds,", options.wait, 1000, DAY);
  checkInteger("attemptTimeout", options.attemptTimeout, 0, DURATION_MAX);
  checkBackoff(options.backoff);
  checkText("worker name", name, /^[^\p{Cc}\p{Cs}]*$/u, "text without control characters");
  checkInteger("the size of a worker's name", toBytes(name).length, 1, 128);

  const { connection, released, requester } = operations;
  let duties: Duties | undefined;
  const prepare = async (wanted: QueueLimits, preparing: Limit): Promise<string> => {
    const isConfigured = await operations.configure(capability, wanted, preparing);
    duties = isConfigured ? undefined : await released.prepareWorker(queue, name, wanted, preparing);
    const group = duties?.group ?? `${queue.group};ack;durable;task=${percentEncode(name)}`;
    return `${group};slots=${concurrency}`;
  };
  const group = await prepare(options, limit);
  const presence = await Presence.register(connection, report, { name, caps: [capability] }, limit);
  const role: Role = {
    connection,
    report,
    subject,
    concurrency,
    isDurable: true,
    hasTasks: true,
    group,
    isGroupOutdated: () => requester.isServerOlder !== (duties !== undefined),
    refreshGroup: (rejoining) => prepare({}, rejoining),
    assign: (message) => {
      const assignment = new TaskAssignment(connection, handler, message);
      return duties ? Object.assign(assignment, duties.of(assignment.name)) : assignment;
    },
    onLoad: (load) => presence?.setLoad(load),
    onStop: async () => presence?.leave(),
  };
  return Member.join(role, limit);
}

class TaskAssignment implements Assignment {
  readonly name: Name;
  readonly id: string;
  readonly key: string | undefined;
  readonly wait: number;
  readonly #headers: HeaderBlock;

  constructor(
    readonly connection: Connection,
    readonly handler: TaskHandler,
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

  async run(delivery: Delivery): Promise<Uint8Array> {
    const { connection, handler, name, message } = this;
    const answer: unknown = await handler(new Job(connection, name, message.data, this.#headers, delivery));
    try {
      return toBytes(answer ?? "");
    } catch (error) {
      throw delivery.refuseResult(error);
    }
  }
}
