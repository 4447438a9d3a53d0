// One attempt at a task, as its handler sees it.

import type { MsgHdrs, Payload } from "@nats-io/nats-core";
import type { Connection } from "../core/connection.js";
import type { HeaderBlock } from "../core/header-block.js";
import { buildHeaders, parseHeaders, parsePriority, parseTime, type Priority } from "../core/headers.js";
import { Content, toBytes } from "../core/payload.js";
import type { Delivery } from "../workers/delivery.js";
import { isReservedHeader, Name } from "./names.js";

/** An attempt at a task, with the task's input as its content. */
export class Job extends Content {
  /** The id of the task. */
  readonly id: string;
  readonly key: string | undefined;
  /** Counts from 1. An earlier attempt may have done some or all of the work. */
  readonly attempt: number;
  readonly priority: Priority;
  readonly deadline: Date | undefined;
  readonly #connection: Connection;
  readonly #name: Name;
  readonly #delivery: Delivery;
  readonly #block: HeaderBlock;
  #headers: MsgHdrs | undefined;

  constructor(connection: Connection, name: Name, data: Uint8Array, block: HeaderBlock, delivery: Delivery) {
    super(data);
    const { key } = delivery.assignment;
    this.id = name.text;
    this.key = key && (Name.fromToken(key)?.text ?? key);
    this.attempt = delivery.attempt;
    this.priority = parsePriority(block.get("Ringbolt-Priority"));
    this.deadline = parseTime(block.get("Ringbolt-Deadline"));
    this.#block = block;
    this.#connection = connection;
    this.#name = name;
    this.#delivery = delivery;
  }

  /** The headers that the task was submitted with. */
  get headers(): MsgHdrs {
    if (!this.#headers) {
      this.#headers = parseHeaders(this.#block.text);
      for (const name of this.#headers.keys().filter(isReservedHeader)) this.#headers.delete(name);
    }
    return this.#headers;
  }

  /** How many milliseconds this attempt may run in all, if there is a limit. */
  get attemptTimeout(): number | undefined {
    return this.#delivery.assignment.timeout;
  }

  /**
   * Aborts when the outcome no longer counts: the task was canceled, has expired or was finished elsewhere,
   * the attempt has timed out, the connection is closed, or the job has a key and may be with another worker.
   */
  get signal(): AbortSignal {
    return this.#delivery.signal;
  }

  /** The same as `signal.aborted`. */
  get canceled(): boolean {
    return this.#delivery.isCanceled();
  }

  /** Sends a report to those who are watching the task now. It never waits. */
  progress(report: Payload): void {
    const data = toBytes(report);
    if (this.#connection.epoch === undefined || this.#connection.isClosing) return;
    const headers = buildHeaders({ "Task-Attempt": String(this.attempt) });
    this.#connection.publish({ subject: this.#name.event("progress"), data, headers });
  }
}
