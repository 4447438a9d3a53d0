// The life of one job in a worker: runs the handler, keeps the job from timing out, and sends the outcome.
//
// A durable job without a key outlasts its connection, since the first result wins. A job with a key is
// canceled, since the key may now be with another worker. So is a job of an in-memory group, which accepts an
// outcome only on the connection that received the job.
//
// After a reconnect, the worker claims the jobs of tasks. One with a key runs on if its server has announced
// its end and the claim is granted in time.
//
// If the handler of a task with a key finishes without having learned of that, the server takes the result
// unless another run has started.
//
// The server can stop the job of a task. Extensions then go on until the handler returns, which keeps the
// slot taken.

import type { Connection, Outgoing } from "../core/connection.js";
import {
  Decline,
  describe,
  hasCode,
  hasStatus,
  isTooLarge,
  isTransient,
  Reject,
  type Reporter,
  RingboltError,
  verdictOf,
} from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import { headersOf } from "../core/headers.js";
import { after, ATTEMPT_TIME, ignore, type Limit, RETRY_DELAY, within } from "../core/time.js";
import {
  type AckSubject,
  DECLINED,
  detailedFailure,
  failure,
  HANDED_BACK,
  type Outcome,
  STOPPED,
  success,
} from "./acks.js";

export const DEFAULT_WAIT = 30_000;
/** The server's answer to a message about a delivery that it has stopped. */
export const GONE = 410;
/** How often a task is extended while only the answer can tell the worker to stop. */
const UNSUBSCRIBED_INTERVAL = 1000;
const ENDED = "the task was canceled, has expired or was finished elsewhere";
/** How long a job with a key runs on without a granted claim. The server waits longer. */
const CLAIM_TIME = 3000;
const CLAIM_INTERVAL = 500;
const CLAIMED = 202;
/** A job that ends sooner needs no extension. */
const ASSIST_DELAY = 100;
/** The bounds of a task's wait for a slot. The lower one keeps a tiny timeout from causing a busy loop. */
const PATIENCE_MIN = 50;
const PATIENCE_MAX = 1000;
/** Gives the server time to notice a deadline, and does not count against the circuit breaker. */
const EXPIRED_DELAY_NANOS = 1e9;

/** What a worker shares with its deliveries. */
export interface Context {
  readonly connection: Connection;
  readonly report: Reporter;
  readonly isDurable: boolean;
  readonly hasTasks: boolean;
  readonly stopping: AbortSignal;
}

/** What a queue or a task makes of a message. */
export interface Assignment {
  /** A worker never runs two jobs with the same id or key at once, unless the server stopped one. */
  readonly id: string;
  readonly key: string | undefined;
  /** Names the job in error messages. */
  readonly label: string;
  /** How long the server leaves a job with a silent worker. */
  readonly wait: number;
  /** How long the server lets this attempt run. */
  readonly timeout?: number | undefined;
  /** How the server knows this delivery of a task in the worker's requests. */
  readonly runToken?: string | undefined;
  /** Cancels the job by this host's clock. */
  readonly deadline?: Date | undefined;
  run(delivery: Delivery): Promise<Uint8Array | Outcome | undefined>;
}

export class Delivery {
  readonly attempt: number;
  /** When `assist` must be called. */
  due: number;
  /** Replaces `assignment` when the job returns to this worker while it runs. */
  latest: Assignment;
  hasWritten = false;
  /** The children whose failure has ended the handler, as the value of a header. */
  cause: string | undefined;
  /** The handler has ended, though its outcome may still wait for its output to be stored. */
  hasHandlerEnded = false;
  readonly #arrival = performance.now();
  readonly #context: Context;
  /** Receives the value of `Task-Stop`. */
  readonly #onStop: (delivery: Delivery, reason: string) => void;
  /** The latest delivery of the job to this worker, and the connection that it came on. */
  #ack: AckSubject;
  #epoch: number | undefined;
  /** Until when the server leaves the job with this worker. */
  #lease: number;
  /** The job came on an earlier connection, so each extension claims it. */
  #hasMoved = false;
  /** The server of `#epoch` has gone in order, so the job waits for a claim until the lease ends. */
  #awaitsClaim = false;
  #cancellation: RingboltError | undefined;
  /** Sent in place of a canceled handler's outcome. */
  #replacement: Outcome | undefined;
  /** The job may be with another worker, which a message about it could disturb. */
  #isLost = false;
  /** The handler may know of a cancellation and have cut its work short, or the job has come again. */
  #isCancelFinal = false;
  #outcome: Outcome | undefined;
  #controller: AbortController | undefined;
  #endPatience: (() => void) | undefined;
  readonly #cleanUps: (() => void)[] = [];

