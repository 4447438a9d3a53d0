// Timeouts, timers and abort signals.

import { checkOptions } from "./checks.js";
import { invalid, RingboltError } from "./errors.js";

export const REQUEST_TIMEOUT = 10_000;
/** Longer than a server holds a request for a stream without a leader. */
export const ATTEMPT_TIME = 2500;
export const RETRY_DELAY = 100;
/** With a longer delay, `setTimeout` fires at once. */
const TIMER_MAX = 2 ** 31 - 1;

export interface WaitOptions {
  /** Milliseconds after which the call fails with the code `timeout`. */
  timeout?: number | undefined;
  /** Makes the call fail with the signal's reason. */
  signal?: AbortSignal | undefined;
}

/** What ends a call of several steps. Without an `end`, each request has the default timeout. */
export interface Limit {
  /** On the clock of `performance.now()`. */
  readonly end?: number | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** Starts the clock of a call. `others` names the call's remaining options. */
export function limitOf<T extends WaitOptions>(
  options: T,
  others: readonly (keyof T & string)[] = [],
): Limit {
  checkOptions(options, [...others, "timeout", "signal"]);
  const { timeout, signal } = options;
  if (timeout !== undefined && !(typeof timeout === "number" && timeout > 0)) {
    throw invalid(`timeout must be a number of milliseconds above 0, not ${timeout}`);
  }
  signal?.throwIfAborted();
  return { end: timeout === undefined ? undefined : performance.now() + timeout, signal };
}

/** Applies the default timeout. */
export function bounded({ end, signal }: Limit): Limit {
  return { end: end ?? performance.now() + REQUEST_TIMEOUT, signal };
}

export function within(time: number, { end = Infinity, signal }: Limit = {}): Limit {
  return { end: Math.min(end, performance.now() + time), signal };
}

export function timeLeft({ end = Infinity }: Limit): number {
  return end === Infinity ? end : end - performance.now();
}

/** Starts a timer of any length, and returns the function that cancels it. */
export function after(delay: number, action: () => void): () => void {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const start = (left: number): void => {
    if (left > TIMER_MAX) timer = setTimeout(start, TIMER_MAX, left - TIMER_MAX);
    else timer = setTimeout(action, Math.max(0, Math.ceil(left)));
  };
  if (delay !== Infinity) start(delay);
  return () => clearTimeout(timer);
}

const abortActions = new WeakMap<AbortSignal, Set<() => void>>();

function runAbortActions(this: AbortSignal): void {
  for (const action of abortActions.get(this) ?? []) action();
}

/** All waits on a signal share one listener, because Node.js warns of a leak beyond ten. */
export function onAbort(signal: AbortSignal, action: () => void): () => void {
  const actions = abortActions.get(signal) ?? new Set();
  abortActions.set(signal, actions.add(action));
  signal.addEventListener("abort", runAbortActions);
  return () => {
    actions.delete(action);
    if (actions.size === 0) signal.removeEventListener("abort", runAbortActions);
  };
}

export function timedOut(what: string): RingboltError {
  return new RingboltError("timeout", `timed out waiting for ${what}`);
}

export interface Settler<T> {
  resolve: (value: T) => void;
  reject: (reason: unknown) => void;
}

/**
 * A promise that also ends at a limit, and leaves nothing behind. `start` returns its own cleanup, and must
 * not settle the promise before that.
 */
export function limited<T>(
  what: string,
  limit: Limit,
  start: (settler: Settler<T>) => (() => void) | undefined,
): Promise<T> {
  return new Promise<T>((resolve, fail) => {
    const { signal } = limit;
    signal?.throwIfAborted();
    const time = timeLeft(limit);
    if (time <= 0) throw timedOut(what);
    const finish = (): void => {
      cleanUp?.();
      cancelTimer();
      stopListening?.();
    };
    const reject = (reason: unknown): void => {
      finish();
      // eslint-disable-next-line @typescript-eslint/prefer-promise-reject-errors -- A signal has any reason.
      fail(reason);
    };
    const cleanUp = start({
      resolve: (value) => {
        finish();
        resolve(value);
      },
      reject,
    });
    const cancelTimer = after(time, () => reject(timedOut(what)));
    const stopListening = signal && onAbort(signal, () => reject(signal.reason));
  });
}

/** Waits for work that goes on if the limit ends the wait. */
export function until<T>(what: string, limit: Limit, work: Promise<T>): Promise<T> {
  work.catch(ignore);
  return limited(what, limit, ({ resolve, reject }) => void work.then(resolve, reject));
}

export function ignore(): undefined {
  return undefined;
}
