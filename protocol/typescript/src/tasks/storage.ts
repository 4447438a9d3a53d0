// Creates and configures the stream of records and the queues.

import { checkInteger, DAY } from "../core/checks.js";
import type { Connection } from "../core/connection.js";
import { API, hasApiCode, RingboltError } from "../core/errors.js";
import { DURATION_MAX } from "../core/headers.js";
import { Mutex } from "../core/mutex.js";
import { NANOS_PER_MILLI, type StreamConfig, type StreamInfo, Streams } from "../core/streams.js";
import type { Limit } from "../core/time.js";
import { EVENTS, QUEUE_STREAMS, RECORDS, STREAM, type TaskQueue } from "./names.js";

const MAX_AGE = 14 * DAY;
const CLUSTER_REPLICAS = 3;
/** How long a handle relies on what it has learned about the streams. */
const CACHE_TIME = 10_000;

/** The settings that all tasks of an account share. */
export interface TaskStorage {
  /** On how many nodes tasks are stored. The default is 3 in a cluster, and otherwise 1. */
  replicas: number;
  /** How long states and results are kept, 14 days by default. A task expires after half of this at most. */
  maxAge: number;
}

export interface QueueLimits {
  /** Sets the attempts per task for the whole queue. A new queue allows 5. */
  attempts?: number | undefined;
  /**
   * Sets, for the whole queue, how long a silent worker keeps a job. In a new queue that is 30 seconds. This
   * does not limit how long a job runs.
   */
  wait?: number | undefined;
}

interface Settings {
  replicas: number;
  /** The latest deadline. Were a job to outlast its final record, the task could end a second time. */
  lifetime: number;
  expiry: number;
}

export class Storage {
  readonly #streams: Streams;
  readonly #declared = new Set<string>();
  /** Concurrent submissions share one lookup. */
  readonly #mutex = new Mutex();
  #settings: Settings | undefined;

  constructor(readonly connection: Connection) {
    this.#streams = new Streams(connection);
  }

  /** Throws if the server has none. */
  get streams(): Streams {
    const { info } = this.connection.nc;
    if (info && "ringbolt" in info && !info.jetstream) {
      throw new RingboltError("unsupported", "tasks need streams: start the server with --streams-directory");
    }
    return this.#streams;
  }

  async setup(wanted: Partial<TaskStorage>, limit: Limit): Promise<TaskStorage> {
    checkInteger("replicas", wanted.replicas, 1, 5);
    checkInteger("maxAge", wanted.maxAge, 10_000, 292 * 365 * DAY);
    const found = await this.#findOrCreate(wanted, limit);
    const num_replicas = wanted.replicas ?? found.num_replicas;
    const max_age = wanted.maxAge === undefined ? found.max_age : wanted.maxAge * NANOS_PER_MILLI;
    // The queues go first, because a queue with too few replicas refuses new members.
    for (const name of wanted.replicas === undefined ? [] : await this.streams.names(limit)) {
      if (!name.startsWith(QUEUE_STREAMS)) continue;
      const { config } = await this.streams.info(name, limit);
      if (config.num_replicas !== num_replicas) await this.streams.update({ ...config, num_replicas }, limit);
    }
    if (num_replicas !== found.num_replicas || max_age !== found.max_age) {
      const duplicate_window = Math.min(found.duplicate_window ?? 0, max_age);
      await this.streams.update({ ...found, num_replicas, max_age, duplicate_window }, limit);
    }
    this.forget();
    return { replicas: num_replicas, maxAge: max_age / NANOS_PER_MILLI };
  }

  /** Makes sure that the stream of records exists. */
  async settings(limit: Limit): Promise<Settings> {
    return this.#cached() ?? this.#mutex.run(limit, async () => this.#cached() ?? this.#load(limit));
  }

  /** Makes sure that a queue exists, without becoming one of its workers. */
  async declare(queue: TaskQueue, replicas: number, limit: Limit): Promise<void> {
    if (this.#declared.has(queue.capability)) return;
    await this.#mutex.run(limit, async () => {
      if (this.#declared.has(queue.capability)) return;
      await this.connection.declare(queue.subject, queue.name(replicas), limit);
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
    const found = await this.streams.members(queue.stream, limit);
    const ack_wait = wanted.wait === undefined ? found.ack_wait : wanted.wait * NANOS_PER_MILLI;
    const max_deliver = wanted.attempts ?? found.max_deliver;
    if (ack_wait !== found.ack_wait || max_deliver !== found.max_deliver) {
      const body = {
        stream_name: queue.stream,
        config: { ...found, ack_wait, max_deliver },
        action: "update",
      };
      await this.streams.ask(`CONSUMER.CREATE.${queue.stream}.members`, body, limit);
    }
    const pending = (await this.streams.info(queue.stream, limit)).config.max_msgs ?? 0;
    const wait = Math.floor(ack_wait / NANOS_PER_MILLI);
    let group = queue.name(replicas);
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
    const config = await this.#findOrCreate({}, limit);
    this.#settings = {
      replicas: Math.max(config.num_replicas, 1),
      lifetime: Math.min(config.max_age / NANOS_PER_MILLI / 2 || Infinity, DURATION_MAX),
      expiry: performance.now() + CACHE_TIME,
    };
    return this.#settings;
  }

  async #findOrCreate(wanted: Partial<TaskStorage>, limit: Limit): Promise<StreamConfig> {
    const { config } = (await this.streams.find(STREAM, limit)) ?? (await this.#create(wanted, limit));
    if (
      config.max_msgs_per_subject !== 1 ||
      !config.discard_new_per_subject ||
      config.subjects?.join() !== RECORDS
    ) {
      const text = `stream ${STREAM} does not keep the first message of each subject in ${RECORDS}`;
      throw new RingboltError("api", text, { status: 400, apiCode: API.nameInUse });
    }
    return config;
  }

  async #create(wanted: Partial<TaskStorage>, limit: Limit): Promise<StreamInfo> {
    const config = {
      name: STREAM,
      subjects: [RECORDS],
      storage: "file",
      max_msgs_per_subject: 1,
      discard: "new",
      discard_new_per_subject: true,
      max_age: (wanted.maxAge ?? MAX_AGE) * NANOS_PER_MILLI,
      num_replicas: wanted.replicas ?? CLUSTER_REPLICAS,
      republish: { src: RECORDS, dest: EVENTS, headers_only: true },
    };
    try {
      return await this.streams.ask(`STREAM.CREATE.${STREAM}`, config, limit);
    } catch (error) {
      if (hasApiCode(error, API.nameInUse)) return this.streams.info(STREAM, limit);
      if (wanted.replicas === undefined && hasApiCode(error, API.notClustered)) {
        return this.#create({ ...wanted, replicas: 1 }, limit);
      }
      if (!hasApiCode(error, API.noPeers)) throw error;
      throw new RingboltError("api", `${error.message}; tasks.setup({ replicas }) chooses fewer`, error);
    }
  }
}
