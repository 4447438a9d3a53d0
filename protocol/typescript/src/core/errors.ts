// The errors of the package.

/**
 * - `invalid`: an argument is wrong, or an option unknown.
 * - `unsupported`: the server is not ringbolt, has no streams, is too old or answers with status 501, or a
 *   payload is a binary typed message.
 * - `timeout`, `disconnected`, `uncertain`: there was no reply, but the request may have taken effect.
 * - `no_responders`: no subscriber, agent or group has the subject.
 * - `refused`, `not_found`, `api`: the server refused a subscription or a request. For a request, see
 *   `status` and `apiCode`.
 * - `agent_failed`, `agent_lost`: the agent answered with an error, or went away before it answered.
 * - `failed`, `canceled`: the task has no result.
 * - `buffer_full`: `publish` would have more than 8 MiB waiting for a reconnect, or `job.write` more than
 *   16 MiB.
 * - `slow_consumer`: a loop over dead letters or replies fell 16,384 messages or 64 MiB behind.
 * - `closed`: the connection has closed for good, or has moved to a server that is too old.
 */
export type ErrorCode =
  | "invalid"
  | "unsupported"
  | "timeout"
  | "no_responders"
  | "disconnected"
  | "uncertain"
  | "closed"
  | "refused"
  | "not_found"
  | "api"
  | "agent_failed"
  | "agent_lost"
  | "slow_consumer"
  | "buffer_full"
  | "failed"
  | "canceled";

/** Why a message became a dead letter, or a task failed. */
export type FailureReason = "exhausted" | "expired" | "rejected" | "poison" | "unroutable" | "lost";

/** The status with which the server refuses what the task's state does not allow. */
export const PRECONDITION_FAILED = 412;

/** Receives the errors that no call can throw, such as a handler's exception. */
export type Reporter = (context: string, cause: unknown) => void;

/**
 * Makes `instanceof` accept the errors of every copy of the package. A program has several if a library
 * brings its own, or if it both imports and requires the package.
 */
function share(type: { prototype: object }, name: string): void {
  const mark = Symbol.for(`ringbolt.${name}`);
  Object.defineProperty(type.prototype, mark, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: object, value: unknown): boolean {
      // A program's own subclass inherits this method, and must not match its siblings.
      if (this !== type) return Function.prototype[Symbol.hasInstance].call(this, value);
      return mark in Object(value);
    },
  });
}

/**
 * An error of this package. Errors of nats.js and the reason of a signal pass through unchanged.
 * `instanceof` also recognizes the errors of another copy of the package.
 */
export class RingboltError extends Error {
  override name = "RingboltError";
  readonly code: ErrorCode;
  /** The status that the server or an agent replied with, such as 404. */
  readonly status: number | undefined;
  /** The error code of the JetStream API. */
  readonly apiCode: number | undefined;

  static {
    share(this, "RingboltError");
  }

  constructor(
    code: ErrorCode,
    message: string,
    details: { status?: number; apiCode?: number; cause?: unknown } = {},
  ) {
    super(message, details);
    this.code = code;
    this.status = details.status;
    this.apiCode = details.apiCode;
  }
}

/** A task, or a job of a queue, became a dead letter. */
export class TaskFailedError extends RingboltError {
  override name = "TaskFailedError";

  static {
    share(this, "TaskFailedError");
  }

  constructor(
    readonly reason: FailureReason,
    /** What the last worker reported. */
    readonly error: string | undefined,
    /** The id of the task, whose status has the error of each attempt. */
    readonly id?: string,
  ) {
    super("failed", `the task failed (${reason})${error ? `: ${error}` : ""}`);
  }
}

export class TaskCanceledError extends RingboltError {
  override name = "TaskCanceledError";

  static {
    share(this, "TaskCanceledError");
  }

  constructor(
    /** The id of the task. */
    readonly id?: string,
  ) {
    super("canceled", "the task was canceled");
  }
}

/** An answer was not stored, because its question was answered before, or the task no longer waits for it. */
export class StaleAnswer extends RingboltError {
  override name = "StaleAnswer";

