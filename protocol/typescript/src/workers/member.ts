// A worker's membership of an ack group, from joining to its last job.

import { deferred, type Msg, type Subscription } from "@nats-io/nats-core";
import { type ConnectionEvent, GroupRefusal, type Subscriber } from "../core/connection.js";
import { describe, isDenial, RingboltError } from "../core/errors.js";
import { header } from "../core/headers.js";
import { ignore, type Limit, limitOf, until, type WaitOptions, within } from "../core/time.js";
import { type AckSubject, failure, parseAckSubject } from "./acks.js";
import type { Assignment, Context } from "./delivery.js";
import { Slots } from "./slots.js";

export const CONCURRENCY_MAX = 4096;
const REJOIN_DELAY = 1000;
const RECHECK_DELAY = 5000;
/** How long `close` waits for the handlers of tasks that it has canceled. */
const HAND_BACK_TIME = 1000;

/** Runs a handler for each job, in the background. Close it before its connection. */
export interface Worker extends AsyncDisposable {
  /** Waits until the worker has ended. Throws the error that ended it, if any. */
  wait(options?: WaitOptions): Promise<void>;
  /**
   * Takes no more jobs, and waits for the running ones. If the timeout or the signal ends the wait, they are
   * canceled, and go to other workers once their handlers return or the connection closes. A task loses no
   * attempt if its handler returns first, so the call waits up to a second for that before it fails.
   * With a timeout or a signal, tasks that have not started go back at once.
   */
  close(options?: WaitOptions): Promise<void>;
}

export interface Role extends Omit<Context, "stopping"> {
  readonly subject: string;
  readonly concurrency: number;
  /** The queue name, with its options. */
  readonly group: string;
  /** An exception fails the job. */
  assign(message: Msg, ack: AckSubject): Assignment;
  /** Receives the share of busy slots. */
  onLoad?(load: number): void;
  onStop?(): Promise<void>;
}

export class Member implements Worker {
  readonly #role: Role;
  readonly #slots: Slots;
  readonly #stopping = new AbortController();
  readonly #ended = deferred<undefined>();
  readonly #stopListening: () => void;
  #subscription: Subscription | undefined;
  #hasJoined = false;
  #isRecheckDue = false;
  #isDrained = false;
  #failure: Error | undefined;

  static async join(role: Role, limit: Limit): Promise<Worker> {
    const member = new Member(role);
    try {
      await member.#subscribe(limit);
    } catch (error) {
      void member.#stop();
      throw error;
    }
    member.#hasJoined = true;
    return member;
  }

