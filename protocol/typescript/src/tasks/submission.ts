// Submits a task. The job is stored before the record, so a task that has a record always has a job.

import { nuid, type Payload } from "@nats-io/nats-core";
import { call } from "../core/api.js";
import { checkChoice } from "../core/checks.js";
import { API, hasApiCode, hasCode, invalid, RingboltError } from "../core/errors.js";
import { buildHeaders, type Deadline, header, PRIORITIES, type Priority, toDate } from "../core/headers.js";
import { toBytes } from "../core/payload.js";
import type { PublishAck, StoredMessage } from "../core/streams.js";
import { type Limit, limitOf, type WaitOptions } from "../core/time.js";
import { Name, STREAM, TaskQueue } from "./names.js";
import type { Records } from "./records.js";

export interface SubmitOptions extends WaitOptions {
  /** Submitting an id again returns the same task, which makes a retry safe. The default is random. */
  id?: string | undefined;
  /** Tasks of one capability with the same key run one at a time, in the order in which they were stored. */
  key?: string | undefined;
  priority?: Priority | undefined;
  /** The task fails unless it ends by then. The default and the limit are half of the storage's `maxAge`. */
  deadline?: Deadline | undefined;
}

export class Submission {
  readonly id: Name;
  readonly #records: Records;
  readonly #key: Name | undefined;
  readonly #queue: TaskQueue;
  readonly #data: Uint8Array;
  readonly #options: SubmitOptions;
  readonly #limit: Limit;

  constructor(records: Records, capability: string, data: Payload, options: SubmitOptions) {
    this.#limit = limitOf(options, ["id", "key", "priority", "deadline"]);
    checkChoice("priority", options.priority, PRIORITIES);
    this.id = new Name("id", options.id ?? nuid.next());
    this.#records = records;
    this.#key = options.key === undefined ? undefined : new Name("key", options.key);
    this.#queue = new TaskQueue(capability);
    this.#data = toBytes(data);
    this.#options = { ...options };
  }

  async send(): Promise<void> {
    try {
      await this.#store();
    } catch (error) {
      if (!hasCode(error, "no_responders")) throw error;
      // A stream has been deleted since this handle saw it.
      this.#records.storage.forget();
      await this.#store();
    }
  }

  async #store(): Promise<void> {
    const { storage } = this.#records;
    const { replicas, lifetime } = await storage.settings(this.#limit);
    // This comes first, because the deadline of a repeated submission may have passed.
    if (this.#options.id !== undefined && (await this.#exists())) return;
    const deadline = formatDeadline(this.#options.deadline ?? lifetime, lifetime);
    await storage.declare(this.#queue, replicas, this.#limit);
    if (this.#options.id !== undefined) await this.#claim();
    let ack = await this.#storeJob(this.id.token, deadline);
    // A job leaves its queue only after the final record is stored, so the order of checks matters.
    while (ack.duplicate && !(await storage.streams.get(this.#queue.stream, { seq: ack.seq }, this.#limit))) {
      if (await this.#exists()) return;
      // The queue remembers the id of a task whose records are gone.
      ack = await this.#storeJob(`${this.id.token}.${ack.seq}`, deadline);
    }
    const fields = { "Task-Capability": this.#queue.capability, "Task-Deadline": deadline };
    if (!(await this.#records.write(this.id.record("submitted"), fields, this.#limit))) await this.#exists();
  }

  /** Throws if the id belongs to a task of another capability. */
  async #exists(): Promise<boolean> {
    const record = await this.#records.read(this.id.record("submitted"), this.#limit);
    if (!record) return (await this.#records.read(this.id.record("final"), this.#limit)) !== undefined;
    this.#checkCapability(record);
    return true;
  }

  /** Each queue drops only its own duplicates, so concurrent submitters first agree on the capability. */
  async #claim(): Promise<void> {
    const subject = this.id.record("claimed");
    if (await this.#records.write(subject, { "Task-Capability": this.#queue.capability }, this.#limit)) {
      return;
    }
    this.#checkCapability(await this.#records.read(subject, this.#limit));
  }

  #checkCapability(record: StoredMessage | undefined): void {
    const other = header(record, "Task-Capability");
    if (other !== undefined && other !== this.#queue.capability) {
      const text = `task ${JSON.stringify(this.id.text)} exists with the capability ${JSON.stringify(other)}`;
      throw new RingboltError("api", text, { status: 409 });
    }
  }

  async #storeJob(messageId: string, deadline: string): Promise<PublishAck> {
    const { subject, capability } = this.#queue;
    const fields = {
      "Task-Id": this.id.token,
      "Task-Key": this.#key?.token,
      "Nats-Msg-Id": messageId,
      "Ringbolt-Result": this.id.record("final"),
      "Ringbolt-Deadline": deadline,
    };
    const job = {
      subject,
      data: this.#data,
      headers: buildHeaders(fields, { priority: this.#options.priority }),
    };
    try {
      return await call(this.#records.storage.connection, job, "write", this.#limit);
    } catch (error) {
      if (!hasApiCode(error, API.storeFailed)) throw error;
      throw new RingboltError("api", `the queue of ${capability} refused the task: ${error.message}`, error);
    }
  }
}

function formatDeadline(deadline: Deadline, lifetime: number): string {
  const date = toDate(deadline);
  const time = typeof deadline === "number" ? deadline : date.getTime() - Date.now();
  if (time <= 0 || time > lifetime) {
    throw invalid(
      `a task's deadline must be above 0 and at most ${lifetime} ms away, half of the max_age of ` +
        `stream ${STREAM}, not ${time} ms`,
    );
  }
  return date.toISOString();
}
