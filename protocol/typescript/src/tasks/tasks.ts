// Submits tasks by capability, finds them by id, and runs workers.

import type { Payload } from "@nats-io/nats-core";
import { checkInteger } from "../core/checks.js";
import type { Connection } from "../core/connection.js";
import type { Reporter } from "../core/errors.js";
import { limitOf, type WaitOptions } from "../core/time.js";
import type { Worker } from "../workers/member.js";
import { Name, TaskQueue } from "./names.js";
import { Records, type TaskStatus } from "./records.js";
import { Storage, type TaskStorage } from "./storage.js";
import { Submission, type SubmitOptions } from "./submission.js";
import { Task } from "./task.js";
import { startWorker, type TaskHandler, type WorkOptions } from "./worker.js";

export interface ListOptions extends WaitOptions {
  /** How many tasks to return, 20 by default. */
  limit?: number | undefined;
}

export class Tasks {
  readonly #records: Records;
  readonly #report: Reporter;

  constructor(connection: Connection, report: Reporter) {
    this.#records = new Records(new Storage(connection));
    this.#report = report;
  }

  /**
   * Returns once the task is stored, whether or not the capability has a worker. After a timeout or a lost
   * connection the task may exist: submit the same id again.
   */
  async submit(capability: string, data: Payload = "", options: SubmitOptions = {}): Promise<Task> {
    const submission = new Submission(this.#records, capability, data, options);
    await submission.send();
    return new Task(this.#records, submission.id);
  }

  /** Fails with the code `not_found` if there is no such task, or if its records have aged out. */
  async get(id: string, options: WaitOptions = {}): Promise<Task> {
    return Task.find(this.#records, new Name("id", id), limitOf(options));
  }

  /** The tasks that were submitted last, oldest first, without their results. */
  async list(options: ListOptions = {}): Promise<TaskStatus[]> {
    const limit = limitOf(options, ["limit"]);
    checkInteger("limit", options.limit, 0, Number.MAX_SAFE_INTEGER);
    const found: TaskStatus[] = [];
    for (const id of await this.#records.latest(options.limit ?? 20, limit)) {
      const status = await this.#records.status(id, limit);
      if (status) found.push({ ...status, result: undefined });
    }
    return found;
  }

  /**
   * Starts a worker, and returns once it has joined the queue. The handler returns the result. An exception
   * fails the attempt, and `Reject` fails the task.
   */
  async work(capability: string, handler: TaskHandler, options: WorkOptions = {}): Promise<Worker> {
    return startWorker(this.#records, this.#report, new TaskQueue(capability), handler, options);
  }

  /** Creates or changes the storage of the account's tasks, and returns its settings. */
  async setup(options: Partial<TaskStorage> & WaitOptions = {}): Promise<TaskStorage> {
    return this.#records.storage.setup(options, limitOf(options, ["replicas", "maxAge"]));
  }
}