  private constructor(role: Role) {
    this.#role = role;
    this.#slots = new Slots({ ...role, stopping: this.#stopping.signal }, role.concurrency, {
      changed: () => {
        role.onLoad?.(this.#slots.busy / role.concurrency);
        this.#checkEnd();
      },
      failed: ({ assignment }, error) => {
        // Without a permission, the worker would use up the attempts of every job.
        if (isDenial(error)) this.#fail(error);
        else if (!role.connection.isClosing) {
          role.report(`the outcome of ${assignment.label} was not confirmed`, error);
        }
      },
    });
    this.#stopListening = role.connection.listen((event) => this.#follow(event));
  }

  async wait(options: WaitOptions = {}): Promise<void> {
    await until("the worker to end", limitOf(options), this.#ended);
    if (this.#failure) throw this.#failure;
  }

  async close(options: WaitOptions = {}): Promise<void> {
    const { hasTasks } = this.#role;
    void this.#stop();
    try {
      const isLimited = options.timeout !== undefined || options.signal !== undefined;
      if (isLimited && hasTasks) this.#slots.handBackUnstarted();
      await this.wait(options);
    } catch (error) {
      if (hasTasks) this.#slots.handBackUnstarted();
      this.#slots.forEach((delivery) => delivery.handBack());
      // The program is about to close the connection, which would fail the attempts.
      if (hasTasks) await until("the handlers", within(HAND_BACK_TIME), this.#ended).catch(ignore);
      throw error;
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #subscribe(limit: Limit): Promise<void> {
    this.#subscription = await this.#role.connection.subscribeConfirmed(this.#subscriber(), limit);
    if (this.#stopping.signal.aborted) this.#subscription.unsubscribe();
  }

  #subscriber(): Subscriber {
    const { subject, group: queue } = this.#role;
    return {
      subject,
      queue,
      receive: (message) => this.#receive(message),
      fail: (error) => this.#fail(error),
    };
  }

  /** Joins the queue and leaves it at once, because only a connection that has joined can claim jobs. */
  #visit(): void {
    const { connection, hasTasks } = this.#role;
    if (!hasTasks || this.#slots.isEmpty || connection.epoch === undefined || connection.isClosing) return;
    void connection.drain(connection.subscribe(this.#subscriber()));
  }

  #receive(message: Msg): void {
    const ack = parseAckSubject(message);
    const reason = ack ? undefined : header(message, "Task-Stop");
    if (reason) {
      const name = header(message, "Task-Delivery") ?? "";
      this.#slots.forEach((delivery) => delivery.stop(name, reason));
      return;
    }
    if (!ack) {
      const text = `a job on ${message.subject} cannot be acknowledged; connect workers to a ringbolt server`;
      this.#fail(new RingboltError("unsupported", text));
      return;
    }
    try {
      this.#slots.accept(this.#role.assign(message, ack), ack);
    } catch (error) {
      if (!this.#role.connection.isClosing) message.respond(failure(error).data);
    }
  }

  #follow(event: ConnectionEvent): void {
    const { closure } = this.#role.connection;
    this.#slots.forEach((delivery) => delivery.checkHold());
    if (closure?.cause) {
      this.#fail(closure);
    } else if (closure) {
      void this.#stop();
    } else if (event === "connected" && this.#stopping.signal.aborted) {
      this.#visit();
    } else if (event === "disconnected" && this.#subscription) {
      // nats.js would subscribe again, but would not notice if the server refused.
      this.#subscription.unsubscribe();
      this.#subscription = undefined;
      this.#rejoin().catch(ignore);
    } else if (event instanceof GroupRefusal && this.#role.isDurable) {
      if (event.isLate) this.#replace().catch(ignore);
      else if (event.mayConcern(this.#role.group)) this.#recheck().catch(ignore);
    }
  }

  /** Waits first, because a refused worker tries every second, and the others must not join as often. */
  async #recheck(): Promise<void> {
    if (this.#isRecheckDue) return;
    this.#isRecheckDue = true;
    await this.#role.connection.sleep(RECHECK_DELAY, { signal: this.#stopping.signal, end: Infinity });
    this.#isRecheckDue = false;
    await this.#replace();
  }

  /** Joins again, which shows whether the refusal was meant for this worker. The queue keeps its jobs. */
  async #replace(): Promise<void> {
    const subscription = this.#subscription;
    if (subscription?.isDraining() !== false) return;
    await this.#role.connection.drain(subscription);
    if (this.#subscription !== subscription) return;
    this.#subscription = undefined;
    await this.#rejoin();
  }

  /** Fails only when the worker stops. */
  async #rejoin(): Promise<void> {
    const { connection, report, subject } = this.#role;
    const limit = { signal: this.#stopping.signal, end: Infinity };
    let reported: string | undefined;
    for (;;) {
      await connection.connected(limit);
      try {
        await this.#subscribe(limit);
        return;
      } catch (error) {
        await connection.sleep(REJOIN_DELAY, limit);
        if (reported !== describe(error)) report(`the worker of ${subject} keeps trying to rejoin`, error);
        reported = describe(error);
      }
    }
  }

  #fail(error: Error): void {
    if (this.#hasJoined && !this.#failure) {
      this.#role.report(`the worker of ${this.#role.subject} has ended`, error);
    }
    this.#failure ??= error;
    void this.#stop();
  }

  async #stop(): Promise<void> {
    if (this.#stopping.signal.aborted) return;
    this.#stopping.abort();
    // The worker may not have rejoined since a reconnect.
    if (this.#hasJoined && !this.#subscription) this.#visit();
    await Promise.all([
      this.#subscription && this.#role.connection.drain(this.#subscription),
      this.#role.onStop?.(),
    ]);
    this.#isDrained = true;
    this.#checkEnd();
  }

  #checkEnd(): void {
    if (!this.#isDrained || !this.#slots.isEmpty) return;
    this.#stopListening();
    this.#slots.dispose();
    this.#ended.resolve();
  }
}
