// The life of one job in a worker: runs the handler, keeps the job from timing out, and sends the outcome.
//
// The server takes back the jobs of a lost connection. A durable job without a key runs on, since the first
// result wins. A job with a key is canceled, since the key may now be with another worker. So is a job of an
// in-memory group, which accepts an outcome only on the connection that received the job.

import type { Connection } from "../core/connection.js";
import {
  describe,
  hasCode,
  isDenial,
  isTransient,
  Reject,
  type Reporter,
  RingboltError,
} from "../core/errors.js";
import { after, ATTEMPT_TIME, ignore, type Limit, RETRY_DELAY, within } from "../core/time.js";
import { type AckSubject, failure, type Outcome, success } from "./acks.js";

/** A job that ends sooner needs no extension, and no watch on its task. */
const ASSIST_DELAY = 100;
/** Gives the server time to notice a deadline, and does not count against the circuit breaker. */
const EXPIRED_DELAY_NANOS = 1e9;

/** What a worker shares with its deliveries. */
export interface Context {
  readonly connection: Connection;
  readonly report: Reporter;
  /** How long the server leaves a job with a silent worker. */
  readonly wait: number;
  readonly isDurable: boolean;
  readonly stopping: AbortSignal;
}

/** What a queue or a task makes of a message. */
export interface Assignment {
  /** A worker never runs two jobs with the same id, or the same key, at once. */
  readonly id: string;
  readonly key: string | undefined;
  /** Names the job in error messages. */
  readonly label: string;
  /** Cancels the job by this host's clock. */
  readonly deadline?: Date | undefined;
  /** Precedes the handler, and returns false if the job needs only an acknowledgement. */
  admit?(delivery: Delivery): Promise<boolean>;
  run(delivery: Delivery): Promise<Uint8Array | undefined>;
  /** Resolves when the job has ended elsewhere. */
  watch?(limit: Limit): Promise<void>;
}

export class Delivery {
  readonly attempt: number;
  readonly #context: Context;
  /** The latest delivery of the job to this worker, and the connection that it came on. */
  #ack: AckSubject;
  #epoch: number | undefined;
  /** Until when the server leaves the job with this worker. */
  #lease: number;
  #cancellation: RingboltError | undefined;
  /** Sent in place of a canceled handler's outcome. */
  #replacement: Outcome | undefined;
  /** The job may be with another worker, which a message about it could disturb. */
  #isLost = false;
  #outcome: Outcome | undefined;
  #controller: AbortController | undefined;
  readonly #cleanUps: (() => void)[] = [];

