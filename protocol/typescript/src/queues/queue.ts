// A work queue: an ack group with typed jobs and results.

import type { Msg } from "@nats-io/nats-core";
import { call } from "../core/api.js";
import { checkHandler, checkInteger, checkPattern, checkSubject, checkText } from "../core/checks.js";
import type { Connection } from "../core/connection.js";
import {
  describe,
  type FailureReason,
  hasCode,
  isDenial,
  Reject,
  type Reporter,
  TaskFailedError,
} from "../core/errors.js";
import { buildHeaders, deadlineOf, header, MESSAGE_OPTIONS, type MessageOptions } from "../core/headers.js";
import { Mailbox } from "../core/mailbox.js";
import { Mutex } from "../core/mutex.js";
import { type Codec, jsonCodec, toBytes } from "../core/payload.js";
import { NANOS_PER_MILLI, type PublishAck, Streams } from "../core/streams.js";
import { bounded, type Limit, limitOf, type WaitOptions } from "../core/time.js";
import { type RequestOptions, withDeadline } from "../requests.js";
import type { AckSubject } from "../workers/acks.js";
import { type Assignment, DEFAULT_WAIT } from "../workers/delivery.js";
import { CONCURRENCY_MAX, Member, type Worker } from "../workers/member.js";
import { QueueJob } from "./job.js";
import { groupName, type QueueOptions } from "./options.js";

export interface QueueSubmitOptions extends MessageOptions, WaitOptions {
  /** The group drops a repeated id for two minutes, so with one the call retries after a lost reply. */
  id?: string | undefined;
  /** The job's subject, if the queue's has wildcards. */
  subject?: string | undefined;
  /** The subject that receives the job's result or failure. */
  resultSubject?: string | undefined;
}

export type QueueRequestOptions = RequestOptions & Pick<QueueSubmitOptions, "subject">;

export interface QueueWorkOptions extends WaitOptions {
  /** How many jobs run at once, 1 by default. Give all workers of an in-memory group the same value. */
  concurrency?: number | undefined;
}

export interface Confirmation {
  sequence: number;
  /** The group has already accepted a job with this id. */
  duplicate: boolean;
}

export type QueueHandler<T, R> = (job: QueueJob<T>) => R | Promise<R>;

/** A work queue with jobs of type `T` and results of type `R`. */
export class Queue<T, R = void> {
  readonly #connection: Connection;
  readonly #report: Reporter;
  readonly #options: QueueOptions<T, R>;
  readonly #group: string;
  readonly #stream: string;
  readonly #codec: Codec<T>;
  readonly #resultCodec: Codec<R>;
  readonly #declaring = new Mutex();
  #isDeclared = false;

  constructor(
    connection: Connection,
    report: Reporter,
    readonly subject: string,
    options: QueueOptions<T, R>,
  ) {
    checkPattern("subject", subject);
    this.#connection = connection;
    this.#report = report;
    this.#group = groupName(options);
    this.#options = { ...options };
    this.#stream = options.durable ? `GROUP_${options.group}` : `ringbolt.${options.group}`;
    this.#codec = options.codec ?? jsonCodec();
    this.#resultCodec = options.resultCodec ?? jsonCodec();
  }