  static {
    share(this, "StaleAnswer");
  }

  constructor(message: string) {
    super("api", message, { status: PRECONDITION_FAILED });
  }
}

/**
 * Thrown by a handler to fail its job without further attempts. A retry of a task repeats only the failed
 * children that the `cause` of its exception names: a child's error, a `Child`, or an array of these.
 * Further causes and the members of an `AggregateError` count too.
 */
export class Reject extends Error {
  override name = "Reject";

  static {
    share(this, "Reject");
  }
}

const RETRY_DELAY_MAX = 365 * 86_400_000;

/** Thrown by a handler to fail its attempt, and to name the time until the next in place of the backoff. */
export class Retry extends Error {
  override name = "Retry";
  /** In milliseconds. */
  readonly delay: number;

  static {
    share(this, "Retry");
  }

  constructor(message: string, options: { delay: number; cause?: unknown }) {
    super(message, options);
    this.delay = options.delay;
    if (!(typeof this.delay === "number" && this.delay >= 0 && this.delay <= RETRY_DELAY_MAX)) {
      const text = `the delay of Retry must be from 0 to ${RETRY_DELAY_MAX} ms, not ${this.delay}`;
      throw new RingboltError("invalid", text, { cause: this });
    }
  }
}

export const PAUSE_MAX = 86_400_000;

/**
 * Thrown by a task's handler after a provider's 429. No worker starts a task of the capability for so many
 * milliseconds, at most a day, and the task loses no attempt. In a work queue it acts as `Retry`.
 */
export class RateLimited extends Retry {
  override name = "RateLimited";
  /** Only the tasks of the job's tenant pause. Those without a tenant count as one tenant. */
  readonly tenantOnly: boolean;

  static {
    share(this, "RateLimited");
  }

  constructor(duration: number, options: { cause?: unknown; tenantOnly?: boolean | undefined } = {}) {
    const { tenantOnly = false } = options;
    if (typeof tenantOnly !== "boolean") throw invalid("tenantOnly of RateLimited must be true or false");
    if (!(typeof duration === "number" && duration >= 0)) {
      throw invalid(`the duration of RateLimited must be 0 or more milliseconds, not ${duration}`);
    }
    super("rate limited", { ...options, delay: Math.min(duration, PAUSE_MAX) });
    this.tenantOnly = tenantOnly;
  }
}

/**
 * Thrown by a task's handler to leave its job to another worker, such as one with a newer handler. The task
 * loses no attempt, and waits with a backoff if every worker declines it.
 * In a work queue it fails the attempt.
 */
export class Decline extends Error {
  override name = "Decline";

  static {
    share(this, "Decline");
  }

  constructor(message = "the worker has declined the job") {
    super(message);
  }
}

/** A handler's way to end an attempt, as opposed to an accident. */
export function isDeliberate(error: unknown): error is Reject | Retry | Decline {
  return error instanceof Reject || error instanceof Retry || error instanceof Decline;
}

/** Enough for all children of a task, each with a few wrappers. It ends a chain that getters make up. */
const LINKS_MAX = 1 << 18;

/** An exception, its causes, and the members of arrays and aggregates among them. */
export function linksOf(error: unknown, isLast: (link: unknown) => boolean = () => false): unknown[] {
  // The loop also visits what is added during it, and nothing twice.
  const chain = new Set([error]);
  const links: unknown[] = [];
  for (const link of chain) {
    try {
      const isError = link instanceof Error;
      links.push(link);
      if (isLast(link) || chain.size > LINKS_MAX) continue;
      if (isError) chain.add(link.cause);
      const members = link instanceof AggregateError ? link.errors : link;
      if (Array.isArray(members)) members.forEach((member) => chain.add(member));
    } catch {
      // A handler can throw anything, and its attempt must fail nevertheless.
    }
  }
  return links;
}

/**
 * The handler's choice, which `Promise.any` or a framework may have wrapped in its own exception. One that
 * has another as its cause overrides that.
 */
