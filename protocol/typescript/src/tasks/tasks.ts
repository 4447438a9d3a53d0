// Submits tasks by capability, finds them by id, and runs workers.

import type { Payload } from "@nats-io/nats-core";
import { checkHandler, checkInteger } from "../core/checks.js";
import type { Connection } from "../core/connection.js";
import type { Reporter } from "../core/errors.js";
import type { Content } from "../core/payload.js";
import { limitOf, type WaitOptions } from "../core/time.js";
import type { Worker } from "../workers/member.js";
import { Capability } from "./capability.js";
import {
  type DeleteOptions,
  deleteTasks,
  type EraseOptions,
  type Erasure,
  type MayErase,
} from "./deletion.js";
import { formatsOf, RAW_FORMATS, type TaskCodecs } from "./format.js";
import { Job } from "./job.js";
import { LIMIT_OPTIONS, limitHeaders, type LimitOptions, type Limits, parseLimits } from "./limits.js";
import { checkCapability, Name, TaskQueue } from "./names.js";
import { Operations } from "./operations.js";
import type { Request } from "./requester.js";
import { listSchedules, type Schedule, schedule, type ScheduleOptions, unschedule } from "./schedules.js";
import { type BulkOutcome, type Filter, FILTERS, Selection } from "./selection.js";
import type { TaskStatus } from "./status.js";
import type { TaskStorage } from "./storage.js";
import { Submission, type SubmitOptions } from "./submission.js";
import { Task } from "./task.js";
import { startWorker, type SuspendingHandler, type TaskHandler, type WorkOptions } from "./worker.js";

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

  /** Describes a capability whose inputs, results, states and signals are typed JSON. This sends nothing. */
  define<Input = unknown, Result = unknown, State = unknown, Signal = unknown>(
    capability: string,
    codecs: TaskCodecs<Input, Result, State, Signal> = {},
  ): Capability<Input, Result, State, Signal> {
    return new Capability(this.#operations, this.#report, capability, formatsOf(codecs));
  }

  /**
   * Returns once the task is stored, whether or not the capability has a worker. After a timeout or a lost
   * connection the task may exist: submit the same id again.
   */
  async submit(capability: string, data: Payload = "", options: SubmitOptions = {}): Promise<Task> {
    const submission = new Submission(capability, data, options);
    const receipt = await this.#operations.submit(submission);
    return new Task(this.#operations, RAW_FORMATS, { id: submission.id, capability }, receipt);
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
    return new Task(this.#operations, RAW_FORMATS, target, { existed: true, state }, capability);
  }

  /** The matching tasks that were submitted last, oldest first, without `result` and `errors`. */
  async list(options: ListOptions = {}): Promise<TaskStatus[]> {
    const limit = limitOf(options, ["limit", ...FILTERS]);
    checkInteger("limit", options.limit, 0, Number.MAX_SAFE_INTEGER);
    return new Selection(this.#operations, options, limit).latest(options.limit ?? 20);
  }

  /**
   * Starts each matching task again. The `state` is `failed`, which is the default, or `canceled`. It skips a
   * child unless its parent waits for it, because that parent may have done the work in another way.
   */
  async retryAll(options: Filter & WaitOptions): Promise<BulkOutcome> {
    return new Selection(this.#operations, options, limitOf(options, FILTERS)).retry();
  }

  /** Cancels each matching task that is unfinished. */
  async cancelAll(options: Filter & WaitOptions): Promise<BulkOutcome> {
    return new Selection(this.#operations, options, limitOf(options, FILTERS)).cancel();
  }

  /** Erases once after the deletions, also if no task matches or some were skipped. */
  deleteAll(options: Filter & EraseOptions): Promise<BulkOutcome & Pick<Erasure, "unreachable">>;
  /** Deletes each matching task as `Task.delete` does, and skips those for which that is refused. */
  deleteAll(options: Filter & DeleteOptions): Promise<BulkOutcome>;
  deleteAll(options: Filter & MayErase): Promise<BulkOutcome & Partial<Pick<Erasure, "unreachable">>>;
  async deleteAll(options: Filter & MayErase): Promise<BulkOutcome> {
    const limit = limitOf(options, [...FILTERS, "cancel", "erase"]);
    return new Selection(this.#operations, options, limit).delete(options);
  }

  /** Deletes a tenant, and then overwrites the deleted data on every node. */
  deleteTenant(tenant: string, options: EraseOptions & GetOptions): Promise<Erasure>;
  /** Deletes a tenant's tasks as `Task.delete` does, and also its schedules, limits and pauses. */
  deleteTenant(tenant: string, options?: DeleteOptions & GetOptions): Promise<number>;
  deleteTenant(tenant: string, options: MayErase & GetOptions): Promise<number | Erasure>;
  async deleteTenant(tenant: string, options: MayErase & GetOptions = {}): Promise<number | Erasure> {
    const limit = limitOf(options, ["cancel", "erase", "capability"]);
    const { capability, cancel, erase } = options;
    if (capability !== undefined) checkCapability(capability);
    const deletion = { tenant: new Name("tenant", tenant), capability, cancel, erase };
    const report = await deleteTasks(this.#operations.requester, deletion, limit);
    return erase ? report : report.deleted;
  }

  /**
   * Changes the given limits of a capability, also while it runs, and returns all of them. Without a limit to
   * set, it creates no queue, and fails with `not_found` if there is none.
   */
  async configure(capability: string, options: LimitOptions & WaitOptions = {}): Promise<Limits> {
    const limit = limitOf(options, LIMIT_OPTIONS);
    checkCapability(capability);
    const headers = limitHeaders(options);
    const request: Request = { verb: "configure", capability, headers: () => headers, retry: "always" };
    const reply = await this.#operations.requester.ask(request, limit);
    return parseLimits(reply.message.json());
  }

  /** Creates or replaces a schedule, which submits a task at each of its times. */
  async schedule(capability: string, data: Payload, options: ScheduleOptions): Promise<Schedule> {
    return schedule(this.#operations.requester, capability, data, options);
  }

  /** Returns false if there was no such schedule. The tasks that it has submitted stay. */
  async unschedule(capability: string, name: string, options: WaitOptions = {}): Promise<boolean> {
    return unschedule(this.#operations.requester, capability, name, limitOf(options));
  }

  async schedules(options: GetOptions = {}): Promise<Schedule[]> {
    return listSchedules(this.#operations.requester, options.capability, limitOf(options, ["capability"]));
  }

  /**
   * Starts a worker, and returns once it has joined the queue. The handler returns the result. An exception
   * fails the attempt, `Retry` also names the delay until the next, and `Reject` fails the task. `Decline`
   * leaves the job to another worker.
   */
  async work(
    capability: string,
    handler: TaskHandler | SuspendingHandler,
    options: WorkOptions = {},
  ): Promise<Worker> {
    checkHandler(handler);
    return startWorker(this.#operations, this.#report, new TaskQueue(capability), options, {
      handle: (run) => handler(new Job(run, RAW_FORMATS)),
      result: RAW_FORMATS.result,
    });
  }

  /** Creates or changes the storage of the account's tasks, and returns its settings. */
  async setup(options: Partial<TaskStorage> & WaitOptions = {}): Promise<TaskStorage> {
    return this.#operations.storage.setup(options, limitOf(options, ["replicas", "maxAge"]));
  }
}