  /**
   * Returns once the group has the job. It creates a durable group, but an in-memory group exists only while
   * it has a worker or jobs.
   */
  async submit(data: T, options: QueueSubmitOptions = {}): Promise<Confirmation> {
    return this.#submit(
      data,
      options,
      limitOf(options, [...MESSAGE_OPTIONS, "id", "subject", "resultSubject"]),
    );
  }

  /** Submits a job and waits for its result, which is not stored. A dead letter is a `TaskFailedError`. */
  async request(data: T, options: QueueRequestOptions = {}): Promise<R> {
    const limit = bounded(limitOf(options, [...MESSAGE_OPTIONS, "subject"]));
    const outcomes = new Mailbox(this.#connection, this.#connection.newInbox()).open();
    try {
      await this.#submit(
        data,
        { ...withDeadline(options), subject: options.subject, resultSubject: outcomes.subject },
        limit,
      );
      let outcome: Msg | undefined;
      while (!outcome) outcome = await outcomes.next(limit);
      const reason = header(outcome, "Ringbolt-Reason") as FailureReason | undefined;
      if (reason) throw new TaskFailedError(reason, header(outcome, "Ringbolt-Error"));
      const isVoid = outcome.data.length === 0 && !this.#options.resultCodec;
      return isVoid ? (undefined as R) : this.#resultCodec.decode(outcome.data);
    } finally {
      outcomes.close();
    }
  }

  /**
   * Starts a worker, and returns once it has joined the group. The handler's return value is the result. An
   * exception fails the attempt, and `Reject` makes the job a dead letter.
   */
  async work(handler: QueueHandler<T, R>, options: QueueWorkOptions = {}): Promise<Worker> {
    const limit = limitOf(options, ["concurrency"]);
    const { concurrency = 1 } = options;
    checkHandler(handler);
    checkInteger("concurrency", concurrency, 1, CONCURRENCY_MAX);
    const isDurable = this.#options.durable ?? false;
    const { wait = DEFAULT_WAIT, ordered } = isDurable ? await this.#effectiveOptions(limit) : this.#options;
    const assign = (message: Msg, ack: AckSubject): Assignment => ({
      id: isDurable ? ack.job : ack.subject,
      key:
        ordered === "subject" ? message.subject : ordered && header(message, ordered.slice("header:".length)),
      label: `a job on ${JSON.stringify(message.subject)}`,
      wait,
      deadline: deadlineOf(message),
      run: async (delivery) => {
        const result = await handler(new QueueJob(this.#decode(message), message, delivery));
        return result === undefined ? undefined : toBytes(this.#resultCodec.encode(result));
      },
    });
    const group = `${this.#group};${isDurable ? "slots" : "prefetch"}=${concurrency}`;
    const context = { connection: this.#connection, report: this.#report, isDurable, hasTasks: false };
    return Member.join({ ...context, subject: this.subject, group, concurrency, assign }, limit);
  }

  async #submit(data: T, options: QueueSubmitOptions, limit: Limit): Promise<Confirmation> {
    const { id, subject = this.subject, resultSubject } = options;
    checkSubject("the job's subject", subject);
    if (resultSubject !== undefined) checkSubject("resultSubject", resultSubject);
    if (id !== undefined) checkText("id", id, /^\S(.*\S)?$/, "one line that has no space at either end");
    const fields = {
      "Nats-Expected-Stream": this.#stream,
      "Nats-Msg-Id": id,
      "Ringbolt-Result": resultSubject,
    };
    const job = { subject, data: toBytes(this.#codec.encode(data)), headers: buildHeaders(fields, options) };
    const send = async (): Promise<Confirmation> => {
      if (this.#options.durable && !this.#isDeclared) await this.#declare(limit);
      const ack = await call<PublishAck>(this.#connection, job, id ? "write" : "unapplied", limit);
      return { sequence: ack.seq, duplicate: ack.duplicate ?? false };
    };
    try {
      return await send();
    } catch (error) {
      if (!this.#options.durable || !hasCode(error, "no_responders")) throw error;
      // The group has been deleted since this handle saw it.
      this.#isDeclared = false;
      return send();
    }
  }

  #decode(message: Msg): T {
    try {
      return this.#codec.decode(message.data);
    } catch (error) {
      throw new Reject(`cannot decode the job: ${describe(error)}`);
    }
  }

  #declare(limit: Limit): Promise<void> {
    const { update } = this.#options;
    return this.#declaring.run(limit, async () => {
      if (this.#isDeclared) return;
      try {
        await this.#connection.declare(this.subject, this.#group + (update ? ";update" : ""), limit);
      } catch (error) {
        // A user that may only publish can still use a group that exists.
        if (update || !isDenial(error)) throw error;
      }
      this.#isDeclared = true;
    });
  }

  /** A durable group keeps the options of its first member, and a worker has to act on those. */
  async #effectiveOptions(limit: Limit): Promise<{ wait?: number; ordered?: string }> {
    this.#isDeclared = false;
    await this.#declare(limit);
    try {
      const config = await new Streams(this.#connection).members(this.#stream, limit);
      return { wait: config.ack_wait / NANOS_PER_MILLI, ordered: config.metadata?.["ringbolt.ordered_by"] };
    } catch (error) {
      if (!isDenial(error)) throw error;
      return this.#options;
    }
  }
}
