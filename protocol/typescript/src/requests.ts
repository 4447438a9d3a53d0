// Requests with one reply or several.

import type { Msg, Payload } from "@nats-io/nats-core";
import { checkInteger, checkSubject } from "./core/checks.js";
import { checkStatus, type Connection, requestFailure } from "./core/connection.js";
import { type Feed, openFeed } from "./core/feed.js";
import {
  buildHeaders,
  type Deadline,
  DURATION_MAX,
  header,
  MESSAGE_OPTIONS,
  type MessageOptions,
} from "./core/headers.js";
import { Mailbox } from "./core/mailbox.js";
import { toBytes } from "./core/payload.js";
import {
  after,
  bounded,
  type Limit,
  limitOf,
  REQUEST_TIMEOUT,
  timeLeft,
  type WaitOptions,
} from "./core/time.js";

/** The default timeout is 10 seconds. */
export interface RequestOptions extends Omit<MessageOptions, "deadline">, WaitOptions {
  /** The default is the end of the timeout. Pass `false` if this host's clock differs from the server's. */
  deadline?: Deadline | false | undefined;
}

export interface GatherOptions extends RequestOptions {
  /** How many replies to collect. The default is all that arrive within the timeout. */
  count?: number | undefined;
}

export function withDeadline({
  priority,
  headers,
  deadline,
  timeout = REQUEST_TIMEOUT,
}: RequestOptions): MessageOptions {
  deadline ??= timeout <= DURATION_MAX && timeout;
  return { priority, headers, deadline: deadline === false ? undefined : deadline };
}

export async function request(
  connection: Connection,
  subject: string,
  data: Payload,
  options: RequestOptions,
): Promise<Msg> {
  const limit = bounded(limitOf(options, MESSAGE_OPTIONS));
  checkSubject("subject", subject);
  const headers = buildHeaders({}, withDeadline(options));
  return connection.request({ subject, data: toBytes(data), headers }, limit);
}

export function gather(
  connection: Connection,
  subject: string,
  data: Payload,
  options: GatherOptions,
): Feed<Msg> {
  const { end, signal } = bounded(limitOf(options, [...MESSAGE_OPTIONS, "count"]));
  checkSubject("subject", subject);
  checkInteger("count", options.count, 1, 2 ** 32 - 1);
  const headers = buildHeaders({ "Ringbolt-Gather": options.count?.toString() }, withDeadline(options));
  const message = { subject, data: toBytes(data), headers };
  const replies = new Mailbox(connection, connection.newInbox());

  async function open(limit: Limit): Promise<void> {
    if (connection.epoch === undefined) await connection.connected({ ...limit, end });
    connection.publish(message, replies.open().subject);
    const ended = connection.wait<Error | undefined>(
      "replies",
      limit,
      ({ resolve }) => after(timeLeft({ end }), () => resolve(undefined)),
      (event, { resolve }) => {
        const failure = requestFailure(message, event);
        if (failure) resolve(failure);
      },
    );
    void ended.catch(() => connection.closure).then((failure) => replies.close(failure));
  }

  async function* read(limit: Limit): AsyncGenerator<Msg> {
    let count = 0;
    for await (const reply of replies.all(limit)) {
      if (header(reply, "Ringbolt-Gathered") !== undefined) return;
      checkStatus(subject, reply);
      yield reply;
      // A server that cannot track the request sends no marker.
      if (++count === options.count) return;
    }
  }

  return openFeed(replies, { signal }, { open, read });
}
