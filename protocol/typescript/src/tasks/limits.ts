// The limits of a capability, as options, headers and the server's answer.

import { checkBackoff, checkChoice, checkInteger, checkText, DAY } from "../core/checks.js";
import { invalid, PAUSE_MAX } from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import { DURATION_MAX, parseTime } from "../core/headers.js";
import { NANOS_PER_MILLI } from "../core/streams.js";
import { tokenOf } from "./names.js";

export interface QueueLimits {
  /** Sets the attempts per task for the whole queue. A new queue allows 5. */
  attempts?: number | undefined;
  /**
   * Sets, for the whole queue, how long a silent worker keeps a job. In a new queue that is 30 seconds. This
   * does not limit how long a job runs.
   */
  wait?: number | undefined;
  /**
   * Sets, for the whole queue, the delay after a failed attempt, which doubles from `min` to `max`. In a new
   * queue the delays are 1, 5, 25 and 125 seconds.
   */
  backoff?: { min: number; max: number } | undefined;
  /** Sets, for the whole queue, how long an attempt may run. A new queue has no limit, and 0 removes it. */
  attemptTimeout?: number | undefined;
  /** Sets, for the whole queue, whether completed tasks keep their input, state and signals for `inspect`. */
  keep?: boolean | undefined;
}

/** These hold for all workers together. An option that is absent stays as it is, and 0 removes a limit. */
export interface LimitOptions extends QueueLimits {
  /** The most starts in any window of a length, such as `100/1m`. */
  rate?: string | 0 | undefined;
  /** The most jobs that run at once. */
  concurrency?: number | undefined;
  /** Starts nothing for so many milliseconds. 0 ends a pause. */
  pause?: number | undefined;
  tenantRate?: string | 0 | undefined;
  tenantConcurrency?: number | undefined;
  /** The most unfinished tasks of a tenant. Further submissions are refused. */
  tenantTasks?: number | undefined;
  /** Sets the three limits above for this tenant alone, instead of for each. By itself, it reads them. */
  tenant?: string | undefined;
}

export const QUEUE_OPTIONS = ["attempts", "wait", "backoff", "attemptTimeout", "keep"] as const;
const TENANT_OPTIONS = ["tenantRate", "tenantConcurrency", "tenantTasks"] as const;
export const LIMIT_OPTIONS = [
  ...QUEUE_OPTIONS,
  "rate",
  "concurrency",
  "pause",
  ...TENANT_OPTIONS,
  "tenant",
] as const;

export interface TenantLimits {
  rate?: string;
  concurrency?: number;
  tasks?: number;
}

/** A time in which a capability, or one of its tenants, starts no task. */
export interface Pause {
  scope: "capability" | "tenant";
  /** That of `task`, in either scope. Tasks without a tenant pause as one tenant. */
  tenant: string | undefined;
  until: Date | undefined;
  /** The id of the task whose handler has asked for the pause, unless `configure` has. */
  task: string | undefined;
  error: string | undefined;
}

/** The limits in effect. */
export interface Limits {
  attempts: number;
  wait: number;
  attemptTimeout: number | undefined;
  rate: string | undefined;
  concurrency: number | undefined;
  keep: boolean;
  pausedUntil: Date | undefined;
  /** Up to 100. */
  pauses: Pause[];
  /** Those of each tenant that has none of its own. */
  tenant: TenantLimits;
  /** Among many, only some. The one that the request names is never left out. */
  tenants: Record<string, TenantLimits>;
}

interface LimitsJson extends Partial<Pick<Limits, "rate" | "concurrency" | "tenant" | "tenants">> {
  attempts: number;
  ack_wait: number;
  timeout?: number;
  keep?: boolean;
  paused_until?: string;
  pauses?: (Omit<Pause, "until"> & { until?: string })[];
}

export function queueHeaders({
  attempts,
  wait,
  backoff,
  attemptTimeout,
  keep,
}: QueueLimits): OutgoingHeaders {
  checkChoice("keep", keep, [true, false]);
  checkInteger("attempts", attempts, 1, 100);
  checkInteger("wait, in milliseconds,", wait, 1000, DAY);
  checkInteger("attemptTimeout", attemptTimeout, 0, DURATION_MAX);
  checkBackoff(backoff);
  return new OutgoingHeaders()
    .put("Task-Attempts", attempts?.toString())
    .put("Task-Backoff", backoff && `${backoff.min}ms..${backoff.max}ms`)
    .put("Task-Keep", keep?.toString())
    .putDuration("Task-Ack-Wait", wait)
    .putDuration("Task-Timeout", attemptTimeout);
}

export function limitHeaders(options: LimitOptions): OutgoingHeaders {
  checkInteger("pause", options.pause, 0, PAUSE_MAX);
  for (const name of ["concurrency", "tenantConcurrency", "tenantTasks"] as const) {
    checkInteger(name, options[name], 0, Number.MAX_SAFE_INTEGER);
  }
  for (const name of ["rate", "tenantRate"] as const) {
    checkText(name, String(options[name] ?? 0), /^(0|\d+\/[\w.]+)$/, "0, or starts per time such as 100/1m");
  }
  const given = LIMIT_OPTIONS.filter((name) => name !== "tenant" && options[name] !== undefined);
  const limitsTenants = TENANT_OPTIONS.some((name) => options[name] !== undefined);
  if (options.tenant !== undefined && given.length > 0 && !limitsTenants) {
    throw invalid(`the option tenant needs one of ${TENANT_OPTIONS.join(", ")}`);
  }
  const setsAny = given.some((name) => name !== "pause" || options.pause);
  return queueHeaders(options)
    .put("Task-Create", setsAny ? undefined : "false")
    .put("Task-Rate", options.rate?.toString())
    .put("Task-Concurrency", options.concurrency?.toString())
    .putDuration("Task-Pause", options.pause)
    .put("Task-Tenant", tokenOf("tenant", options.tenant))
    .put("Task-Tenant-Rate", options.tenantRate?.toString())
    .put("Task-Tenant-Concurrency", options.tenantConcurrency?.toString())
    .put("Task-Tenant-Tasks", options.tenantTasks?.toString());
}

export function parseLimits(json: LimitsJson): Limits {
  return {
    attempts: json.attempts,
    wait: json.ack_wait / NANOS_PER_MILLI,
    attemptTimeout: json.timeout ? json.timeout / NANOS_PER_MILLI : undefined,
    rate: json.rate,
    concurrency: json.concurrency,
    keep: json.keep ?? false,
    pausedUntil: parseTime(json.paused_until),
    pauses: (json.pauses ?? []).map(({ scope, tenant, until, task, error }) => ({
      scope,
      tenant,
      until: parseTime(until),
      task,
      error,
    })),
    tenant: json.tenant ?? {},
    tenants: json.tenants ?? {},
  };
}
