// Submits a task. The job is stored before the record, so a task that has a record always has a job.

import { call } from "../../core/api.js";
import { API, hasApiCode, hasCode, invalid, RingboltError } from "../../core/errors.js";
import { buildHeaders, type Deadline, header, timeUntil, toDate } from "../../core/headers.js";
import type { PublishAck, StoredMessage } from "../../core/streams.js";
import type { Limit } from "../../core/time.js";
import { type Name, STREAM, TaskQueue } from "../names.js";
import type { Submission } from "../submission.js";
import type { Queues } from "./queues.js";
import type { Records } from "./records.js";

export class SubmissionSteps {
  readonly id: Name;
  readonly #records: Records;
  readonly #queues: Queues;
  readonly #submission: Submission;
  readonly #queue: TaskQueue;
  readonly #limit: Limit;

  constructor(records: Records, queues: Queues, submission: Submission) {
    this.id = submission.id;
    this.#records = records;
    this.#queues = queues;
    this.#submission = submission;
    this.#queue = new TaskQueue(submission.capability);
    this.#limit = submission.limit;
  }

  /** Returns false if the task existed. */
  async send(): Promise<boolean> {
    try {
      return await this.#store();
    } catch (error) {
      if (!hasCode(error, "no_responders")) throw error;
      // A stream has been deleted since this handle saw it.
      this.#queues.forget();
      return this.#store();
    }
  }

  async #store(): Promise<boolean> {
    const { storage } = this.#records;
    const { replicas, lifetime } = await this.#queues.settings(this.#limit);
    if (this.#submission.mayExist && (await this.#exists())) return false;
    const deadline = formatDeadline(this.#submission.deadline ?? lifetime, lifetime);
    await this.#queues.declare(this.#queue, replicas, this.#limit);
    if (!this.#submission.hasRandomId) await this.#claim();
    let ack = await this.#storeJob(this.id.token, deadline);
    // A job leaves its queue only after the final record is stored, so the order of checks matters.
    while (ack.duplicate && !(await storage.streams.get(this.#queue.stream, { seq: ack.seq }, this.#limit))) {
      if (await this.#exists()) return false;
      // The queue remembers the id of a task whose records are gone.
      ack = await this.#storeJob(`${this.id.token}.${ack.seq}`, deadline);
    }
    const fields = { "Task-Capability": this.#queue.capability, "Task-Deadline": deadline };
    if (await this.#records.write(this.id.record("submitted"), fields, this.#limit)) return true;
    return !(await this.#exists());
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
      "Task-Key": this.#submission.key?.token,
      "Nats-Msg-Id": messageId,
      "Ringbolt-Result": this.id.record("final"),
      "Ringbolt-Deadline": deadline,
    };
    const job = {
      subject,
      data: this.#submission.data,
      headers: buildHeaders(fields, { priority: this.#submission.priority }),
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
  const time = timeUntil(deadline);
  if (time <= 0 || time > lifetime) {
    throw invalid(
      `a task's deadline must be above 0 and at most ${lifetime} ms away, half of the max_age of ` +
        `stream ${STREAM}, not ${time} ms`,
    );
  }
  return toDate(deadline).toISOString();
}
