// Follows the state of a nats.js connection, and sends requests and subscriptions over it.
//
// Requests have an inbox of their own, because those of nats.js cannot be aborted, outlast a disconnect, and
// hide the headers of a status reply.

import {
  type ConnectionOptions,
  createInbox,
  type Msg,
  type MsgHdrs,
  type NatsConnection,
  type Payload,
  type Subscription,
} from "@nats-io/nats-core";
import { Alarm } from "./alarm.js";
import { describe, hasCode, isDenial, RingboltError } from "./errors.js";
import { header, headersOf, numberHeader } from "./headers.js";
import { Mutex } from "./mutex.js";
import { Probe } from "./probe.js";
import {
  after,
  ATTEMPT_TIME,
  bounded,
  ignore,
  type Limit,
  limited,
  onAbort,
  type Settler,
  timedOut,
  timeLeft,
  within,
} from "./time.js";
import { TransientMap } from "./transient.js";

/** A change of state, or an error that the server sent. */
export type ConnectionEvent = "connected" | "disconnected" | "closed" | GroupRefusal | Error;

/**
 * A durable group has refused a subscription, and the server does not say which one. It may be an old one,
 * because a group without a leader accepts members and compares their options later.
 */
export class GroupRefusal {
  readonly #group: string | undefined;
  /** Whether it cannot be meant for a subscription that waits for its confirmation. */
  readonly isLate: boolean;

  constructor(text: string, unconfirmed: Subscriber | undefined) {
    this.#group = /: group "([^"]+)"/.exec(text)?.[1];
    this.isLate = !unconfirmed || !this.mayConcern(unconfirmed.queue);
  }

  mayConcern(queue: string | undefined): boolean {
    return this.#group === undefined || this.#group === queue?.split(";")[0];
  }
}

export interface Outgoing {
  subject: string;
  data?: Payload | undefined;
  headers?: MsgHdrs | undefined;
}

export interface Subscriber {
  subject: string;
  queue?: string;
  receive: (message: Msg) => void;
  /** Called if the subscription lacks a permission. */
  fail: (error: Error) => void;
}

/** On a slow link, requests of this size can take longer to send than to answer. */
const LARGE_BYTES = 4096;

/** A request that waits for its reply. */
interface Pending extends Settler<Msg> {
  readonly number: number;
  readonly message: Outgoing;
  /** What the connection had sent up to the end of the request. */
  readonly sentBytes: number;
  due: number;
  readonly stopListening: (() => void) | undefined;
}

/** What the package uses of nats.js beyond its declared interface. */
interface Internals {
  options?: Partial<ConnectionOptions>;
  protocol?: { transport?: { discard?(): void; version?: string; socket?: { encrypted?: boolean } } };
}

const SUBSCRIPTION_ERROR = /^(invalid (durable group|queue group)|maximum subscriptions)/i;
const DURABLE_GROUP_ERROR = /^invalid durable group/i;
const PLAIN_GREETING =
  "nats.js before 3.5 takes addresses from the greeting before TLS, and may send its login to them. " +
  "Connect with ignoreClusterUpdates: true and all nodes in servers, or with tls: { handshakeFirst: true }.";
const connections = new WeakMap<NatsConnection, Connection>();

