// Tasks on a server older than 0.4.0, where the client writes and reads the records itself.
//
// This folder is used only with such a server, or while a cluster has such a node. It gains no features.

import { persist } from "../../core/api.js";
import { describe, hasCode, isDenial, needsUpgrade, RingboltError } from "../../core/errors.js";
import type { Fields } from "../../core/headers.js";
import { Mailbox } from "../../core/mailbox.js";
import { ignore, type Limit, RETRY_DELAY } from "../../core/time.js";
import type { Assignment, Delivery } from "../../workers/delivery.js";
import type { Name, TaskQueue } from "../names.js";
import type { Ending, TaskStatus } from "../status.js";
import type { QueueLimits } from "../limits.js";
import type { Storage } from "../storage.js";
import type { Receipt, Submission } from "../submission.js";
import { Queues } from "./queues.js";
import { Records, statusOf } from "./records.js";
import { SubmissionSteps } from "./submission.js";

/** Events can be lost, so the records are also read this often. */
const POLL_INTERVAL = 2000;

/** A worker's queue name, and what it must do for each job besides running it. */
export interface Duties {
  group: string;
  of(id: Name): Pick<Assignment, "wait" | "admit" | "watch">;
}

export class ReleasedSteps {
  readonly queues: Queues;
  readonly #records: Records;

  constructor(readonly storage: Storage) {
    this.queues = new Queues(storage);
    this.#records = new Records(storage);
  }

  async submit(submission: Submission): Promise<Receipt> {
    if (submission.parent) throw needsUpgrade("spawning a child");
    for (const option of ["headers", "attemptTimeout", "tenant", "delay", "start"] as const) {
      if (submission[option] !== undefined) throw needsUpgrade(`the option ${option}`);
    }
    const isNew = await new SubmissionSteps(this.#records, this.queues, submission).send();
    if (isNew || submission.hasRandomId) return { existed: false, state: "submitted" };
    return { existed: true, state: (await this.status(submission.id, submission.limit)).state };
  }

  /** Undefined if the task does not end within one interval, after which the server may be a newer one. */
  async waitBriefly(id: Name, limit: Limit): Promise<Ending | undefined> {
    const { connection } = this.storage;
    const events = new Mailbox(connection, id.event("final")).open();
    try {
      return await persist(connection, id.label, limit, async () => {
        do {
          const end = await this.#records.read(id.record("final"), limit);
          if (end) return statusOf(id, { end });
        } while (await events.next(limit, POLL_INTERVAL));
        if (!(await this.#records.read(id.record("submitted"), limit))) await this.status(id, limit);
        return undefined;
      });
    } finally {
      events.close();
    }
  }

  async status(id: Name, limit: Limit, capability?: string): Promise<TaskStatus> {
    const status = await this.#records.status(id, limit);
    const isOfAnother = capability && status?.capability && status.capability !== capability;
    if (status && !isOfAnother) return status;
    throw new RingboltError("not_found", `there is no ${id.label}`, { status: 404 });
  }

  async cancel(id: Name, limit: Limit): Promise<TaskStatus> {
    const status = await this.status(id, limit);
    if (status.finished) return status;
    await this.#records.write(id.record("final"), { "Task-Canceled": "true" }, limit);
    return this.status(id, limit);
  }

  async list(count: number, limit: Limit): Promise<TaskStatus[]> {
    const found: TaskStatus[] = [];
    for (const id of await this.#records.latest(count, limit)) {
      const status = await this.#records.status(id, limit);
      if (status) found.push({ ...status, result: undefined });
    }
    return found;
  }

  async prepareWorker(queue: TaskQueue, name: string, wanted: QueueLimits, limit: Limit): Promise<Duties> {
    if (wanted.backoff) throw needsUpgrade("the option backoff");
    if (wanted.attemptTimeout) throw needsUpgrade("the option attemptTimeout");
    const { wait, group } = await this.queues.configure(queue, wanted, limit);
    const fields = { "Task-Capability": queue.capability, "Task-Worker": name };
    return {
      group,
      of: (id) => ({
        wait,
        admit: (delivery) => this.#recordRun(id, fields, delivery),
        watch: (watching) => this.#awaitEnd(id, watching),
      }),
    };
  }

  /** Returns false if the task has a final state. */
  async #recordRun(id: Name, fields: Fields, delivery: Delivery): Promise<boolean> {
    const start = performance.now();
    for (;;) {
      try {
        return await this.#records.writeRun(id, { ...fields, "Task-Attempt": String(delivery.attempt) });
      } catch (error) {
        if (isDenial(error)) throw error;
        if (performance.now() - start > delivery.assignment.wait) {
          throw new RingboltError("api", `cannot record the run: ${describe(error)}`, { cause: error });
        }
        if (hasCode(error, "no_responders")) {
          // The stream may have been deleted.
          this.queues.forget();
          await this.queues.settings({}).catch(ignore);
        }
      }
      await this.storage.connection.sleep(RETRY_DELAY, { signal: delivery.signal });
    }
  }

  async #awaitEnd(id: Name, limit: Limit): Promise<void> {
    const { connection } = this.storage;
    const events = new Mailbox(connection, id.event("final")).open();
    try {
      while (!(await this.#records.read(id.record("final"), limit).catch(ignore))) {
        // Without a permission for the events, the end is only noticed later.
        await events.next(limit, POLL_INTERVAL).catch(() => connection.sleep(POLL_INTERVAL, limit));
      }
    } finally {
      events.close();
    }
  }
}
