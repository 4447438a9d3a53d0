// A handle to one task: its status, result, output, signals, cancellation and retry.

import { type Msg, nuid, type Payload } from "@nats-io/nats-core";
import { persist } from "../core/api.js";
import { checkChoice, checkInteger } from "../core/checks.js";
import { describe, hasStatus, PRECONDITION_FAILED, StaleAnswer } from "../core/errors.js";
import { type Feed, openFeed } from "../core/feed.js";
import { OutgoingHeaders } from "../core/header-block.js";
import { numberHeader } from "../core/headers.js";
import { Mailbox } from "../core/mailbox.js";
import { Content } from "../core/payload.js";
import { ignore, type Limit, limitOf, type WaitOptions } from "../core/time.js";
import {
  type DeleteOptions,
  deleteTasks,
  type EraseOptions,
  type Erasure,
  type MayErase,
} from "./deletion.js";
import { explaining } from "./explanation.js";
import type { Format } from "./format.js";
import { inspect, type Inspection } from "./inspection.js";
import { Name, tokenOf } from "./names.js";
import { type Operations, type Restart, resultOf, type RetryStatus, type Target } from "./operations.js";
import { type OutputEvent, type OutputOptions, readOutput } from "./output.js";
import { awaitQuestion, type Question, tokenOfQuestion } from "./question.js";
import type { Request } from "./requester.js";
import { parseStatus, type TaskState, type TaskStatus } from "./status.js";
import type { Receipt } from "./submission.js";

export interface RetryOptions extends Restart, WaitOptions {}

export interface SignalOptions extends WaitOptions {
  /** Sending an id again has no effect, which makes a retry safe. The default is random. */
  id?: string | undefined;
}

export interface UntilOptions extends WaitOptions {
  /** Also ends the wait when the task is suspended for a signal. */
  until?: "signal" | undefined;
}

export interface TaskFormats<Result, Signal> {
  result: Format<never, Result>;
  signal: Format<Signal, unknown>;
}

/** A change of a task's state or attempt, or a report from its worker. */
export interface TaskUpdate {
  state: TaskState;
  attempt: number;
  /** Present for a report. */
  progress?: Content;
}

/** A stored task. It reaches exactly one final state, but may run more than once. */
export class TypedTask<Result, Signal = unknown> {
  readonly id: string;
  /** The id had a task before. That may be this call's own, if it had to repeat its request. */
  readonly existed: boolean;
  /** The state when `submit` or `get` returned this handle. `status()` has the current one. */
  readonly state: TaskState;
  readonly #operations: Operations;
  readonly #formats: TaskFormats<Result, Signal>;
  /** Reads name a capability only if the caller did, so they need the same kind of permission. */
  readonly #target: Target;
  readonly #capability: string | undefined;

  constructor(
    operations: Operations,
    formats: TaskFormats<Result, Signal>,
    target: Target,
    receipt: Receipt,
    capability = target.capability,
  ) {
    this.id = target.id.text;
    this.existed = receipt.existed;
    this.state = receipt.state;
    this.#operations = operations;
    this.#formats = formats;
    this.#target = target;
    this.#capability = capability;
  }

  async status(options: WaitOptions = {}): Promise<TaskStatus> {
    return this.#operations.status(this.#target, limitOf(options));
  }

  /**
   * Waits for the final state, across reconnects and elections, by default without a timeout. Throws
   * `TaskFailedError` or `TaskCanceledError` if there is no result. Ending the wait does not cancel the task.
   * After a timeout, it takes up to a second to learn why the task does not run, for the error's message.
   */
  async result(options: WaitOptions = {}): Promise<Result> {
    const limit = limitOf(options);
    const ending = await this.#explaining(limit, this.#operations.wait(this.#target, limit));
    return this.#formats.result.decode(resultOf(this.#target.id, ending));
  }

  /** Waits as `result` does, and returns the status, also of a task that has no result. */
  async wait(options: UntilOptions = {}): Promise<TaskStatus> {
    const limit = limitOf(options, ["until"]);
    checkChoice("until", options.until, ["signal"]);
    if (options.until) return this.#explaining(limit, this.#operations.waitForSignal(this.#target, limit));
    await this.#explaining(limit, this.#operations.wait(this.#target, limit));
    return this.#persist(limit, () => this.#operations.status(this.#target, limit));
  }

