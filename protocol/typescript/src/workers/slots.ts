// Decides when a worker's deliveries run.
//
// The server sends no more jobs than the worker has slots. A delivery waits here only while a job that the
// server has taken back still has its slot, id or key, or if an in-memory group has a larger prefetch. If
// that takes long, the job of a task is handed back.

import { Alarm } from "../core/alarm.js";
import { TransientMap, TransientSet } from "../core/transient.js";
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
  /** Jobs return to their queue instead of starting. */
  #handsBack = false;
  readonly #waiting = new Set<Delivery>();
  /** The deliveries that are running or sending their outcome, by id. */
  readonly #started = new TransientMap<string, Delivery>();
  readonly #runningKeys = new TransientMap<string | undefined, Delivery>();
  readonly #all = new TransientSet<Delivery>();
  readonly #assists = new Alarm<Delivery>(this.#all, (delivery) => delivery.assist());
  /** A stopped handler keeps its slot. One that ran out of time may hang, so its key does not wait for it. */
  readonly #onStop = (delivery: Delivery, reason: string): void => {
    this.#releaseId(delivery);
    if (reason !== "ended") this.#releaseKey(delivery);
    this.#schedule();
  };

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
      if (own?.assignment.id === assignment.id && own.adopt(ack, assignment)) return;
    }
    const delivery = new Delivery(this.context, assignment, ack, this.#onStop);
    this.#all.add(delivery);
    this.#assists.expect(delivery.due);
    if (this.#handsBack) {
      delivery.handBack();
      void this.#finish(delivery, delivery.run());
      return;
    }
    if (this.#waiting.size === 0 && this.#canStart(delivery)) {
      void this.#finish(delivery, this.#run(delivery));
    } else {
      this.#waiting.add(delivery);
    }
    this.#schedule();
    if (this.#waiting.has(delivery)) {
      // A canceled job needs no slot, and must not pile up behind a handler that never returns.
      delivery.signal.addEventListener("abort", () => {
        if (this.#waiting.delete(delivery)) void this.#finish(delivery, delivery.run());
      });
      delivery.limitWait(this.#runningKeys.has(assignment.key));
    }
  }

  /** Hands back the jobs that have not started, and those that still arrive. */
  handBackUnstarted(): void {
    this.#handsBack = true;
    this.#waiting.forEach((delivery) => delivery.handBack());
  }

  forEach(action: (delivery: Delivery) => void): void {
    this.#all.forEach(action);
  }

  dispose(): void {
    this.#assists.stop();
  }

  #releaseId(delivery: Delivery): void {
    const { id } = delivery.assignment;
    if (this.#started.get(id) === delivery) this.#started.delete(id);
  }

  #releaseKey(delivery: Delivery): void {
    const { key } = delivery.assignment;
    if (this.#runningKeys.get(key) === delivery) this.#runningKeys.delete(key);
  }

  #canStart({ assignment: { id, key } }: Delivery): boolean {
    return this.busy < this.concurrency && !this.#started.has(id) && !this.#runningKeys.has(key);
  }

  #schedule(): void {
    for (const delivery of this.#waiting) {
      if (this.busy >= this.concurrency) break;
      if (!this.#canStart(delivery)) continue;
      // A job that this hands back stops waiting at once.
      delivery.endWait();
      if (this.#waiting.delete(delivery)) void this.#finish(delivery, this.#run(delivery));
    }
    this.events.changed();
  }

  async #run(delivery: Delivery): Promise<Outcome> {
    const { id, key } = delivery.assignment;
    this.busy++;
    this.#started.set(id, delivery);
    if (key !== undefined) this.#runningKeys.set(key, delivery);
    try {
      return await delivery.run();
    } finally {
      this.busy--;
      this.#releaseKey(delivery);
      this.#schedule();
    }
  }

  async #finish(delivery: Delivery, outcome: Promise<Outcome>): Promise<void> {
    try {
      await delivery.settle(await outcome);
    } catch (error) {
      this.events.failed(delivery, error);
    }
    delivery.dispose();
    this.#all.delete(delivery);
    this.#releaseId(delivery);
    this.#schedule();
  }
}
