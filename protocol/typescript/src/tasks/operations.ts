// The operations on tasks. Each is one request, or the steps in `released` if the server is older than 0.4.0.

import type { Connection } from "../core/connection.js";
import {
  type FailureReason,
  hasCode,
  invalid,
  isDenial,
  RingboltError,
  TaskCanceledError,
  TaskFailedError,
} from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import { type Deadline, timeUntil } from "../core/headers.js";
import { Content } from "../core/payload.js";
import { NANOS_PER_MILLI } from "../core/streams.js";
import type { Limit } from "../core/time.js";
import type { Name } from "./names.js";
import { needsUpgrade, ReleasedSteps } from "./released/steps.js";
import { type Reply, type Request, Requester } from "./requester.js";
import { type Ending, parseStatus, type StatusJson, type TaskState, type TaskStatus } from "./status.js";
import { type QueueLimits, Storage } from "./storage.js";
import type { Receipt, Submission } from "./submission.js";

const PAGE_TASKS_MAX = 1000;

/** A task. Its capability is part of each request's subject, which permissions name. */
export interface Target {
  readonly id: Name;
  readonly capability: string | undefined;
}

export interface Filter {
  state?: TaskState | undefined;
  capability?: string | undefined;
}

export interface Restart {
  /** The generation to replace, from the task's status. With it, the call repeats after a lost reply. */
  generation?: number | undefined;
  /** As for a submission. */
  deadline?: Deadline | undefined;
}

export interface RetryStatus extends TaskStatus {
  /** False if the task was unfinished, or had another generation. */
  restarted: boolean;
}

export class Operations {
  readonly storage: Storage;
  readonly released: ReleasedSteps;
  readonly requester: Requester;

  constructor(readonly connection: Connection) {
    this.storage = new Storage(connection);
    this.released = new ReleasedSteps(this.storage);
    this.requester = new Requester(connection);
  }

  async submit(submission: Submission): Promise<Receipt> {
    if (submission.isLate) return this.#findLate(submission);
    const reply = await this.#send("submit", submission);
    if (!reply) return this.released.submit(submission);
    return {
      existed: !submission.hasRandomId && reply.headers.get("Task-Existed") !== undefined,
      state: reply.headers.get("Task-State") as TaskState,
    };
  }

