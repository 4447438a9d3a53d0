// A job of a work queue, as its handler sees it.

import type { Msg, MsgHdrs } from "@nats-io/nats-core";
import { type Priority, priorityOf } from "../core/headers.js";
import type { Delivery } from "../workers/delivery.js";

export class QueueJob<T> {
  readonly subject: string;
  readonly headers: MsgHdrs | undefined;
  /** Counts from 1. An earlier attempt may have done some or all of the work. */
  readonly attempt: number;
  readonly priority: Priority;
  readonly deadline: Date | undefined;
  readonly #delivery: Delivery;

  constructor(
    readonly data: T,
    message: Msg,
    delivery: Delivery,
  ) {
    this.subject = message.subject;
    this.headers = message.headers;
    this.attempt = delivery.attempt;
    this.priority = priorityOf(message);
    this.deadline = delivery.assignment.deadline;
    this.#delivery = delivery;
  }

  /** Aborts when the outcome no longer counts: at the deadline, or when the worker has lost the job. */
  get signal(): AbortSignal {
    return this.#delivery.signal;
  }

  /** The same as `signal.aborted`. */
  get canceled(): boolean {
    return this.#delivery.isCanceled();
  }
}
