// The acknowledgement subject of a job, and the messages that are sent to it.

import type { Msg } from "@nats-io/nats-core";
import type { Outgoing } from "../core/connection.js";
import { describe, describeFully, RateLimited, Reject, Retry } from "../core/errors.js";
import { OutgoingHeaders } from "../core/header-block.js";
import { Content, toBytes } from "../core/payload.js";
import { NANOS_PER_MILLI } from "../core/streams.js";

/** Captures the attempt, the sequence and the time. The long form starts with a domain and an account. */
const ACK_SUBJECT = /^\$JS\.ACK\.(?:[^.]*\.[^.]*\.)?[^.]*\.[^.]*\.([^.]*)\.([^.]*)\.[^.]*\.([^.]*)\./;
const RESULT_HEADERS = new OutgoingHeaders().put("Ringbolt-Ack", "result");
const DETAIL_BYTES_MAX = 8 << 10;

/** Only frees the slot of a delivery that the server has stopped. */
export const STOPPED: Outcome = { isSuccess: false, data: "-NAK" };

/** Returns a task's job without using an attempt. */
export const HANDED_BACK: Outcome = {
  ...failure("the worker was closed"),
  headers: new OutgoingHeaders().put("Task-Hand-Back", "true"),
};

/** Asks for another worker too. */
export const DECLINED: Outcome = {
  ...failure("the worker has declined the job"),
  headers: new OutgoingHeaders().put("Task-Hand-Back", "true").put("Nats-Task-Decline", "true"),
};

export interface AckSubject {
  subject: string;
  attempt: number;
  /** Identifies a durable job across deliveries, even if its group is created again and reuses sequences. */
  job: string;
  /** How the server names this delivery when it stops it. */
  delivery: string;
}

export interface Outcome extends Omit<Outgoing, "subject"> {
  isSuccess: boolean;
}

export function parseAckSubject({ reply = "" }: Msg): AckSubject | undefined {
  const match = ACK_SUBJECT.exec(reply);
  if (!match) return undefined;
  const { 1: attempt = "", 2: sequence = "", 3: stored = "" } = match;
  return {
    subject: reply,
    attempt: Number(attempt),
    job: `${sequence}.${stored}`,
    delivery: `${attempt}.${sequence}`,
  };
}

export function success(result?: Uint8Array): Outcome {
  return result
    ? { isSuccess: true, data: result, headers: RESULT_HEADERS }
    : { isSuccess: true, data: "+ACK" };
}

/** The JSON form keeps a reason such as "5s" from passing for a delay. */
export function failure(error: unknown, delayNanos?: number): Outcome {
  const reason = describe(error);
  // A delay of 0 would stand for the backoff.
  const delay = error instanceof Retry ? Math.max(Math.ceil(error.delay), 1) * NANOS_PER_MILLI : delayNanos;
  const data = error instanceof Reject ? `+TERM ${reason}` : `-NAK ${JSON.stringify({ reason, delay })}`;
  return { isSuccess: false, data };
}

/** A failure with the stack and the causes of what was `thrown`, which the server keeps for a task. */
export function detailedFailure(error: unknown, thrown: unknown): Outcome {
  if (error instanceof RateLimited) {
    const headers = new OutgoingHeaders()
      .putDuration("Task-Pause", error.delay || 1)
      .put("Task-Pause-Scope", error.tenantOnly ? "tenant" : undefined);
    return { ...failure(error), headers };
  }
  // The way through UTF-8 also replaces lone surrogates, which cannot be percent-encoded.
  const detail = new Content(toBytes(describeFully(thrown)).subarray(0, DETAIL_BYTES_MAX)).string();
  const encoded = detail.replace(/[^ -$&-~]+/g, encodeURIComponent);
  return { ...failure(error), headers: new OutgoingHeaders().put("Task-Error-Detail", encoded) };
}