export class Connection {
  /** Counts the connects, and is undefined while there is no server. */
  epoch: number | undefined = 1;
  /** The latest epoch whose server has said that it shuts down. */
  dismissedEpoch: number | undefined;
  /** Set once the connection has closed for good. It has a cause unless the program closed it. */
  closure: RingboltError | undefined;
  readonly #listeners = new Set<(event: ConnectionEvent) => void>();
  readonly #requests = new TransientMap<number, Pending>();
  readonly #timeouts = new Alarm<Pending>(this.#requests, ({ number, message }) => {
    this.#take(number)?.reject(timedOut(`a reply on ${message.subject}`));
    this.#probe.start();
  });
  readonly #probe: Probe;
  readonly #subscribing = new Mutex();
  #unconfirmed: Subscriber | undefined;
  #inbox: string | undefined;
  #requestCount = 0;
  #payloadBytesMax: number;

  static of(nc: NatsConnection): Connection {
    const refusal = refusalOf(nc);
    if (refusal) throw refusal;
    const connection = connections.get(nc) ?? new Connection(nc);
    connections.set(nc, connection);
    return connection;
  }

  private constructor(readonly nc: NatsConnection) {
    this.#payloadBytesMax = nc.info?.max_payload ?? 0;
    this.#probe = new Probe(nc, (limit, flush) => this.#roundTrip(limit, flush));
    if (!nc.info) this.epoch = undefined;
    void this.#follow();
  }

  /** Also true just before `closure` is set, when nats.js already refuses calls. */
  get isClosing(): boolean {
    return this.closure !== undefined || this.nc.isClosed() || this.nc.isDraining();
  }

  /** With the headers. nats.js forgets it during a reconnect. */
  get payloadBytesMax(): number {
    return this.nc.info?.max_payload ?? this.#payloadBytesMax;
  }

  /** Returns the function that removes the listener. */
  listen(listener: (event: ConnectionEvent) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Like `limited`, but also fails when the connection closes, and passes other events to `onEvent`. */
  wait<T>(
    what: string,
    limit: Limit,
    start: (settler: Settler<T>) => (() => void) | undefined,
    onEvent?: (event: ConnectionEvent, settler: Settler<T>) => void,
  ): Promise<T> {
    return limited(what, limit, (settler) => {
      if (this.closure) throw this.closure;
      const cleanUp = start(settler);
      const stopListening = this.listen((event) => {
        if (event === "closed") settler.reject(this.closure);
        else onEvent?.(event, settler);
      });
      return () => {
        cleanUp?.();
        stopListening();
      };
    });
  }

  async sleep(delay: number, limit: Limit = {}, what = "the server"): Promise<void> {
    await this.wait(what, limit, ({ resolve }) => after(delay, () => resolve(undefined)));
  }

  async connected(limit: Limit): Promise<void> {
    while (this.epoch === undefined) {
      await this.wait("a connection to the server", limit, ignore, (event, { resolve }) => resolve(event));
    }
  }

  newInbox(): string {
    return createInbox((this.nc as Internals).options?.inboxPrefix);
  }

  publish({ subject, data, headers }: Outgoing, reply?: string): void {
    if (this.closure) throw this.closure;
    this.nc.publish(subject, data, { headers, reply });
  }

  /** Sends a request once, and throws if the reply is a status. */
  async request(message: Outgoing, limit: Limit, answerTime = Infinity): Promise<Msg> {
    const reply = await this.exchange(message, limit, answerTime);
    checkStatus(message.subject, reply);
    return reply;
  }

  /**
   * Sends a request once. It waits for a server first, because nats.js drops what is sent without one.
   * The `answerTime` of a large request counts from its arrival, since a repeat would only queue behind it.
   */
  exchange(message: Outgoing, limit: Limit, answerTime = Infinity): Promise<Msg> {
    if (this.epoch === undefined) {
      return this.connected(within(answerTime, limit)).then(() => this.exchange(message, limit, answerTime));
    }
    return new Promise((resolve, reject) => {
      const { end: due = Infinity, signal } = limit;
      signal?.throwIfAborted();
      if (timeLeft(limit) <= 0) throw timedOut(`a reply on ${message.subject}`);
      const number = this.#requestCount++;
      this.#inbox ??= this.#openInbox();
      this.#probe.onRequest();
      this.publish(message, `${this.#inbox}.${number}`);
      const stopListening = signal && onAbort(signal, () => this.#take(number)?.reject(signal.reason));
      const request = {
        number,
        message,
        sentBytes: this.nc.stats().outBytes,
        due,
        stopListening,
        resolve,
        reject,
      };
      this.#requests.set(number, request);
      if (answerTime !== Infinity && (message.data?.length ?? 0) >= LARGE_BYTES) {
        const onArrival = (): void => this.#expectAnswer(request, answerTime);
        this.nc.flush().then(onArrival, onArrival);
        this.#timeouts.expect(due);
      } else {
        this.#expectAnswer(request, answerTime);
      }
    });
  }

  subscribe({ subject, queue, receive, fail }: Subscriber): Subscription {
    const callback = (error: Error | null, message: Msg): undefined => {
      if (error) fail(error);
      else receive(message);
    };
    return this.nc.subscribe(subject, { queue, callback });
  }

  /** Returns once the server has accepted the subscription. */
  async subscribeConfirmed(subscriber: Subscriber, callerLimit: Limit): Promise<Subscription> {
    const limit = bounded(callerLimit);
    for (;;) {
      await this.connected(limit);
      try {
        // The server's error names no subscription, so only one may be unconfirmed.
        return await this.#subscribing.run(limit, () => this.#trySubscription(subscriber, limit));
      } catch (error) {
        if (!hasCode(error, "disconnected")) throw error;
      }
    }
  }

  /** Creates a durable group without joining it. */
  async declare(subject: string, group: string, limit: Limit): Promise<void> {
    const subscriber = { subject, queue: `${group};declare`, receive: ignore, fail: ignore };
    (await this.subscribeConfirmed(subscriber, limit)).unsubscribe();
  }

  /** Ends a subscription after the messages that are on their way. */
  async drain(subscription: Subscription): Promise<void> {
    await this.#roundTrip(within(ATTEMPT_TIME), () => subscription.drain()).catch(ignore);
    if (!subscription.isClosed()) subscription.unsubscribe();
  }

  /** Gives what was published a short time to reach the server, before the program closes the connection. */
  async flush(): Promise<void> {
    await this.#roundTrip(within(ATTEMPT_TIME), () => this.nc.flush()).catch(ignore);
  }

  async #trySubscription(subscriber: Subscriber, limit: Limit): Promise<Subscription> {
    const { subject, queue } = subscriber;
    if (queue && this.nc.info && !("ringbolt" in this.nc.info)) {
      // nats-server would take the options for the name of a plain group, and lose its jobs.
      throw new RingboltError(
        "unsupported",
        `the queue of ${subject} needs a connection to a ringbolt server`,
      );
    }
    const subscription = this.subscribe(subscriber);
    let refusal: Error | undefined;
    const stopListening = this.listen((event) => {
      if (event instanceof Error && SUBSCRIPTION_ERROR.test(event.message)) {
        refusal = new RingboltError("refused", `cannot subscribe to ${subject}: ${event.message}`);
      } else if (isDenial(event) && event.operation === "subscription" && event.subject === subject) {
        refusal = event;
      }
    });
    this.#unconfirmed = subscriber;
    try {
      // nats.js reports an error only after the flush that follows it has returned.
      await this.#roundTrip(limit, () => this.nc.flush().then(() => this.nc.flush()));
      if (refusal) throw refusal;
      return subscription;
    } catch (error) {
      subscription.unsubscribe();
      throw error;
    } finally {
      this.#unconfirmed = undefined;
      stopListening();
    }
  }

  /** nats.js never settles a flush that is pending when it closes. */
  async #roundTrip(limit: Limit, flush: () => Promise<void>): Promise<void> {
    const lost = (): Error => this.closure ?? new RingboltError("disconnected", "the connection was lost");
    if (this.epoch === undefined) throw lost();
    await this.wait(
      "the server",
      limit,
      ({ resolve, reject }) => void flush().then(resolve, () => reject(lost())),
      (event, { reject }) => {
        if (event === "disconnected") reject(lost());
      },
    );
  }

  #expectAnswer(request: Pending, time: number): void {
    if (!this.#requests.has(request.number)) return;
    request.due = Math.min(request.due, performance.now() + time);
    this.#timeouts.expect(request.due);
  }

  #take(number: number): Pending | undefined {
    const request = this.#requests.get(number);
    this.#requests.delete(number);
    request?.stopListening?.();
    return request;
  }

  #openInbox(): string {
    const inbox = this.newInbox();
    this.subscribe({
      subject: `${inbox}.*`,
      receive: (reply) => {
        const request = this.#take(Number(reply.subject.slice(inbox.length + 1)));
        this.#probe.onAnswer(request?.sentBytes ?? 0);
        request?.resolve(reply);
      },
      fail: (error) => {
        this.#inbox = undefined;
        this.#requests.forEach(({ number }) => this.#take(number)?.reject(error));
      },
    });
    return inbox;
  }

  async #follow(): Promise<void> {
    let connects = 1;
    // When it closes, nats.js can drop a `disconnect` that directly follows another status.
    let isLeaving = false;
    for await (const status of this.nc.status()) {
      if (status.type === "error") {
        const { message } = status.error;
        const refusal = DURABLE_GROUP_ERROR.test(message) && new GroupRefusal(message, this.#unconfirmed);
        this.#emit(status.error);
        if (refusal) this.#emit(refusal);
      } else if (status.type === "ldm") {
        this.dismissedEpoch = this.epoch;
      } else if (["forceReconnect", "staleConnection"].includes(status.type)) {
        isLeaving = true;
      } else if (status.type === "reconnect") {
        const refusal = refusalOf(this.nc);
        if (refusal) {
          this.#close(refusal);
          return;
        }
        isLeaving = false;
        this.#payloadBytesMax = this.payloadBytesMax;
        this.#probe.onAnswer(this.nc.stats().outBytes);
        this.epoch = ++connects;
        this.#emit("connected");
      } else if (["disconnect", "reconnecting"].includes(status.type) && this.epoch !== undefined) {
        this.epoch = undefined;
        this.#emit("disconnected");
      }
    }
    let cause = await this.nc.closed();
    if (this.epoch === undefined || isLeaving) {
      const { options, protocol } = this.nc as Internals;
      // nats.js leaves the socket of an unfinished reconnect open, which would keep the process alive.
      protocol?.transport?.discard?.();
      if (!cause && options?.reconnect === false) cause = new RingboltError("disconnected", "it was lost");
    }
    this.#close(cause);
  }

  #close(cause: unknown): void {
    // After a refusal nats.js stays open, and may reach another server.
    connections.delete(this.nc);
    const detail = cause instanceof Error ? `: ${describe(cause)}` : "";
    this.closure = new RingboltError("closed", `the connection is closed${detail}`, { cause });
    this.epoch = undefined;
    this.#emit("closed");
  }

  #emit(event: ConnectionEvent): void {
    this.#requests.forEach(({ number, message }) => {
      const failure = this.closure ?? requestFailure(message, event);
      if (failure) this.#take(number)?.reject(failure);
    });
    if (this.closure) this.#timeouts.stop();
    for (const listener of [...this.#listeners]) listener(event);
  }
}

