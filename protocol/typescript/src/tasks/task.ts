// A handle to one task: its status, result, progress and cancellation.
//
// Events only say when to read the records, and a watcher also reads them at intervals, so a lost event costs
// time but nothing else.

import type { Msg } from "@nats-io/nats-core";
import { isTransient, RingboltError, TaskCanceledError, TaskFailedError } from "../core/errors.js";
import { type Feed, openFeed } from "../core/feed.js";
import { numberHeader } from "../core/headers.js";
import { Mailbox } from "../core/mailbox.js";
import { Content } from "../core/payload.js";
import { type Limit, limitOf, RETRY_DELAY, timeLeft, type WaitOptions } from "../core/time.js";
import type { Name } from "./names.js";
import { POLL_INTERVAL, type Records, statusOf, type TaskState, type TaskStatus } from "./records.js";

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
  readonly #records: Records;
  readonly #name: Name;

  static async find(records: Records, name: Name, limit: Limit): Promise<Task> {
    const task = new Task(records, name);
    await task.#checkExists(limit);
    return task;
  }

  constructor(records: Records, name: Name) {
    this.id = name.text;
    this.#records = records;
    this.#name = name;
  }

  async status(options: WaitOptions = {}): Promise<TaskStatus> {
    return this.#status(limitOf(options));
  }

  /**
   * Waits for the final state, across reconnects and elections, by default without a timeout. Throws
   * `TaskFailedError` or `TaskCanceledError` if there is no result. Ending the wait does not cancel the task.
   */
  async result(options: WaitOptions = {}): Promise<Content> {
    const limit = limitOf(options);
    const events = new Mailbox(this.#records.storage.connection, this.#name.event("final")).open();
    try {
      const { result, reason, error } = await this.#persist(limit, async () => {
        let isQuiet = false;
        for (;;) {
          const end = await this.#records.read(this.#name.record("final"), limit);
          if (end) return statusOf(this.#name, { end });
          if (isQuiet) await this.#checkExists(limit);
          isQuiet = !(await events.next(limit, POLL_INTERVAL));
        }
      });
      if (result) return result;
      throw reason ? new TaskFailedError(reason, error) : new TaskCanceledError();
    } finally {
      events.close();
    }
  }

  /**
   * Yields the current state, and then each change and report until the task has ended. Reports are not
   * stored, so earlier ones are missed, and a loop that falls far behind misses the oldest.
   */
  progress(options: WaitOptions = {}): Feed<TaskUpdate> {
    const events = new Mailbox(this.#records.storage.connection, this.#name.event(">"));
    return openFeed(events, limitOf(options), {
      open: (limit) => this.#persist(limit, () => events.openConfirmed(limit)),
      read: (limit) => this.#follow(events, limit),
    });
  }

  /** Cancels the task unless it has ended, and returns its final status. Its worker is told to stop. */
  async cancel(options: WaitOptions = {}): Promise<TaskStatus> {
    const limit = limitOf(options);
    const status = await this.#status(limit);
    if (status.finished) return status;
    await this.#records.write(this.#name.record("final"), { "Task-Canceled": "true" }, limit);
    return this.#status(limit);
  }

  async *#follow(events: Mailbox, limit: Limit): AsyncGenerator<TaskUpdate> {
    let seen: TaskUpdate | undefined;
    for (;;) {
      const { state, attempt, finished } = await this.#persist(limit, () => this.#status(limit));
      if (finished) {
        for (let event = events.take(); event; event = events.take()) {
          if (isReport(event)) yield toUpdate(event);
        }
        yield { state, attempt };
        return;
      }
      if (seen?.state !== state || seen.attempt !== attempt) yield { state, attempt };
      seen = { state, attempt };
      // Reports do not put off the next reading, since a canceled handler may go on sending them.
      const poll = { end: performance.now() + POLL_INTERVAL };
      while (timeLeft(poll) > 0) {
        const event = await events.next(limit, timeLeft(poll));
        if (!event || !isReport(event)) break;
        yield toUpdate(event);
      }
    }
  }

  async #status(limit: Limit): Promise<TaskStatus> {
    const status = await this.#records.status(this.#name, limit);
    if (status) return status;
    throw new RingboltError("not_found", `there is no task ${JSON.stringify(this.id)}`, { status: 404 });
  }

  async #checkExists(limit: Limit): Promise<void> {
    if (!(await this.#records.read(this.#name.record("submitted"), limit))) await this.#status(limit);
  }

  /** Repeats an action for as long as a retry can help. */
  async #persist<T>(limit: Limit, action: () => Promise<T>): Promise<T> {
    for (;;) {
      try {
        return await action();
      } catch (error) {
        if (!isTransient(error)) throw error;
      }
      await this.#records.storage.connection.sleep(RETRY_DELAY, limit, `task ${JSON.stringify(this.id)}`);
    }
  }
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
