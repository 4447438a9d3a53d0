// A handle to one task: its status, result, progress, cancellation and retry.

import type { Msg } from "@nats-io/nats-core";
import { persist } from "../core/api.js";
import { checkInteger } from "../core/checks.js";
import { type Feed, openFeed } from "../core/feed.js";
import { numberHeader } from "../core/headers.js";
import { Mailbox } from "../core/mailbox.js";
import { Content } from "../core/payload.js";
import { ignore, type Limit, limitOf, type WaitOptions } from "../core/time.js";
import { type Operations, type Restart, resultOf, type RetryStatus, type Target } from "./operations.js";
import type { TaskState, TaskStatus } from "./status.js";
import type { Receipt } from "./submission.js";

export interface RetryOptions extends Restart, WaitOptions {}

/** A change of a task's state or attempt, or a report from its worker. */
export interface TaskUpdate {
  state: TaskState;
  attempt: number;
  /** Present for a report. */
  progress?: Content;
}

/** A stored task. It reaches exactly one final state, but may run more than once. */
export class Task {
  readonly id: string;
  /** The id had a task before. That may be this call's own, if it had to repeat its request. */
  readonly existed: boolean;
  /** The state when `submit` or `get` returned this handle. `status()` has the current one. */
  readonly state: TaskState;
  readonly #operations: Operations;
  /** Reads name a capability only if the caller did, so they need the same kind of permission. */
  readonly #target: Target;
  readonly #capability: string | undefined;

  constructor(operations: Operations, target: Target, receipt: Receipt, capability = target.capability) {
    this.id = target.id.text;
    this.existed = receipt.existed;
    this.state = receipt.state;
    this.#operations = operations;
    this.#target = target;
    this.#capability = capability;
  }

  async status(options: WaitOptions = {}): Promise<TaskStatus> {
    return this.#operations.status(this.#target, limitOf(options));
  }

  /**
   * Waits for the final state, across reconnects and elections, by default without a timeout. Throws
   * `TaskFailedError` or `TaskCanceledError` if there is no result. Ending the wait does not cancel the task.
   */
  async result(options: WaitOptions = {}): Promise<Content> {
    return resultOf(this.#target.id, await this.#operations.wait(this.#target, limitOf(options)));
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

  /** Cancels the task unless it has ended, and returns its final status. Its worker is told to stop. */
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

  /** Events say when to read the status. They can be lost, so a request also waits for the end. */
  async *#follow(events: Mailbox, limit: Limit): AsyncGenerator<TaskUpdate> {
    let end: Watch | undefined;
    let seen = { generation: 0, attempt: 0 };
    for (;;) {
      const status = await this.#persist(limit, () => this.#operations.status(this.#target, limit));
      const { state, generation, attempt } = status;
      if (status.finished) {
        for (let event = events.take(); event; event = events.take()) {
          if (isReport(event)) yield toUpdate(event);
        }
        yield { state, attempt };
        return;
      }
      if (generation !== seen.generation || attempt > seen.attempt) {
        seen = { generation, attempt };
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

  #persist<T>(limit: Limit, action: () => Promise<T>): Promise<T> {
    return persist(this.#operations.connection, this.#target.id.label, limit, action);
  }
}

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