  async call(submission: Submission): Promise<Content> {
    const reply = submission.isLate ? undefined : await this.#send("call", submission);
    if (!reply) await this.submit(submission);
    const ending = reply && endingOf(reply);
    return resultOf(submission.id, ending ?? (await this.#awaitCall(submission)));
  }

  /** Waits without sending the input again, unless the user may only call. */
  async #awaitCall(submission: Submission): Promise<Ending> {
    try {
      return await this.wait(submission, submission.limit);
    } catch (error) {
      while (isDenial(error)) {
        const reply = await this.#send("call", submission);
        if (!reply) break;
        const ending = endingOf(reply);
        if (ending) return ending;
      }
      throw error;
    }
  }

  async wait(target: Target, limit: Limit): Promise<Ending> {
    for (;;) {
      const reply = await this.#ask("wait", target, limit);
      const ending = reply ? endingOf(reply) : await this.released.waitBriefly(target.id, limit);
      if (ending) return ending;
    }
  }

  async status(target: Target, limit: Limit): Promise<TaskStatus> {
    const reply = await this.#ask("get", target, limit);
    return reply
      ? parseStatus(reply.message.json())
      : this.released.status(target.id, limit, target.capability);
  }

  async cancel(target: Target, limit: Limit): Promise<TaskStatus> {
    // Only a task that has ended can have lost the record of its capability.
    if (target.capability === undefined) return this.status(target, limit);
    const reply = await this.#ask("cancel", target, limit);
    return reply ? parseStatus(reply.message.json()) : this.released.cancel(target.id, limit);
  }

  async retry(
    { id, capability }: Target,
    { generation, deadline }: Restart,
    limit: Limit,
  ): Promise<RetryStatus> {
    const headers = (): OutgoingHeaders =>
      new OutgoingHeaders()
        .put("Task-Id", id.token)
        .put("Task-Generation", generation?.toString())
        .putDuration("Task-Deadline", deadline === undefined ? undefined : timeUntil(deadline));
    const retry = generation === undefined ? "unapplied" : "write";
    const reply = await this.requester.ask({ verb: "retry", capability, headers, retry }, limit);
    if (!reply) throw needsUpgrade("retrying a task");
    return { ...parseStatus(reply.message.json()), restarted: !reply.headers.get("Task-Existed") };
  }

  /** The latest tasks, oldest first. */
  async list({ state, capability }: Filter, count: number, limit: Limit): Promise<TaskStatus[]> {
    const found: TaskStatus[] = [];
    let cursor: string | undefined;
    const headers = (): OutgoingHeaders =>
      new OutgoingHeaders()
        .put("Task-State", state)
        .put("Task-Limit", String(Math.min(count - found.length, PAGE_TASKS_MAX)))
        .put("Task-Cursor", cursor);
    while (found.length < count) {
      const reply = await this.requester.ask({ verb: "list", capability, headers, retry: "always" }, limit);
      if (!reply && (state ?? capability)) throw needsUpgrade("listing tasks by state or capability");
      if (!reply) return this.released.list(count, limit);
      const page = reply.message.json<{ tasks: StatusJson[]; cursor?: string }>();
      for (const json of page.tasks) found.push({ ...parseStatus(json), result: undefined });
      cursor = page.cursor;
      if (cursor === undefined) break;
    }
    return found.reverse();
  }

  /** Creates a queue or changes its limits. Returns false if the server is older. */
  async configure(capability: string, wanted: QueueLimits, limit: Limit): Promise<boolean> {
    const { attempts, wait, backoff, attemptTimeout } = wanted;
    const headers = new OutgoingHeaders()
      .put("Task-Attempts", attempts?.toString())
      .put("Task-Backoff", backoff && `${backoff.min}ms..${backoff.max}ms`)
      .putDuration("Task-Ack-Wait", wait)
      .putDuration("Task-Timeout", attemptTimeout);
    const request: Request = { verb: "configure", capability, headers: () => headers, retry: "always" };
    try {
      return (await this.requester.ask(request, limit)) !== undefined;
    } catch (error) {
      if (!isDenial(error) || error.operation !== "publish") throw error;
      // A worker that changes nothing needs no permission to configure.
      if (headers.size() === 0) return true;
      const reply = await this.requester.ask({ ...request, headers: () => new OutgoingHeaders() }, limit);
      if (reply && !hasLimits(reply.message.json(), wanted)) throw error;
      return reply !== undefined;
    }
  }

  #send(verb: "submit" | "call", submission: Submission): Promise<Reply | undefined> {
    const { capability, data, limit } = submission;
    return this.requester.ask(
      { verb, capability, headers: () => submission.prepare(), data, retry: "write" },
      limit,
    );
  }

  #ask(verb: Request["verb"], { id, capability }: Target, limit: Limit): Promise<Reply | undefined> {
    const headers = (): OutgoingHeaders => new OutgoingHeaders().put("Task-Id", id.token);
    return this.requester.ask({ verb, capability, headers, data: undefined, retry: "always" }, limit);
  }

  /** A submission may be repeated after its deadline. */
  async #findLate(submission: Submission): Promise<Receipt> {
    try {
      return { existed: true, state: (await this.status(submission, submission.limit)).state };
    } catch (error) {
      throw hasCode(error, "not_found") ? invalid("the deadline of a new task must be in the future") : error;
    }
  }
}

function hasLimits(found: { attempts: number; ack_wait: number }, wanted: QueueLimits): boolean {
  const wait = found.ack_wait / NANOS_PER_MILLI;
  if (wanted.backoff !== undefined || wanted.attemptTimeout !== undefined) return false;
  return (wanted.attempts ?? found.attempts) === found.attempts && (wanted.wait ?? wait) === wait;
}

/** Undefined if the task has not ended. */
function endingOf({ message, headers }: Reply): Ending | undefined {
  switch (headers.get("Task-State")) {
    case "completed":
      // A copy, because a view would keep everything alive that arrived with it.
      return { result: new Content(new Uint8Array(message.data)) };
    case "failed":
      return {
        reason: headers.get("Ringbolt-Reason") as FailureReason,
        error: headers.get("Ringbolt-Error"),
      };
    case "canceled":
      return {};
    case undefined:
      throw new RingboltError("api", "the reply about a task has no Task-State");
    default:
      return undefined;
  }
}

export function resultOf(id: Name, { result, reason, error }: Ending): Content {
  if (result) return result;
  throw reason ? new TaskFailedError(reason, error, id.text) : new TaskCanceledError();
}