  constructor(
    context: Context,
    readonly assignment: Assignment,
    ack: AckSubject,
    onStop: (delivery: Delivery, reason: string) => void,
  ) {
    this.latest = assignment;
    this.#onStop = onStop;
    this.#context = context;
    this.attempt = ack.attempt;
    this.#ack = ack;
    this.#epoch = context.connection.epoch;
    // The server's timer started before the job arrived.
    this.#lease = this.#arrival + 0.9 * assignment.wait;
    this.due = this.#arrival + Math.min(ASSIST_DELAY, assignment.wait / 3);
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

  get isWorkerStopping(): boolean {
    return this.#context.stopping.aborted;
  }

  /** Also notices a lease that ran out while the event loop was blocked. */
  isCanceled(): boolean {
    this.checkHold();
    return this.#cancellation !== undefined;
  }

  /** Like `isCanceled`, for the handler. */
  tellCanceled(): boolean {
    const isCanceled = this.isCanceled();
    this.#isCancelFinal ||= isCanceled;
    return isCanceled;
  }

  /** Like `signal`, for the handler. */
  watch(): AbortSignal {
    this.#isCancelFinal = true;
    return this.signal;
  }

  /** Cancels a job that cannot go on without its connection or its lease. */
  checkHold(): void {
    const { connection, hasTasks, isDurable } = this.#context;
    // Only the server knows whether another run has replaced a task's result.
    const hasResult = hasTasks && this.#outcome?.isSuccess === true && !this.#cancellation;
    const needsKey = this.assignment.key !== undefined && !hasResult;
    if (hasTasks && !this.#isHeld()) this.#leaveConnection();
    const isGone = !this.#isHeld() && !this.#awaitsClaim;
    if (connection.closure) this.#lose("the connection is closed");
    else if ((needsKey || !isDurable) && isGone) this.#lose("the connection was lost");
    else if (needsKey && this.#lease <= performance.now()) this.#lose("the job may be with another worker");
  }

  /** Tells the handler to stop. It has no effect once the handler has returned. */
  cancel(reason: string, replacement = failure(reason)): void {
    if (this.#cancellation || this.#outcome) return;
    this.#isCancelFinal ||= !this.#isLost;
    this.#replacement = replacement;
    this.#cancellation = new RingboltError("canceled", reason);
    this.#controller?.abort(this.#cancellation);
  }

  /**
   * Cancels the job for a worker that closes. It returns to its queue once the handler has stopped. A handler
   * that has ended in time keeps its outcome.
   */
  handBack(): void {
    if (this.hasHandlerEnded) return;
    this.cancel("the worker was closed", this.#context.hasTasks ? HANDED_BACK : undefined);
  }

  /** Hands back a task's job unless it can start soon, because the server counts the attempt's time. */
  limitWait(isKeyTaken: boolean): void {
    if (!this.#context.hasTasks) return;
    let patience = Math.max((this.assignment.timeout ?? Infinity) / 2, PATIENCE_MIN);
    // Another worker would not wait for the key.
    if (!isKeyTaken) patience = Math.min(patience, PATIENCE_MAX);
    this.#endPatience = after(patience, () => this.#giveWay());
    this.#cleanUps.push(this.#endPatience);
  }

  /** Hands the job back if its wait has shortened its timeout. */
  endWait(): void {
    if (!this.#endPatience) return;
    this.#endPatience();
    if (performance.now() - this.#arrival > (this.assignment.timeout ?? Infinity) / 100) this.#giveWay();
  }

  /** Obeys the server, if it names this delivery. */
  stop(name: string, reason: string): void {
    if (name !== this.#ack.delivery) return;
    this.#isCancelFinal = true;
    this.cancel(reason === "timeout" ? "the attempt has timed out" : ENDED, STOPPED);
    this.#onStop(this, reason);
  }

  /** Obeys an answer which says that the latest delivery no longer counts. */
  stopAsGone(): void {
    this.stop(this.#ack.delivery, this.#hasTimedOut() ? "timeout" : "ended");
  }

  /** Reports a result that cannot be sent, and returns the job's error. A task does not run again for it. */
  refuseResult(cause: unknown, what = "result"): unknown {
    const text = `cannot send the ${what}: ${describe(cause)}`;
    if (!this.isCanceled()) {
      this.#context.report(`cannot send the ${what} of ${this.assignment.label}`, cause);
    }
    return this.#context.hasTasks ? new Reject(text, { cause }) : text;
  }

  /** Continues this run, or sends its result, under a new delivery of the job. Otherwise gives way to it. */
  adopt(ack: AckSubject, assignment: Assignment): boolean {
    if (ack.job !== this.#ack.job) return false;
    if (!this.#outcome && this.#hasTimedOut()) {
      // The order to stop was lost. If the new delivery has the same name, this one must also keep quiet.
      this.stop(this.#ack.delivery, "timeout");
      if (ack.delivery !== this.#ack.delivery) return false;
    }
    if (
      this.isCanceled() ||
      this.#isLost ||
      this.#replacement === STOPPED ||
      this.#outcome?.isSuccess === false
    ) {
      this.#isCancelFinal = true;
      this.#lose("the job was delivered again");
      return false;
    }
    this.latest = assignment;
    this.#ack = ack;
    this.#epoch = this.#context.connection.epoch;
    this.#hasMoved = this.#awaitsClaim = false;
    return true;
  }

  /** Runs the handler, unless the job is canceled. */
  async run(): Promise<Outcome> {
    const { assignment } = this;
    // This keeps the handler from running inside the parser of nats.js.
    await Promise.resolve();
    try {
      const result = this.tellCanceled() ? undefined : await assignment.run(this);
      this.#outcome = result && "isSuccess" in result ? result : success(result);
      if (this.#isLost && this.#outcome.isSuccess) this.#reclaim();
    } catch (error) {
      this.#outcome = this.#conclude(error);
    }
    return this.#outcome;
  }

  /** Sends the outcome until the server confirms it, or the job must have passed to another worker. */
  async settle(outcome: Outcome): Promise<void> {
    const { connection, isDurable, stopping } = this.#context;
    const { wait } = this.assignment;
    const start = performance.now();
    for (;;) {
      this.checkHold();
      if (this.#isLost) return;
      if (!this.#isHeld() && (this.#replacement || !outcome.isSuccess)) {
        // Without a claim, anything but a success would be about the job's next attempt.
        if (!this.#awaitsClaim || this.#lease <= performance.now()) return;
        await connection.sleep(RETRY_DELAY);
        continue;
      }
      const { subject } = this.#ack;
      const { data, headers } = this.#replacement ?? outcome;
      try {
        await connection.request({ subject, data, headers: this.#namingRun(headers) }, {}, ATTEMPT_TIME);
        return;
      } catch (error) {
        if (hasStatus(error, GONE)) {
          if (subject === this.#ack.subject) return;
          continue;
        }
        if (headers && isTooLarge(error)) {
          // A failure can do without its detail.
          outcome = outcome.isSuccess ? this.#failure(this.refuseResult(error)) : { isSuccess: false, data };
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

  /** Starts what only a longer job needs. */
  assist(): void {
    this.due = Infinity;
    const controller = new AbortController();
    this.#cleanUps.push(() => controller.abort());
    // It fails only when the delivery or the connection has ended.
    this.#extend({ signal: controller.signal }).catch(ignore);
  }

  dispose(): void {
    this.due = Infinity;
    for (const cleanUp of this.#cleanUps.splice(0)) cleanUp();
  }

  /** The subject of an outcome has only the number of the attempt, which can repeat. */
  #namingRun(headers: Outgoing["headers"]): Outgoing["headers"] {
    const { runToken } = this.hasWritten ? this.assignment : this.latest;
    if (runToken === undefined) return headers;
    const named = new OutgoingHeaders()
      .put("Nats-Task-Run", runToken)
      .put("Nats-Task-Cause", this.#replacement ? undefined : this.cause);
    for (const [name, values] of headers ?? []) named.headers.set(name, values);
    return named;
  }

  #hasTimedOut(): boolean {
    return performance.now() - this.#arrival >= (this.assignment.timeout ?? Infinity);
  }

  #isHeld(): boolean {
    return this.#epoch !== undefined && this.#epoch === this.#context.connection.epoch;
  }

  #leaveConnection(): void {
    this.#hasMoved = true;
    if (this.#awaitsClaim || this.#epoch === undefined) return;
    this.#awaitsClaim = this.#epoch === this.#context.connection.dismissedEpoch;
    if (this.#awaitsClaim) this.#lease = Math.min(this.#lease, performance.now() + CLAIM_TIME);
  }

  #lose(reason: string): void {
    this.#isLost = true;
    this.cancel(reason);
    this.dispose();
  }

  /** Lets a late result count. A lost job has stopped storing its output, which would not match it. */
  #reclaim(): void {
    if (!this.#context.hasTasks || this.#isCancelFinal || this.hasWritten) return;
    this.#isLost = false;
    this.#cancellation = undefined;
    this.#replacement = undefined;
  }

  #giveWay(): void {
    this.cancel("the worker has no slot for the job", HANDED_BACK);
  }

  /** Reading an exception runs the program's code, and the job needs an outcome even if that fails. */
  #conclude(error: unknown): Outcome {
    const report = (cause: unknown): void => {
      if (this.isCanceled()) return;
      this.#context.report(`attempt ${this.attempt} of ${this.assignment.label} failed`, cause);
    };
    try {
      const verdict = verdictOf(error);
      const outcome = this.#failure(verdict ?? error, error);
      if (!verdict) report(error);
      return outcome;
    } catch (cause) {
      const unreadable = new Error(`cannot read the exception: ${describe(cause)}`);
      report(unreadable);
      return failure(unreadable);
    }
  }

  #failure(error: unknown, thrown = error): Outcome {
    if (!this.#context.hasTasks) return failure(error);
    return error instanceof Decline ? DECLINED : detailedFailure(error, thrown);
  }

  /** Restarts the server's timer, again and again. */
  async #extend(limit: Limit): Promise<never> {
    const { connection, hasTasks, stopping } = this.#context;
    const { wait } = this.assignment;
    const interval = wait / 3;
    let due = this.#arrival + interval;
    for (;;) {
      const left = due - performance.now();
      const isEarly = hasTasks && left > UNSUBSCRIBED_INTERVAL;
      await connection.sleep(isEarly ? UNSUBSCRIBED_INTERVAL : left, limit);
      if (isEarly && !stopping.aborted && this.#isHeld() && !this.#hasMoved) continue;
      this.checkHold();
      const sent = performance.now();
      const longest = hasTasks && !this.#isHeld() ? Math.min(interval, CLAIM_INTERVAL) : interval;
      const time = this.#lease > sent ? Math.min(this.#lease - sent, longest) : longest;
      if (await this.#extendOnce(within(time, limit))) {
        if (this.#isHeld()) this.#lease = sent + wait;
        due = sent + longest;
      } else {
        this.checkHold();
        due = performance.now() + RETRY_DELAY;
      }
    }
  }

  /** Returns whether the server has answered. */
  async #extendOnce(limit: Limit): Promise<boolean> {
    const ack = this.#ack;
    const { connection } = this.#context;
    const run = this.#hasMoved ? this.latest.runToken : undefined;
    const headers = run === undefined ? undefined : new OutgoingHeaders().put("Nats-Task-Claim", run);
    try {
      const answer = await connection.request({ subject: ack.subject, data: "+WPI", headers }, limit);
      if (headersOf(answer)?.code === CLAIMED) {
        this.#epoch = connection.epoch;
        this.#awaitsClaim = false;
      }
    } catch (error) {
      if (!hasStatus(error, GONE) || ack !== this.#ack) return false;
      this.stopAsGone();
    }
    return true;
  }
}