  /** Yields the stored output and then the new, once and in order across reconnects, until the task ends. */
  output(options: OutputOptions = {}): AsyncIterable<OutputEvent> {
    return readOutput(this.#operations.requester, this.#target, limitOf(options, ["cursor"]), options.cursor);
  }

  /**
   * Returns once the signal is stored. It waits there until a suspension asks for its name. A task that has
   * ended is an error with status 412. So is a question: a wait with a note takes only `answer`.
   */
  async signal(name = "signal", data?: Signal, options: SignalOptions = {}): Promise<TaskStatus> {
    return this.#signal(new OutgoingHeaders().put("Task-Signal", tokenOf("signal", name)), data, options);
  }

  /** Waits as `result` does until the task is suspended for a signal. Undefined if it has ended instead. */
  async question(options: WaitOptions = {}): Promise<Question | undefined> {
    const limit = limitOf(options);
    return this.#explaining(limit, awaitQuestion(this.#operations, this.#target, limit));
  }

  /**
   * Sends the signal that a question waits for. Unlike `signal`, it never reaches a later question: it throws
   * `StaleAnswer` if this one was answered before or has timed out, or if the task has ended.
   */
  async answer(question: Question | string, data?: Signal, options: SignalOptions = {}): Promise<TaskStatus> {
    const headers = new OutgoingHeaders().put("Task-Question", tokenOfQuestion(question));
    try {
      return await this.#signal(headers, data, options);
    } catch (error) {
      throw hasStatus(error, PRECONDITION_FAILED) ? new StaleAnswer(describe(error)) : error;
    }
  }

  /** The status with the input, the state and the signals taken. It needs a permission of its own. */
  async inspect(options: WaitOptions = {}): Promise<Inspection> {
    const target = { id: this.#target.id, capability: this.#capability };
    return inspect(this.#operations.requester, target, limitOf(options));
  }

  /** Deletes the task, and then overwrites the deleted data on every node. */
  delete(options: EraseOptions): Promise<Erasure>;
  /**
   * Removes the task and its descendants for good, with their input, output and dead letters, and frees their
   * ids. Returns how many there were. It waits as long as the deletion makes progress, and 5 minutes without.
   */
  delete(options?: DeleteOptions): Promise<number>;
  delete(options: MayErase): Promise<number | Erasure>;
  async delete(options: MayErase = {}): Promise<number | Erasure> {
    const limit = limitOf(options, ["cancel", "erase"]);
    const { cancel, erase } = options;
    const deletion = { id: this.#target.id, capability: this.#capability, cancel, erase };
    const report = await deleteTasks(this.#operations.requester, deletion, limit);
    return erase ? report : report.deleted;
  }

  /**
   * Yields the current state, and then each change and report until the task has ended. Reports are not
   * stored, so earlier ones are missed, and a loop that falls far behind misses the oldest.
   */
  progress(options: WaitOptions = {}): Feed<TaskUpdate> {
    const events = new Mailbox(this.#operations.connection, this.#target.id.event(">"));
    return openFeed(events, limitOf(options), {
      open: (limit) => this.#persist(limit, () => events.openConfirmed(limit)),
      read: (limit) => this.#follow(events, limit),
    });
  }

  /** Cancels an unfinished task and its children, stops their handlers, and returns its final status. */
  async cancel(options: WaitOptions = {}): Promise<TaskStatus> {
    return this.#operations.cancel({ id: this.#target.id, capability: this.#capability }, limitOf(options));
  }

  /**
   * Starts a failed or canceled task again, with its input and all its attempts. An unfinished task stays as
   * it is, and a completed one is an error with status 412.
   */
  async retry(options: RetryOptions = {}): Promise<RetryStatus> {
    const limit = limitOf(options, ["generation", "deadline"]);
    checkInteger("generation", options.generation, 1, Number.MAX_SAFE_INTEGER);
    return this.#operations.retry({ id: this.#target.id, capability: this.#capability }, options, limit);
  }

  async #signal(
    headers: OutgoingHeaders,
    data: Signal | undefined,
    options: SignalOptions,
  ): Promise<TaskStatus> {
    const limit = limitOf(options, ["id"]);
    headers
      .put("Task-Id", this.#target.id.token)
      .put("Task-Signal-Id", new Name("signal's id", options.id ?? nuid.next()).token);
    const request: Request = {
      verb: "signal",
      capability: this.#capability,
      headers: () => headers,
      data: data === undefined ? undefined : this.#formats.signal.encode(data),
      retry: "write",
    };
    const reply = await this.#operations.requester.ask(request, limit);
    return parseStatus(reply.message.json());
  }

  /** Events say when to read the status. They can be lost, so a request also waits for the end. */
  async *#follow(events: Mailbox, limit: Limit): AsyncGenerator<TaskUpdate> {
    let end: Watch | undefined;
    let seen = { generation: 0, step: 0, attempt: 0 };
    for (;;) {
      const status = await this.#persist(limit, () => this.#operations.status(this.#target, limit));
      const { state, generation, step, attempt } = status;
      if (status.finished) {
        for (let event = events.take(); event; event = events.take()) {
          if (isReport(event)) yield toUpdate(event);
        }
        yield { state, attempt };
        return;
      }
      if (generation !== seen.generation || step !== seen.step || attempt > seen.attempt) {
        seen = { generation, step, attempt };
        yield { state, attempt };
      }
      end ??= this.#watchEnd(events, limit);
      while (!end.isOver) {
        const event = await events.next(limit);
        if (!event || !isReport(event)) break;
        const update = toUpdate(event);
        // A report can overtake the record of its attempt.
        if (update.attempt > seen.attempt) yield { state: "working", attempt: update.attempt };
        seen.attempt = Math.max(seen.attempt, update.attempt);
        yield update;
      }
      if (end.isOver) {
        await end.outcome;
        end = undefined;
      }
    }
  }

  #watchEnd(events: Mailbox, limit: Limit): Watch {
    const watch = { isOver: false, outcome: this.#operations.wait(this.#target, limit) };
    void watch.outcome.catch(ignore).then(() => {
      watch.isOver = true;
      events.interrupt();
    });
    return watch;
  }

  #explaining<T>(limit: Limit, wait: Promise<T>): Promise<T> {
    return explaining(this.#operations, this.#target, limit, wait);
  }

  #persist<T>(limit: Limit, action: () => Promise<T>): Promise<T> {
    return persist(this.#operations.connection, this.#target.id.label, limit, action);
  }
}

/** A task whose result and signals are bytes. */
export class Task extends TypedTask<Content, Payload> {}

interface Watch {
  isOver: boolean;
  outcome: Promise<unknown>;
}

function isReport(event: Msg): boolean {
  return event.subject.endsWith(".progress");
}

function toUpdate(report: Msg): TaskUpdate {
  return {
    state: "working",
    attempt: numberHeader(report, "Task-Attempt"),
    progress: new Content(report.data),
  };
}