  constructor(
    context: Context,
    readonly assignment: Assignment,
    ack: AckSubject,
  ) {
    this.#context = context;
    this.attempt = ack.attempt;
    this.#ack = ack;
    this.#epoch = context.connection.epoch;
    const arrival = performance.now();
    // The server's timer started before the job arrived.
    this.#lease = arrival + 0.9 * context.wait;
    this.#cleanUps.push(after(Math.min(ASSIST_DELAY, context.wait / 3), () => this.#assist(arrival)));
    if (assignment.deadline) {
      const reason = "the job's deadline has passed";
      const expire = (): void => this.cancel(reason, failure(reason, EXPIRED_DELAY_NANOS));
      this.#cleanUps.push(after(assignment.deadline.getTime() - Date.now(), expire));
    }
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.isCanceled()) this.#controller.abort(this.#cancellation);
    return this.#controller.signal;
  }

  /** Also notices a lease that ran out while the event loop was blocked. */
  isCanceled(): boolean {
    this.checkHold();
    return this.#cancellation !== undefined;
  }

  /** Cancels a job that cannot go on without its connection or its lease. */
  checkHold(): void {
    const { connection, isDurable } = this.#context;
    const hasKey = this.assignment.key !== undefined;
    if (connection.closure) this.#lose("the connection is closed");
    else if ((hasKey || !isDurable) && !this.#isHeld()) this.#lose("the connection was lost");
    else if (hasKey && this.#lease <= performance.now()) this.#lose("the job may be with another worker");
  }

  /** Tells the handler to stop. It has no effect once the handler has returned. */
  cancel(reason: string, replacement = failure(reason)): void {
    if (this.#cancellation || this.#outcome) return;
    this.#replacement = replacement;
    this.#cancellation = new RingboltError("canceled", reason);
    this.#controller?.abort(this.#cancellation);
  }

  /** Continues this run, or sends its result, under a new delivery of the job. Otherwise gives way to it. */
  adopt(ack: AckSubject): boolean {
    if (ack.job !== this.#ack.job) return false;
    if (this.isCanceled() || this.#isLost || this.#outcome?.isSuccess === false) {
      this.#lose("the job was delivered again");
      return false;
    }
    this.#ack = ack;
    this.#epoch = this.#context.connection.epoch;
    return true;
  }

  /** Runs the handler, unless the job is canceled. Throws only if the worker lacks a permission. */
  async run(): Promise<Outcome> {
    const { assignment } = this;
    let isAdmitted = false;
    try {
      if (!this.isCanceled() && (await assignment.admit?.(this)) === false) this.#end();
      isAdmitted = true;
      this.#outcome = success(this.isCanceled() ? undefined : await assignment.run(this));
    } catch (error) {
      if (!isAdmitted && isDenial(error)) throw error;
      if (!this.isCanceled() && !(error instanceof Reject)) {
        this.#context.report(`attempt ${this.attempt} of ${assignment.label} failed`, error);
      }
      this.#outcome = failure(error);
    }
    return this.#outcome;
  }

  /** Sends the outcome until the server confirms it, or the job must have passed to another worker. */
  async settle(outcome: Outcome): Promise<void> {
    const { connection, isDurable, wait, stopping } = this.#context;
    const start = performance.now();
    for (;;) {
      this.checkHold();
      // The server has taken the job back, and anything but a success would be about its next attempt.
      if (this.#isLost || (!this.#isHeld() && (this.#replacement || !outcome.isSuccess))) return;
      try {
        await connection.request(
          { ...(this.#replacement ?? outcome), subject: this.#ack.subject },
          within(ATTEMPT_TIME),
        );
        return;
      } catch (error) {
        if (outcome.isSuccess && error instanceof Error && error.name === "InvalidArgumentError") {
          this.#context.report(`cannot send the result of ${this.assignment.label}`, error);
          outcome = failure(`cannot send the result: ${describe(error)}`);
          this.#outcome = outcome;
          continue;
        }
        if (!isTransient(error)) throw error;
        // An in-memory group confirms nothing about a job that it no longer has.
        if (!isDurable) return;
        // A result is worth waiting for a server, unless the program wants to exit or the queue is gone.
        if (performance.now() - start > wait && (stopping.aborted || hasCode(error, "no_responders"))) {
          throw error;
        }
      }
      await connection.sleep(RETRY_DELAY);
    }
  }

  dispose(): void {
    for (const cleanUp of this.#cleanUps.splice(0)) cleanUp();
  }

  #isHeld(): boolean {
    return this.#epoch !== undefined && this.#epoch === this.#context.connection.epoch;
  }

  #lose(reason: string): void {
    this.#isLost = true;
    this.cancel(reason);
    this.dispose();
  }

  #end(): void {
    this.cancel("the task was canceled, has expired or was finished elsewhere");
    this.#replacement = success();
  }

  #assist(arrival: number): void {
    const controller = new AbortController();
    const limit = { signal: controller.signal };
    this.#cleanUps.push(() => controller.abort());
    // Both fail only when the delivery or the connection has ended.
    this.#extend(arrival, limit).catch(ignore);
    this.assignment.watch?.(limit).then(() => this.#end(), ignore);
  }

  /** Restarts the server's timer, again and again. */
  async #extend(arrival: number, limit: Limit): Promise<never> {
    const { connection, wait } = this.#context;
    const interval = wait / 3;
    let due = arrival + interval;
    for (;;) {
      await connection.sleep(due - performance.now(), limit);
      this.checkHold();
      const sent = performance.now();
      const time = this.#lease > sent ? Math.min(this.#lease - sent, interval) : interval;
      try {
        await connection.request({ subject: this.#ack.subject, data: "+WPI" }, within(time, limit));
        this.#lease = sent + wait;
        due = sent + interval;
      } catch {
        this.checkHold();
        due = performance.now() + RETRY_DELAY;
      }
    }
  }
}
