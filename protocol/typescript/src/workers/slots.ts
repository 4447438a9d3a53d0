// Decides when a worker's deliveries run.
//
// The server sends no more jobs than the worker has slots. A delivery waits here only while a job that the
// server has taken back still has its slot, id or key, or if an in-memory group has a larger prefetch.

import type { AckSubject, Outcome } from "./acks.js";
import { type Assignment, type Context, Delivery } from "./delivery.js";

export interface SlotEvents {
  /** A job has started or ended. */
  changed(): void;
  /** A job has ended without a confirmed outcome. */
  failed(delivery: Delivery, error: unknown): void;
}

export class Slots {
  /** How many handlers are running. */
  busy = 0;
  readonly #waiting = new Set<Delivery>();
  /** The deliveries that are running or sending their outcome, by id. */
  readonly #started = new Map<string, Delivery>();
  readonly #runningKeys = new Set<string | undefined>();
  readonly #all = new Set<Delivery>();

  constructor(
    readonly context: Context,
    readonly concurrency: number,
    readonly events: SlotEvents,
  ) {}

  get isEmpty(): boolean {
    return this.#all.size === 0;
  }

  accept(assignment: Assignment, ack: AckSubject): void {
    for (const own of [this.#started.get(assignment.id), ...this.#waiting]) {
      if (own?.assignment.id === assignment.id && own.adopt(ack)) return;
    }
    const delivery = new Delivery(this.context, assignment, ack);
    this.#all.add(delivery);
    this.#waiting.add(delivery);
    this.#schedule();
    if (this.#waiting.has(delivery)) {
      // A canceled job needs no slot, and must not pile up behind a handler that never returns.
      delivery.signal.addEventListener("abort", () => {
        if (this.#waiting.delete(delivery)) void this.#finish(delivery, delivery.run());
      });
    }
  }

  forEach(action: (delivery: Delivery) => void): void {
    this.#all.forEach(action);
  }

  #schedule(): void {
    for (const delivery of this.#waiting) {
      if (this.busy >= this.concurrency) break;
      const { id, key } = delivery.assignment;
      if (this.#started.has(id) || this.#runningKeys.has(key)) continue;
      this.#waiting.delete(delivery);
      void this.#finish(delivery, this.#run(delivery));
    }
    this.events.changed();
  }

  async #run(delivery: Delivery): Promise<Outcome> {
    const { id, key } = delivery.assignment;
    this.busy++;
    this.#started.set(id, delivery);
    if (key !== undefined) this.#runningKeys.add(key);
    try {
      return await delivery.run();
    } finally {
      this.busy--;
      this.#runningKeys.delete(key);
      this.#schedule();
    }
  }

  async #finish(delivery: Delivery, outcome: Promise<Outcome>): Promise<void> {
    try {
      await delivery.settle(await outcome);
    } catch (error) {
      this.events.failed(delivery, error);
    }
    const { id } = delivery.assignment;
    delivery.dispose();
    this.#all.delete(delivery);
    if (this.#started.get(id) === delivery) this.#started.delete(id);
    this.#schedule();
  }
}
