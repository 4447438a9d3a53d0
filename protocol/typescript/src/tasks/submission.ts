// The checked arguments of a submission, and their headers.

import { type MsgHdrs, nuid, type Payload } from "@nats-io/nats-core";
import { checkChoice, checkInteger } from "../core/checks.js";
import { invalid } from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import {
  buildHeaders,
  type Deadline,
  DURATION_MAX,
  PRIORITIES,
  type Priority,
  timeUntil,
} from "../core/headers.js";
import { toBytes } from "../core/payload.js";
import { type Limit, limitOf, type WaitOptions } from "../core/time.js";
import { checkCapability, isReservedHeader, Name, tokenOf } from "./names.js";
import type { TaskState } from "./status.js";
import type { Predecessor } from "./turns.js";

export interface SubmitOptions extends WaitOptions {
  /**
   * Submitting an id again returns the same task, which makes a retry safe. With another input, it fails with
   * status 409. The default is random.
   */
  id?: string | undefined;
  /** Tasks of one capability with the same key run one at a time, in the order in which they were stored. */
  key?: string | undefined;
  priority?: Priority | undefined;
  /** The task fails unless it ends by then. By default each step has half of the storage's `maxAge`. */
  deadline?: Deadline | undefined;
  /** An attempt fails if it runs for longer. The default is the queue's. */
  attemptTimeout?: number | undefined;
  /** Passed to the handler, such as `traceparent`. */
  headers?: MsgHdrs | Record<string, string> | undefined;
  /** Tenants take turns in the queue, and each can have limits. */
  tenant?: string | undefined;
  /** The task starts after so many milliseconds at the earliest. */
  delay?: number | undefined;
  /** The task starts at this time at the earliest. */
  start?: Date | undefined;
}

/** The options that a schedule has too. */
export const TASK_OPTIONS = ["key", "priority", "deadline", "attemptTimeout", "headers", "tenant"] as const;
const OPTIONS = ["id", ...TASK_OPTIONS, "delay", "start"] as const;

/** Checks two options, with their names, which give one time as a duration or as a date. */
export function checkStart([delayName, delay]: [string, unknown], [timeName, time]: [string, unknown]): void {
  if (delay !== undefined && time !== undefined) throw invalid(`give ${delayName} or ${timeName}, not both`);
  if (delay !== undefined && !(typeof delay === "number" && delay >= 0 && delay <= DURATION_MAX)) {
    throw invalid(`${delayName} must be a number of milliseconds from 0 to ${DURATION_MAX}`);
  }
  if (time === undefined) return;
  if (!(time instanceof Date && time.getTime() >= 0 && time.getTime() <= Date.now() + DURATION_MAX)) {
    throw invalid(`${timeName} must be a valid Date, at most 30 years from now`);
  }
}

export interface Receipt {
  existed: boolean;
  state: TaskState;
  /** The encoded id. That of a child differs from the submitted one if another capability's task has it. */
  token?: string | undefined;
}

export class Submission {
  readonly id: Name;
  readonly hasRandomId: boolean;
  readonly key: Name | undefined;
  readonly data: Uint8Array;
  readonly priority: Priority | undefined;
  readonly deadline: Deadline | undefined;
  readonly attemptTimeout: number | undefined;
  readonly tenant: string | undefined;
  readonly delay: number | undefined;
  readonly start: Date | undefined;
  /** The caller's. A tracer adds the context of its span. */
  headers: MsgHdrs | undefined;
  readonly limit: Limit;
  /** The server refuses this child unless it has that one. */
  predecessor: Predecessor | undefined;

  constructor(
    readonly capability: string,
    data: Payload,
    options: SubmitOptions,
    readonly parent?: { id: Name; capability: string; runToken: () => string | undefined },
  ) {
    this.limit = limitOf(options, OPTIONS);
    checkCapability(capability);
    checkChoice("priority", options.priority, PRIORITIES);
    checkInteger("attemptTimeout", options.attemptTimeout, 1, DURATION_MAX);
    checkStart(["delay", options.delay], ["start", options.start]);
    this.id = new Name("id", options.id ?? nuid.next());
    this.hasRandomId = options.id === undefined;
    this.key = options.key === undefined ? undefined : new Name("key", options.key);
    this.data = toBytes(data);
    this.priority = options.priority;
    this.deadline = options.deadline;
    this.attemptTimeout = options.attemptTimeout;
    this.tenant = tokenOf("tenant", options.tenant);
    this.delay = options.delay;
    this.start = options.start;
    this.headers = options.headers && buildHeaders({}, { headers: options.headers });
    const reserved = this.headers?.keys().find(isReservedHeader);
    if (reserved) throw invalid(`header ${reserved} of a task must not start with Task-, Nats- or Ringbolt-`);
  }

  get isLate(): boolean {
    return this.deadline !== undefined && timeUntil(this.deadline) <= 0;
  }

  /** Returns the headers of a request that is about to be sent. */
  prepare(): OutgoingHeaders {
    // The server checks a start against the deadline before it looks for the task.
    const { start, delay } = this.isLate ? {} : this;
    const headers = new OutgoingHeaders()
      .put("Task-Id", this.id.token)
      .put("Task-Key", this.key?.token)
      .put("Task-Tenant", this.tenant)
      .put("Task-Parent", this.parent?.id.token)
      .put("Task-Parent-Capability", this.parent?.capability)
      .put("Nats-Task-Parent-Run", this.parent?.runToken())
      .put("Nats-Task-Names-Cause", this.parent && "true")
      .put("Task-After", this.predecessor?.token)
      .put("Task-Start", start?.toISOString())
      .putDuration("Task-Delay", delay)
      .put("Ringbolt-Priority", this.priority)
      .putDuration(
        "Task-Deadline",
        this.deadline === undefined ? undefined : Math.max(timeUntil(this.deadline), 1),
      )
      .putDuration("Task-Timeout", this.attemptTimeout);
    for (const [name, values] of this.headers ?? []) headers.headers.set(name, values);
    return headers;
  }
}