/** The error for an unsafe connection, or for a ringbolt server that is too old. */
function refusalOf(nc: NatsConnection): RingboltError | undefined {
  // Repairing the options here would be too late for the attempts of the first connect.
  if (trustsPlainGreeting(nc as Internals)) return new RingboltError("invalid", PLAIN_GREETING);
  // The greeting of nats-server has no `ringbolt`.
  const { ringbolt = "" } = (nc.info ?? {}) as { ringbolt?: string };
  if (!/^0\.[0-5]\./.test(ringbolt)) return undefined;
  const advice = "upgrade it to 0.6.0 or later first (see docs/operating/upgrade.md)";
  return new RingboltError("unsupported", `${nc.getServer()} reports ringbolt ${ringbolt}; ${advice}`);
}

/** Only a TCP socket is `encrypted`. Over a WebSocket, TLS always precedes the greeting. */
function trustsPlainGreeting({ options = {}, protocol }: Internals): boolean {
  if (options.ignoreClusterUpdates || options.reconnect === false) return false;
  const { version = "", socket } = protocol?.transport ?? {};
  // From version 3.5 on, nats.js ignores the addresses that came before TLS.
  if (!/^3\.[0-4]\./.test(version) || options.tls?.handshakeFirst) return false;
  // There is no socket during a reconnect.
  return socket?.encrypted ?? Boolean(options.tls);
}

/** The error for a request, if the event means that no reply will come. */
export function requestFailure(request: Outgoing, event: ConnectionEvent): Error | undefined {
  const { subject } = request;
  if (event === "disconnected") {
    return new RingboltError("disconnected", `the connection was lost during a request on ${subject}`);
  }
  if (!isDenial(event) || event.operation !== "publish") return undefined;
  return [subject, header(request, "Ringbolt-Result")].includes(event.subject) ? event : undefined;
}

/** Throws if the reply is the server's status instead of an answer. */
export function checkStatus(subject: string, reply: Msg): void {
  const { code: status = 0, description = "" } = headersOf(reply) ?? {};
  if (status < 400) return;
  if (status !== 503) throw new RingboltError("api", `${subject}: ${status} ${description}`, { status });
  if (numberHeader(reply, "Nats-Service-Error-Code") === 502) {
    throw new RingboltError("agent_lost", header(reply, "Nats-Service-Error") ?? "", { status: 502 });
  }
  const advice = header(reply, "Nats-Service-Error");
  const text = `no responders on ${subject}`;
  throw new RingboltError("no_responders", advice ? `${text}: ${advice}` : text, { status });
}
