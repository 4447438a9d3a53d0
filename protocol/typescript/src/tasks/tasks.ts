// Submits tasks by capability, finds them by id, and runs workers.

import type { Payload } from "@nats-io/nats-core";
import { checkChoice, checkInteger } from "../core/checks.js";
import type { Connection } from "../core/connection.js";
import type { Reporter } from "../core/errors.js";
import type { Content } from "../core/payload.js";
import { limitOf, type WaitOptions } from "../core/time.js";
import type { Worker } from "../workers/member.js";
import { checkCapability, Name, TaskQueue } from "./names.js";
import { type Filter, Operations } from "./operations.js";
import { STATES, type TaskStatus } from "./status.js";
import type { TaskStorage } from "./storage.js";
import { Submission, type SubmitOptions } from "./submission.js";
import { Task } from "./task.js";
import { startWorker, type TaskHandler, type WorkOptions } from "./worker.js";

export interface GetOptions extends WaitOptions {
  /** Finds only a task of this capability. A user whose permissions name capabilities must give it. */
  capability?: string | undefined;
}

export interface ListOptions extends Filter, WaitOptions {
  /** How many tasks to return, 20 by default. */
  limit?: number | undefined;
}

export class Tasks {
  readonly #operations: Operations;
  readonly #report: Reporter;

  constructor(connection: Connection, report: Reporter) {
    this.#operations = new Operations(connection);
    this.#report = report;
  }

  /**
   * Returns once the task is stored, whether or not the capability has a worker. After a timeout or a lost
   * connection the task may exist: submit the same id again.
   */
  async submit(capability: string, data: Payload = "", options: SubmitOptions = {}): Promise<Task> {
    const submission = new Submission(capability, data, options);
    const receipt = await this.#operations.submit(submission);
    return new Task(this.#operations, { id: submission.id, capability }, receipt);
  }

  /** Submits a task and waits for its result, in one request. It waits and fails as `Task.result` does. */
  async call(capability: string, data: Payload = "", options: SubmitOptions = {}): Promise<Content> {
    return this.#operations.call(new Submission(capability, data, options));
  }

  /** Fails with the code `not_found` if there is no such task, or if its records have aged out. */
  async get(id: string, options: WaitOptions | GetOptions = {}): Promise<Task> {
    const limit = limitOf<GetOptions>(options, ["capability"]);
    const target = { id: new Name("id", id), capability: (options as GetOptions).capability };
    if (target.capability !== undefined) checkCapability(target.capability);
    const { state, capability } = await this.#operations.status(target, limit);
    return new Task(this.#operations, target, { existed: true, state }, capability);
  }

  /** The matching tasks that were submitted last, oldest first, without `result` and `errors`. */
  async list(options: ListOptions = {}): Promise<TaskStatus[]> {
    const limit = limitOf(options, ["limit", "state", "capability"]);
    checkInteger("limit", options.limit, 0, Number.MAX_SAFE_INTEGER);
    checkChoice("state", options.state, STATES);
    if (options.capability !== undefined) checkCapability(options.capability);
    return this.#operations.list(options, options.limit ?? 20, limit);
  }

  /**
   * Starts a worker, and returns once it has joined the queue. The handler returns the result. An exception
   * fails the attempt, `Retry` also names the delay until the next, and `Reject` fails the task.
   */
  async work(capability: string, handler: TaskHandler, options: WorkOptions = {}): Promise<Worker> {
    return startWorker(this.#operations, this.#report, new TaskQueue(capability), handler, options);
  }

  /** Creates or changes the storage of the account's tasks, and returns its settings. */
  async setup(options: Partial<TaskStorage> & WaitOptions = {}): Promise<TaskStorage> {
    const settings = await this.#operations.storage.setup(options, limitOf(options, ["replicas", "maxAge"]));
    this.#operations.released.queues.forget();
    return settings;
  }
}
