// Creates and configures the queues.

import { DAY } from "../../core/checks.js";
import { DURATION_MAX } from "../../core/headers.js";
import { Mutex } from "../../core/mutex.js";
import { NANOS_PER_MILLI } from "../../core/streams.js";
import type { Limit } from "../../core/time.js";
import type { TaskQueue } from "../names.js";
import type { QueueLimits } from "../limits.js";
import type { Storage } from "../storage.js";

/** How long a handle relies on what it has learned about the streams. */
const CACHE_TIME = 10_000;

interface Settings {
  replicas: number;
  /** The latest deadline. Were a job to outlast its final record, the task could end a second time. */
  lifetime: number;
  expiry: number;
}

export class Queues {
  readonly #declared = new Set<string>();
  /** Concurrent submissions share one lookup. */
  readonly #mutex = new Mutex();
  #settings: Settings | undefined;

  constructor(readonly storage: Storage) {}

  /** Makes sure that the stream of records exists. */
  async settings(limit: Limit): Promise<Settings> {
    return this.#cached() ?? this.#mutex.run(limit, async () => this.#cached() ?? this.#load(limit));
  }

  /** Makes sure that a queue exists, without becoming one of its workers. */
  async declare(queue: TaskQueue, replicas: number, limit: Limit): Promise<void> {
    if (this.#declared.has(queue.capability)) return;
    await this.#mutex.run(limit, async () => {
      if (this.#declared.has(queue.capability)) return;
      await this.storage.connection.declare(queue.subject, groupName(queue, replicas), limit);
      this.#declared.add(queue.capability);
    });
  }

  /**
   * Creates a queue or changes its limits. Returns its wait, and the queue name that describes it, which a
   * member repeats so that the server has no difference to report.
   */
  async configure(
    queue: TaskQueue,
    wanted: QueueLimits,
    limit: Limit,
  ): Promise<{ wait: number; group: string }> {
    this.forget();
    const { replicas } = await this.settings(limit);
    await this.declare(queue, replicas, limit);
    const found = await this.storage.streams.members(queue.stream, limit);
    const ack_wait = wanted.wait === undefined ? found.ack_wait : wanted.wait * NANOS_PER_MILLI;
    const max_deliver = wanted.attempts ?? found.max_deliver;
    if (ack_wait !== found.ack_wait || max_deliver !== found.max_deliver) {
      const body = {
        stream_name: queue.stream,
        config: { ...found, ack_wait, max_deliver },
        action: "update",
      };
      await this.storage.streams.ask(`CONSUMER.CREATE.${queue.stream}.members`, body, limit);
    }
    const pending = (await this.storage.streams.info(queue.stream, limit)).config.max_msgs ?? 0;
    const wait = Math.floor(ack_wait / NANOS_PER_MILLI);
    let group = groupName(queue, replicas);
    // The JetStream API accepts values that no group option can express.
    if (wait >= 1 && wait <= DAY) group += `;wait=${wait}ms`;
    if (max_deliver >= 1 && max_deliver <= 65_535) group += `;max=${max_deliver}`;
    if (pending >= 1 && pending <= 1 << 20) group += `;pending=${pending}`;
    return { wait, group };
  }

  forget(): void {
    this.#settings = undefined;
    this.#declared.clear();
  }

  #cached(): Settings | undefined {
    return this.#settings && performance.now() < this.#settings.expiry ? this.#settings : undefined;
  }

  async #load(limit: Limit): Promise<Settings> {
    const config = await this.storage.findOrCreate({}, limit);
    this.#settings = {
      replicas: Math.max(config.num_replicas, 1),
      lifetime: Math.min(config.max_age / NANOS_PER_MILLI / 2 || Infinity, DURATION_MAX),
      expiry: performance.now() + CACHE_TIME,
    };
    return this.#settings;
  }
}

function groupName({ group }: TaskQueue, replicas: number): string {
  return `${group};ack;durable;ordered=header:Task-Key;prefetch=1;replicas=${replicas}`;
}
