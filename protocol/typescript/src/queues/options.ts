// Checks the options of an ack group and writes its queue name. The server's own error names no option.

import { checkBackoff, checkChoice, checkInteger, checkOptions, checkText, DAY } from "../core/checks.js";
import { invalid } from "../core/errors.js";
import type { Codec } from "../core/payload.js";

const COUNT_MAX = 1 << 20;
const BALANCES = ["least", "round-robin", "latency", "adaptive"] as const;

interface CommonOptions<T, R> {
  /** The group's name. Each group on a subject receives every job. */
  group: string;
  /** How long the server leaves a job with a silent worker, 30 s by default. A job may run for longer. */
  wait?: number;
  /** Deliveries per job, including the first. The default is 5. */
  maxDeliveries?: number;
  /** How many jobs can be queued, 65,536 by default. */
  pending?: number;
  /** The longest delay before the first retry, and before any retry. */
  backoff?: { min: number; max: number };
  /** How many different workers must fail a job for it to count as poison. */
  poison?: number;
  /** `false` disables the circuit breakers. */
  breaker?: boolean;
  balance?: (typeof BALANCES)[number];
  /** The encoding of jobs, JSON by default. */
  codec?: Codec<T>;
  /** The encoding of results, JSON by default. */
  resultCodec?: Codec<R>;
}

interface MemoryOptions {
  /** Slots per shard that are kept free for critical jobs. */
  reserve?: number;
  /** Jobs with the same value of this header go to the same worker. */
  key?: string;
}

interface DurableOptions {
  /** The copies of a new group. The default is 3 in a cluster. */
  replicas?: number;
  /** Unacknowledged jobs of all workers together. */
  inflight?: number;
  /** Runs one job at a time for each subject, or for each value of a header. */
  ordered?: "subject" | `header:${string}`;
  /** Replaces the options of an existing group, which may otherwise refuse this worker. */
  update?: boolean;
}

type Without<T> = Partial<Record<keyof T, never>>;

export type QueueOptions<T = unknown, R = unknown> = CommonOptions<T, R> &
  (
    | ({ durable?: false } & MemoryOptions & Without<DurableOptions>)
    | ({ durable: true } & DurableOptions & Without<MemoryOptions>)
  );

const COMMON = [
  "group",
  "durable",
  "wait",
  "maxDeliveries",
  "pending",
  "backoff",
  "poison",
  "breaker",
  "balance",
  "codec",
  "resultCodec",
] as const;
const MEMORY = ["reserve", "key"] as const;
const DURABLE = ["replicas", "inflight", "ordered", "update"] as const;

function check(options: QueueOptions): void {
  checkOptions(options, [...COMMON, ...MEMORY, ...DURABLE]);
  const { durable, backoff, key, ordered } = options;
  for (const name of ["durable", "breaker", "update"] as const) {
    checkChoice(name, options[name], [true, false]);
  }
  for (const name of durable ? MEMORY : DURABLE) {
    if (options[name] === undefined) continue;
    throw invalid(durable ? `a durable group has no option ${name}` : `${name} needs the option durable`);
  }
  if (durable) {
    checkText("group", options.group, /^[^\s\p{Cc};.*>/\\]+$/u, "one word without ; . * > or slashes");
  } else checkText("group", options.group, /^[^\s\p{Cc};]+$/u, "one word without ;");
  checkInteger("wait", options.wait, 1, DAY);
  checkInteger("maxDeliveries", options.maxDeliveries, 1, 65_535);
  checkInteger("pending", options.pending, 1, COUNT_MAX);
  checkInteger("poison", options.poison, 1, 255);
  checkInteger("reserve", options.reserve, 0, COUNT_MAX);
  checkInteger("replicas", options.replicas, 1, 5);
  checkInteger("inflight", options.inflight, 1, COUNT_MAX);
  checkChoice("balance", options.balance, BALANCES);
  checkBackoff(backoff);
  if (key !== undefined) checkText("key", key, /^[!-9<-~]+$/, "the name of a header");
  if (key !== undefined && options.balance) {
    throw invalid("key chooses the worker, so it cannot go with balance");
  }
  if (ordered !== undefined) {
    checkText("ordered", ordered, /^(subject|header:[!-9<-~]+)$/, "subject or header:NAME");
  }
}

/** The queue name, without the options that belong to one subscription. */
export function groupName(options: QueueOptions): string {
  check(options);
  const { wait, backoff, pending, poison, balance, reserve, key, replicas, inflight, ordered } = options;
  const values = {
    wait: wait && `${wait}ms`,
    max: options.maxDeliveries,
    backoff: backoff && `${backoff.min}ms..${backoff.max}ms`,
    breaker: options.breaker === false ? "off" : undefined,
    pending,
    poison,
    balance,
    reserve,
    key,
    replicas,
    inflight,
    ordered,
  };
  let name = `${options.group};ack${options.durable ? ";durable;prefetch=1" : ""}`;
  for (const [option, value] of Object.entries(values)) {
    if (value !== undefined) name += `;${option}=${value}`;
  }
  return name;
}
