// One attempt at a task, as its handler sees it.

import type { Msg, Payload } from "@nats-io/nats-core";
import type { Connection } from "../core/connection.js";
import { buildHeaders, deadlineOf, type Priority, priorityOf } from "../core/headers.js";
import { Content, toBytes } from "../core/payload.js";
import type { Delivery } from "../workers/delivery.js";
import { Name } from "./names.js";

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

  constructor(connection: Connection, name: Name, message: Msg, delivery: Delivery) {
    super(message.data);
    const { key } = delivery.assignment;
    this.id = name.text;
    this.key = key && (Name.fromToken(key)?.text ?? key);
    this.attempt = delivery.attempt;
    this.priority = priorityOf(message);
    this.deadline = deadlineOf(message);
    this.#connection = connection;
    this.#name = name;
    this.#delivery = delivery;
  }

  /**
   * Aborts when the outcome no longer counts: the task was canceled, has expired or was finished elsewhere,
   * the connection is closed, or the job has a key and may have passed to another worker.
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
