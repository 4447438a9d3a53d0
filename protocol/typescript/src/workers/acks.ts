// The acknowledgement subject of a job, and the messages that are sent to it.

import type { Msg } from "@nats-io/nats-core";
import type { Outgoing } from "../core/connection.js";
import { describe, Reject } from "../core/errors.js";
import { buildHeaders } from "../core/headers.js";

const PREFIX = "$JS.ACK.";
const RESULT_HEADERS = buildHeaders({ "Ringbolt-Ack": "result" });

export interface AckSubject {
  subject: string;
  attempt: number;
  /** Identifies a durable job across deliveries, even if its group is created again and reuses sequences. */
  job: string;
}

export interface Outcome extends Omit<Outgoing, "subject"> {
  isSuccess: boolean;
}

export function parseAckSubject({ reply }: Msg): AckSubject | undefined {
  if (!reply?.startsWith(PREFIX)) return undefined;
  const tokens = reply.slice(PREFIX.length).split(".");
  // The long form starts with a domain and an account.
  const [attempt, sequence, , stored] = tokens.slice(tokens.length === 7 ? 2 : 4);
  return { subject: reply, attempt: Number(attempt), job: [sequence, stored].join() };
}

export function success(result?: Uint8Array): Outcome {
  return result
    ? { isSuccess: true, data: result, headers: RESULT_HEADERS }
    : { isSuccess: true, data: "+ACK" };
}

/** The JSON form keeps a reason such as "5s" from passing for a delay. */
export function failure(error: unknown, delayNanos?: number): Outcome {
  const reason = describe(error);
  const data =
    error instanceof Reject ? `+TERM ${reason}` : `-NAK ${JSON.stringify({ reason, delay: delayNanos })}`;
  return { isSuccess: false, data };
}
