// A worker's own backoff for the jobs that it declines. A leader before 0.6.0 has none, and would send such a
// job straight back, without end.

import type { HeaderBlock } from "../core/header-block.js";

const JOBS_MAX = 1024;
const FIRST_DELAY = 100;
const DELAY_MAX = 5000;

export class DeclinedJobs {
  /** The next delay by id, generation and step, oldest first. */
  readonly #delays = new Map<string, number>();

  /** Remembers a job, and returns for how long to hold it. */
  note(job: HeaderBlock): number {
    const name = ["Task-Id", "Task-Generation", "Task-Step"].map((header) => job.get(header)).join(" ");
    const delay = this.#delays.get(name);
    if (delay === undefined) {
      const [oldest = ""] = this.#delays.keys();
      if (this.#delays.size === JOBS_MAX) this.#delays.delete(oldest);
      this.#delays.set(name, FIRST_DELAY);
      return 0;
    }
    if (job.get("Nats-Task-Declined") !== undefined) return 0;
    this.#delays.set(name, Math.min(2 * delay, DELAY_MAX));
    return delay;
  }
}
