// Reads dead letters, as they arise or from their stream.

import type { MsgHdrs } from "@nats-io/nats-core";
import { checkPattern } from "./core/checks.js";
import type { Connection } from "./core/connection.js";
import type { FailureReason } from "./core/errors.js";
import { type Feed, openFeed } from "./core/feed.js";
import { header, headersOf, numberHeader, timeHeader } from "./core/headers.js";
import { Mailbox } from "./core/mailbox.js";
import { Content } from "./core/payload.js";
import { Streams } from "./core/streams.js";
import type { Limit } from "./core/time.js";

const STREAM = "DEAD_LETTERS";

export type FailureClass = "transient" | "overload" | "permanent" | "poison";

/** A message that will not be delivered again, with its original subject and payload. */
export class DeadLetter extends Content {
  readonly subject: string;
  readonly reason: FailureReason;
  readonly class: FailureClass | undefined;
  readonly deliveries: number;
  /** What the last worker reported. */
  readonly error: string | undefined;
  readonly accepted: Date | undefined;
  readonly headers: MsgHdrs | undefined;

  constructor(message: { subject: string; data: Uint8Array; headers?: MsgHdrs | undefined }) {
    super(message.data);
    const [, reason, ...subject] = message.subject.split(".");
    this.subject = header(message, "Ringbolt-Subject") ?? subject.join(".");
    this.reason = reason as FailureReason;
    this.class = header(message, "Ringbolt-Class") as FailureClass | undefined;
    this.deliveries = numberHeader(message, "Ringbolt-Deliveries");
    this.error = header(message, "Ringbolt-Error");
    this.accepted = timeHeader(message, "Ringbolt-Accepted");
    this.headers = headersOf(message);
  }
}

function subjectOf(pattern: string): string {
  checkPattern("pattern", pattern);
  return `$DLQ.*.${pattern}`;
}

export function followDeadLetters(connection: Connection, pattern: string, limit: Limit): Feed<DeadLetter> {
  const mailbox = new Mailbox(connection, subjectOf(pattern));
  return openFeed(mailbox, limit, {
    async *read(feedLimit) {
      for await (const message of mailbox.all(feedLimit)) yield new DeadLetter(message);
    },
  });
}

export async function* readDeadLetters(
  connection: Connection,
  pattern: string,
  limit: Limit,
): AsyncGenerator<DeadLetter> {
  const subject = subjectOf(pattern);
  const streams = new Streams(connection);
  const last = (await streams.find(STREAM, limit))?.state.last_seq ?? 0;
  for await (const message of streams.scan(STREAM, subject, [1, last], limit)) yield new DeadLetter(message);
}
