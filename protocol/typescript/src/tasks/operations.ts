// The operations on tasks. Each is one request.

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
import { type Limits, parseLimits, queueHeaders, type QueueLimits } from "./limits.js";
import type { Name } from "./names.js";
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

  constructor(
    readonly connection: Connection,
    readonly requester = new Requester(connection),
  ) {
    this.storage = new Storage(connection);
  }

  submit(submission: Submission): Promise<Receipt> {
    return traced(submission, () => this.#submit(submission));
  }

  call(submission: Submission): Promise<Content> {
    return traced(submission, () => explaining(this, submission, submission.limit, this.#call(submission)));
  }

  async #submit(submission: Submission): Promise<Receipt> {
    if (submission.isLate) await this.#findLate(submission);
    const reply = await (submission.predecessor
      ? this.#sendEarly(submission)
      : this.#send("submit", submission));
    return {
      existed: !submission.hasRandomId && reply.headers.get("Task-Existed") !== undefined,
      state: reply.headers.get("Task-State") as TaskState,
      token: reply.headers.get("Task-Id"),
    };
  }

  async #call(submission: Submission): Promise<Content> {
    if (submission.isLate) await this.#findLate(submission);
    const ending = endingOf(await this.#send("call", submission));
    return resultOf(submission.id, ending ?? (await this.#awaitCall(submission)));
  }

  /** Waits without sending the input again, unless the user may only call. */
  async #awaitCall(submission: Submission): Promise<Ending> {
    try {
      return await this.wait(submission, submission.limit);
    } catch (error) {
      if (!isDenial(error)) throw error;
    }
    for (;;) {
      const ending = endingOf(await this.#send("call", submission));
      if (ending) return ending;
    }
  }

  async wait(target: Target, limit: Limit): Promise<Ending> {
    for (;;) {
      const ending = endingOf(await this.#ask("wait", target, limit));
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
  async untilAsking({ id, capability }: Target, limit: Limit): Promise<Reply | undefined> {
    const headers = (): OutgoingHeaders =>
      new OutgoingHeaders().put("Task-Id", id.token).put("Task-Until", "signal");
    const request: Request = { verb: "wait", capability, headers, retry: "always" };
    for (;;) {
      const reply = await this.requester.ask(request, limit);
      if (endingOf(reply)) return undefined;
      if (reply.headers.get("Task-Signal")) return reply;
    }
  }

  async status(target: Target, limit: Limit): Promise<TaskStatus> {
    return parseStatus((await this.#ask("get", target, limit)).message.json());
  }

  async cancel(target: Target, limit: Limit): Promise<TaskStatus> {
    // Only a task that has ended can have lost the record of its capability.
    if (target.capability === undefined) return this.status(target, limit);
    return parseStatus((await this.#ask("cancel", target, limit)).message.json());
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
    const request: Request = { verb: "retry", capability, headers, retry };
    const reply = await this.requester.ask(request, limit);
    return { ...parseStatus(reply.message.json()), restarted: !reply.headers.get("Task-Existed") };
  }

  /** Creates a queue or changes its limits. */
  async configure(capability: string, wanted: QueueLimits, limit: Limit): Promise<void> {
    const headers = queueHeaders(wanted);
    const request: Request = { verb: "configure", capability, headers: () => headers, retry: "always" };
    try {
      await this.requester.ask(request, limit);
    } catch (error) {
      if (!isDenial(error) || error.operation !== "publish") throw error;
      // A worker that changes nothing needs no permission to configure.
      if (headers.size() === 0) return;
      const reply = await this.requester.ask({ ...request, headers: () => new OutgoingHeaders() }, limit);
      if (!hasLimits(parseLimits(reply.message.json()), wanted)) throw error;
    }
  }

  #send(verb: "submit" | "call", submission: Submission): Promise<Reply> {
    const { capability, data, limit } = submission;
    const isPatient = submission.parent !== undefined;
    return this.requester.ask(
      { verb, capability, headers: () => submission.prepare(), data, retry: "write", isPatient },
      limit,
    );
  }

  async #sendEarly(child: Submission): Promise<Reply> {
    try {
      return await this.#send("submit", child);
    } catch (error) {
      if (!hasStatus(error, PRECONDITION_FAILED)) throw error;
    }
    // The child before has not arrived.
    await child.predecessor?.turn;
    child.predecessor = undefined;
    return this.#send("submit", child);
  }

  #ask(verb: Request["verb"], { id, capability }: Target, limit: Limit): Promise<Reply> {
    const headers = (): OutgoingHeaders => new OutgoingHeaders().put("Task-Id", id.token);
    return this.requester.ask({ verb, capability, headers, data: undefined, retry: "always" }, limit);
  }

  /** A submission may be repeated after its deadline. It is still sent, so that its input is compared. */
  async #findLate(submission: Submission): Promise<void> {
    try {
      await this.status(submission, submission.limit);
    } catch (error) {
      throw hasCode(error, "not_found") ? invalid("the deadline of a new task must be in the future") : error;
    }
  }
}

function traced<T>(submission: Submission, send: () => Promise<T>): Promise<T> {
  const tracer = Tracer.find();
  if (!tracer) return send();
  const headers = buildHeaders({}, { headers: submission.headers }) ?? new OutgoingHeaders();
  submission.headers = headers;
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
