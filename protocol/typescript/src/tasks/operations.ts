// The operations on tasks. Each is one request, or the steps in `released` if the server is older than 0.4.0.

import { persist } from "../core/api.js";
import type { Connection } from "../core/connection.js";
import {
  type FailureReason,
  hasCode,
  hasStatus,
  invalid,
  isDenial,
  PRECONDITION_FAILED,
  RingboltError,
  TaskCanceledError,
  TaskFailedError,
} from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import { buildHeaders, type Deadline, timeUntil } from "../core/headers.js";
import { Content } from "../core/payload.js";
import type { Limit } from "../core/time.js";
import { explaining } from "./explanation.js";
import { additionOf, type Limits, parseLimits, queueHeaders, type QueueLimits } from "./limits.js";
import type { Name } from "./names.js";
import { ReleasedSteps } from "./released/steps.js";
import { type Reply, type Request, Requester } from "./requester.js";
import { type Ending, parseStatus, type TaskState, type TaskStatus } from "./status.js";
import { Storage } from "./storage.js";
import type { Receipt, Submission } from "./submission.js";
import { Tracer } from "./tracing.js";

/** A task. Its capability is part of each request's subject, which permissions name. */
export interface Target {
  readonly id: Name;
  readonly capability: string | undefined;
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

  constructor(
    readonly connection: Connection,
    readonly requester = new Requester(connection),
  ) {
    this.storage = new Storage(connection);
    this.released = new ReleasedSteps(this.storage);
  }

  submit(submission: Submission): Promise<Receipt> {
    return traced(submission, () => this.#submit(submission));
  }

  call(submission: Submission): Promise<Content> {
    return traced(submission, () => explaining(this, submission, submission.limit, this.#call(submission)));
  }

  async #submit(submission: Submission): Promise<Receipt> {
    if (submission.isLate) return this.#findLate(submission);
    const reply = await (submission.predecessor
      ? this.#sendEarly(submission)
      : this.#send("submit", submission));
    if (!reply) return this.released.submit(submission);
    return {
      existed: !submission.hasRandomId && reply.headers.get("Task-Existed") !== undefined,
      state: reply.headers.get("Task-State") as TaskState,
      token: reply.headers.get("Task-Id"),
    };
  }

  async #call(submission: Submission): Promise<Content> {
    const reply = submission.isLate ? undefined : await this.#send("call", submission);
    if (!reply) await this.#submit(submission);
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

  /** Returns the status once the task has ended, or is suspended for a signal. */
  async waitForSignal(target: Target, limit: Limit): Promise<TaskStatus> {
    for (;;) {
      await this.untilAsking(target, limit);
      const status = await persist(this.connection, target.id.label, limit, () => this.status(target, limit));
      if (status.finished ?? status.waiting?.signal) return status;
    }
  }

  /** Returns the answer which says that the task is suspended for a signal, or undefined at its end. */
  async untilAsking({ id, capability }: Target, limit: Limit, addition?: string): Promise<Reply | undefined> {
    const headers = (): OutgoingHeaders =>
      new OutgoingHeaders().put("Task-Id", id.token).put("Task-Until", "signal");
    const request: Request = { verb: "wait", capability, headers, retry: "always", addition };
    for (;;) {
      const reply = await this.requester.require("the option until", request, limit);
      if (endingOf(reply)) return undefined;
      if (reply.headers.get("Task-Signal")) return reply;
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
    { generation, deadline, onlyAwaited }: Restart & { onlyAwaited?: boolean },
    limit: Limit,
  ): Promise<RetryStatus> {
    const headers = (): OutgoingHeaders =>
      new OutgoingHeaders()
        .put("Task-Id", id.token)
        .put("Task-Generation", generation?.toString())
        .put("Task-Only-Awaited", onlyAwaited ? "true" : undefined)
        .putDuration("Task-Deadline", deadline === undefined ? undefined : timeUntil(deadline));
    const retry = generation === undefined ? "unapplied" : "write";
    const addition = onlyAwaited ? "retrying a child in a selection" : undefined;
    const request: Request = { verb: "retry", capability, headers, retry, addition };
    const reply = await this.requester.require("retrying a task", request, limit);
    return { ...parseStatus(reply.message.json()), restarted: !reply.headers.get("Task-Existed") };
  }

  /** Creates a queue or changes its limits. Returns false if the server is older. */
  async configure(capability: string, wanted: QueueLimits, limit: Limit): Promise<boolean> {
    const headers = queueHeaders(wanted);
    const request: Request = {
      verb: "configure",
      capability,
      headers: () => headers,
      retry: "always",
      addition: additionOf(wanted),
    };
    try {
      return (await this.requester.ask(request, limit)) !== undefined;
    } catch (error) {
      if (!isDenial(error) || error.operation !== "publish") throw error;
      // A worker that changes nothing needs no permission to configure.
      if (headers.size() === 0) return true;
      const reply = await this.requester.ask({ ...request, headers: () => new OutgoingHeaders() }, limit);
      if (reply && !hasLimits(parseLimits(reply.message.json()), wanted)) throw error;
      return reply !== undefined;
    }
  }

  #send(verb: "submit" | "call", submission: Submission): Promise<Reply | undefined> {
    const { capability, data, limit } = submission;
    const isPatient = submission.parent !== undefined;
    return this.requester.ask(
      { verb, capability, headers: () => submission.prepare(), data, retry: "write", isPatient },
      limit,
    );
  }

  async #sendEarly(child: Submission): Promise<Reply | undefined> {
    try {
      return await this.#send("submit", child);
    } catch (error) {
      if (!hasStatus(error, PRECONDITION_FAILED) && !hasCode(error, "invalid")) throw error;
    }
    // The child before has not arrived, or the server is too old to check that.
    await child.predecessor?.turn;
    child.predecessor = undefined;
    return this.#send("submit", child);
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

function traced<T>(submission: Submission, send: () => Promise<T>): Promise<T> {
  const tracer = Tracer.find();
  if (!tracer) return send();
  const headers = buildHeaders({}, { headers: submission.headers }) ?? new OutgoingHeaders();
  submission.tracedHeaders = headers;
  return tracer.submit({ capability: submission.capability, id: submission.id.text, headers }, send);
}

function hasLimits({ attempts, wait, keep }: Limits, wanted: QueueLimits): boolean {
  if (wanted.backoff !== undefined || wanted.attemptTimeout !== undefined) return false;
  return (
    (wanted.attempts ?? attempts) === attempts &&
    (wanted.wait ?? wait) === wait &&
    (wanted.keep ?? keep) === keep
  );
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
  throw reason ? new TaskFailedError(reason, error, id.text) : new TaskCanceledError(id.text);
}
