// The entry point, which wraps a nats.js connection.

import type { Msg, NatsConnection, Payload } from "@nats-io/nats-core";
import { Agents } from "./agents/agents.js";
import { checkHandler, checkOptions, checkSubject } from "./core/checks.js";
import { Connection } from "./core/connection.js";
import { describe, invalid, type Reporter, RingboltError } from "./core/errors.js";
import type { Feed } from "./core/feed.js";
import { buildHeaders, MESSAGE_OPTIONS, type MessageOptions } from "./core/headers.js";
import { Outbox } from "./core/outbox.js";
import { toBytes } from "./core/payload.js";
import { limitOf, type WaitOptions } from "./core/time.js";
import { type DeadLetter, followDeadLetters, readDeadLetters } from "./dead-letters.js";
import type { QueueOptions } from "./queues/options.js";
import { Queue } from "./queues/queue.js";
import { gather, type GatherOptions, request, type RequestOptions } from "./requests.js";
import { Tasks } from "./tasks/tasks.js";

export interface BusOptions {
  /** The connection goes to a nats-server that is a leaf node of ringbolt, or in a cluster with it. */
  behindLeaf?: boolean | undefined;
  /**
   * Receives the errors that no call can throw, such as a handler's exception, which is then the `cause`.
   * By default they go to `console.warn`.
   */
  onError?: ((error: Error) => void) | undefined;
}

export interface PublishOptions extends MessageOptions {
  reply?: string | undefined;
}

/** Adds ringbolt's features to a connection, which the caller still owns and closes. */
export function ringbolt(nc: NatsConnection, options: BusOptions = {}): Bus {
  checkOptions(options, ["behindLeaf", "onError"]);
  const { behindLeaf, onError = warn } = options;
  checkHandler(onError);
  if (!("isClosed" in Object(nc))) throw invalid("ringbolt() needs the connection from `await connect(…)`");
  if (nc.isClosed()) throw new RingboltError("closed", "the connection is closed");
  if (nc.info && !("ringbolt" in nc.info) && !behindLeaf) {
    const text = `${nc.getServer()} is not a ringbolt server; pass behindLeaf if it is linked to one`;
    throw new RingboltError("unsupported", text);
  }
  return new Bus(Connection.of(nc), (context, cause) => {
    // An exception of the callback must not interrupt the worker that reports.
    queueMicrotask(() => onError(new Error(`${context}: ${describe(cause)}`, { cause })));
  });
}

/** Logs the error with the stack of its cause, whose text may come from another program. */
function warn({ message, cause }: Error): void {
  console.warn([`ringbolt: ${message}`, ...framesOf(cause)].join("\n"));
}

function framesOf(cause: unknown): string[] {
  try {
    const stack = cause instanceof Error ? cause.stack?.replace(cause.message, "") : undefined;
    return stack?.split("\n").filter((line) => /^ +at \P{Cc}*$/u.test(line)) ?? [];
  } catch {
    // A handler can throw anything, and an exception here would end the process.
    return [];
  }
}

export class Bus {
  readonly tasks: Tasks;
  readonly agents: Agents;
  readonly #connection: Connection;
  readonly #report: Reporter;
  readonly #outbox: Outbox;

  constructor(connection: Connection, report: Reporter) {
    this.tasks = new Tasks(connection, report);
    this.agents = new Agents(connection, report);
    this.#connection = connection;
    this.#report = report;
    this.#outbox = new Outbox(connection, report);
  }

  /** Queues a message, which is delivered at most once. During a reconnect, up to 8 MiB can wait. */
  publish(subject: string, data: Payload = "", options: PublishOptions = {}): void {
    checkOptions(options, [...MESSAGE_OPTIONS, "reply"]);
    checkSubject("subject", subject);
    this.#outbox.publish({ subject, data: toBytes(data), headers: buildHeaders({}, options) }, options.reply);
  }

  /** Sends a request once, and returns the first reply. */
  request(subject: string, data: Payload = "", options: RequestOptions = {}): Promise<Msg> {
    return request(this.#connection, subject, data, options);
  }

  /** Sends a request, and yields its replies until the count or the timeout is reached. */
  gather(subject: string, data: Payload = "", options: GatherOptions = {}): Feed<Msg> {
    return gather(this.#connection, subject, data, options);
  }

  /** Describes a work queue with jobs of type `T` and results of type `R`. This sends nothing. */
  queue<T = unknown, R = void>(subject: string, options: QueueOptions<T, R>): Queue<T, R> {
    return new Queue(this.#connection, this.#report, subject, options);
  }

  /** Yields the dead letters that arise while connected, if their original subject matches the pattern. */
  deadLetters(pattern = ">", options: WaitOptions = {}): Feed<DeadLetter> {
    return followDeadLetters(this.#connection, pattern, limitOf(options));
  }

  /** Yields the stored dead letters, such as those of tasks and durable queues, oldest first, and ends. */
  storedDeadLetters(pattern = ">", options: WaitOptions = {}): AsyncIterable<DeadLetter> {
    return readDeadLetters(this.#connection, pattern, limitOf(options));
  }
}