export function verdictOf(error: unknown): Reject | Retry | Decline | undefined {
  // The cause of the package's own error can be an invalid `Retry`.
  const links = linksOf(error, (link) => isDeliberate(link) || link instanceof RingboltError);
  const pauses = links.filter((link) => link instanceof RateLimited);
  return (
    links.find((link) => link instanceof Reject) ??
    pauses.sort((one, other) => other.delay - one.delay)[0] ??
    links.find((link) => link instanceof Decline) ??
    links.find((link) => link instanceof Retry)
  );
}

/** Error codes of the JetStream API. */
export const API = {
  noPeers: 10005,
  noLeader: 10008,
  noMessage: 10037,
  nameInUse: 10058,
  noStream: 10059,
  notClustered: 10074,
  offline: 10118,
} as const;

export function invalid(message: string): RingboltError {
  return new RingboltError("invalid", message);
}

export function hasCode(error: unknown, ...codes: ErrorCode[]): boolean {
  return error instanceof RingboltError && codes.includes(error.code);
}

export function hasStatus(error: unknown, status: number): boolean {
  return error instanceof RingboltError && error.status === status;
}

export function hasApiCode(error: unknown, apiCode: number): error is RingboltError {
  return error instanceof RingboltError && error.apiCode === apiCode;
}

/** The request had no effect, and may succeed later. */
export function isUnavailable(error: unknown): boolean {
  if (!(error instanceof RingboltError)) return false;
  if (error.apiCode === API.offline) return true;
  return error.status === 503 && (!error.apiCode || error.apiCode === API.noLeader);
}

export function isTransient(error: unknown): boolean {
  return hasCode(error, "timeout", "disconnected", "uncertain") || isUnavailable(error);
}

/** Compares the name, because the program's transport may have its own copy of the class. */
export function isDenial(error: unknown): error is Error & { operation: string; subject: string } {
  return error instanceof Error && error.name === "PermissionViolationError";
}

/** The refusal of nats.js to send a message above the server's limit. */
export function isTooLarge(error: unknown): boolean {
  return error instanceof Error && error.name === "InvalidArgumentError";
}

/** Anything that can be thrown, as one short line that is safe in a header or a log. */
export function describe(error: unknown): string {
  return oneLine(error, 200);
}

function oneLine(error: unknown, charactersMax: number): string {
  let text: string;
  try {
    const hasText: boolean = error instanceof Error || typeof error !== "object";
    if (isDeliberate(error) || error instanceof RingboltError) text = error.message;
    else text = hasText ? String(error) : JSON.stringify(error);
    return text
      .trim()
      .slice(0, charactersMax)
      .replace(/[\p{Cc}\p{Cs}]/gu, " ");
  } catch {
    return "an exception that has no text";
  }
}

const CAUSES_MAX = 8;
const MESSAGE_CHARACTERS_MAX = 1000;

/** The stacks of an exception and its causes. Long messages are cut, so that the frames and causes fit. */
export function describeFully(error: unknown): string {
  // The loop also visits what is added during it, and nothing twice.
  const chain = new Set([error]);
  const parts: string[] = [];
  for (const link of chain) {
    if (parts.length > CAUSES_MAX) break;
    try {
      if (link instanceof Error && link.cause !== undefined) chain.add(link.cause);
      if (link instanceof AggregateError) link.errors.forEach((inner) => chain.add(inner));
      parts.push(link instanceof Error ? stackOf(link) : oneLine(link, MESSAGE_CHARACTERS_MAX));
    } catch {
      parts.push(describe(link));
    }
  }
  return parts.join("\nCaused by: ");
}

function stackOf(error: Error): string {
  const { stack = "", message } = error;
  // V8 puts the name and the message before the frames, and other engines do not.
  const frames = stack.replace(`: ${message}`, "").replace(/^\w*(\n|$)/, "");
  return `${String(error).slice(0, MESSAGE_CHARACTERS_MAX)}\n${frames}`.trimEnd();
}
