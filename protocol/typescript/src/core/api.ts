// Requests to the JSON APIs of streams and the registry, with retries across reconnects and elections.

import type { Connection, Outgoing } from "./connection.js";
import { API, describe, hasCode, isTransient, isUnavailable, RingboltError } from "./errors.js";
import { ATTEMPT_TIME, bounded, type Limit, REQUEST_TIMEOUT, RETRY_DELAY, timeLeft, within } from "./time.js";

/** "No responders" usually means that there is no such stream, so it is retried only briefly. */
export const NO_RESPONDERS_MAX = 5;

/**
 * - `always`: the request is idempotent, and its last answer is the whole truth.
 * - `write`: an idempotent write. The refusal of one attempt says nothing about an earlier one.
 * - `unapplied`: only after an attempt that certainly had no effect.
 */
export type Retry = "always" | "write" | "unapplied";

interface Reply {
  error?: { code: number; err_code?: number; description: string };
}

export async function call<T>(
  connection: Connection,
  message: Outgoing,
  retry: Retry,
  callerLimit: Limit,
): Promise<T> {
  const limit = bounded(callerLimit);
  let attemptTime = retry === "unapplied" ? Infinity : ATTEMPT_TIME;
  let unanswered: unknown;
  let noResponders = 0;
  for (;;) {
    if (connection.epoch === undefined) await connection.connected(limit);
    try {
      return parse(message.subject, await connection.request(message, within(attemptTime, limit))) as T;
    } catch (error) {
      limit.signal?.throwIfAborted();
      if (isUnavailable(error)) {
        if (!unanswered && hasCode(error, "no_responders")) noResponders++;
      } else if (retry !== "unapplied" && isTransient(error)) {
        unanswered = error;
        attemptTime = Math.min(2 * attemptTime, REQUEST_TIMEOUT);
      } else if (retry === "write" && unanswered) {
        throw uncertain(error);
      } else {
        throw error;
      }
      if (noResponders > NO_RESPONDERS_MAX || timeLeft(limit) <= RETRY_DELAY) throw unanswered ?? error;
    }
    await connection.sleep(RETRY_DELAY, limit);
  }
}

/** The error for a write that was refused after an attempt that may have taken effect. */
export function uncertain(cause: unknown): RingboltError {
  const text = `one attempt got no answer, and the next failed: ${describe(cause)}`;
  return new RingboltError("uncertain", text, { cause });
}

/** Repeats an action for as long as a retry can help. */
export async function persist<T>(
  connection: Connection,
  what: string,
  limit: Limit,
  action: () => Promise<T>,
): Promise<T> {
  for (;;) {
    try {
      return await action();
    } catch (error) {
      if (!isTransient(error)) throw error;
    }
    await connection.sleep(RETRY_DELAY, limit, what);
  }
}

function parse(subject: string, message: { json(): unknown }): Reply {
  let reply: Reply;
  try {
    reply = message.json() as Reply;
    // A missing message is an ordinary answer, and too frequent for the cost of an exception.
    if (!reply.error || reply.error.err_code === API.noMessage) return reply;
  } catch (cause) {
    throw new RingboltError("api", `the reply on ${subject} is not a JSON object`, { cause });
  }
  const { code: status, err_code: apiCode, description } = reply.error;
  throw new RingboltError(status === 404 ? "not_found" : "api", description, { status, apiCode });
}
