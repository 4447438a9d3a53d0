// Creates and configures the stream of records.

import { checkInteger, DAY } from "../core/checks.js";
import type { Connection } from "../core/connection.js";
import { API, hasApiCode, RingboltError } from "../core/errors.js";
import { NANOS_PER_MILLI, type StreamConfig, type StreamInfo, Streams } from "../core/streams.js";
import type { Limit } from "../core/time.js";
import { EVENTS, QUEUE_STREAMS, RECORDS, STREAM } from "./names.js";

const MAX_AGE = 14 * DAY;
const CLUSTER_REPLICAS = 3;

/** The settings that all tasks of an account share. */
export interface TaskStorage {
  /** On how many nodes tasks are stored. The default is 3 in a cluster, and otherwise 1. */
  replicas: number;
  /** How long states and results are kept, 14 days by default. Half of this is the default deadline. */
  maxAge: number;
}

export function needsStreams(): RingboltError {
  const text =
    "tasks need streams: start the server with --streams-directory, or restore its link to the hub";
  return new RingboltError("unsupported", text);
}

export function tooFewNodes(error: RingboltError): RingboltError {
  return new RingboltError("api", `${error.message}; tasks.setup({ replicas }) chooses fewer`, error);
}

export class Storage {
  readonly #streams: Streams;

  constructor(readonly connection: Connection) {
    this.#streams = new Streams(connection);
  }

  /** Throws if the server has none. */
  get streams(): Streams {
    const { info } = this.connection.nc;
    if (info && "ringbolt" in info && !info.jetstream) throw needsStreams();
    return this.#streams;
  }

  async setup(wanted: Partial<TaskStorage>, limit: Limit): Promise<TaskStorage> {
    checkInteger("replicas", wanted.replicas, 1, 5);
    checkInteger("maxAge", wanted.maxAge, 10_000, 292 * 365 * DAY);
    const found = await this.findOrCreate(wanted, limit);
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
    return { replicas: num_replicas, maxAge: max_age / NANOS_PER_MILLI };
  }

  async findOrCreate(wanted: Partial<TaskStorage>, limit: Limit): Promise<StreamConfig> {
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
      throw tooFewNodes(error);
    }
  }
}
