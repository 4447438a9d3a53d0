// The part of the JetStream API that tasks and durable groups use. Its durations are nanoseconds.

import type { MsgHdrs } from "@nats-io/nats-core";
import { call } from "./api.js";
import type { Connection } from "./connection.js";
import { API, hasApiCode } from "./errors.js";
import { parseHeaders } from "./headers.js";
import { Content, fromBase64 } from "./payload.js";
import type { Limit } from "./time.js";

export const NANOS_PER_MILLI = 1e6;

export interface StreamConfig {
  name: string;
  subjects?: string[];
  num_replicas: number;
  max_age: number;
  max_msgs_per_subject: number;
  discard_new_per_subject?: boolean;
  duplicate_window?: number;
}

export interface StreamInfo {
  config: StreamConfig;
  state: { last_seq: number };
}

export interface ConsumerConfig {
  ack_wait: number;
  metadata?: Record<string, string>;
}

export interface PublishAck {
  seq: number;
  duplicate?: boolean;
}

export interface StoredMessage {
  subject: string;
  sequence: number;
  time: Date;
  headers: MsgHdrs | undefined;
  data: Uint8Array;
}

interface MessageReply {
  message?: { subject: string; seq: number; time: string; hdrs?: string; data?: string };
}

export class Streams {
  constructor(readonly connection: Connection) {}

  /** Sends an idempotent request. */
  ask<T>(operation: string, body: object | undefined, limit: Limit): Promise<T> {
    const request = { subject: `$JS.API.${operation}`, data: body && JSON.stringify(body) };
    return call(this.connection, request, "always", limit);
  }

  info(stream: string, limit: Limit): Promise<StreamInfo> {
    return this.ask(`STREAM.INFO.${stream}`, undefined, limit);
  }

  find(stream: string, limit: Limit): Promise<StreamInfo | undefined> {
    return this.info(stream, limit).catch(allowMissingStream);
  }

  async update(config: StreamConfig, limit: Limit): Promise<void> {
    await this.ask(`STREAM.UPDATE.${config.name}`, config, limit);
  }

  async names(limit: Limit): Promise<string[]> {
    const names: string[] = [];
    for (;;) {
      const page = await this.ask<{ streams: string[] | null }>(
        "STREAM.NAMES",
        { offset: names.length },
        limit,
      );
      if (!page.streams?.length) return names;
      names.push(...page.streams);
    }
  }

  /** The consumer of a durable group's stream. */
  async members(stream: string, limit: Limit): Promise<ConsumerConfig> {
    return (await this.ask<{ config: ConsumerConfig }>(`CONSUMER.INFO.${stream}.members`, undefined, limit))
      .config;
  }

  /** Undefined if there is no such message or stream. */
  async #next(
    stream: string,
    pattern: string,
    first: number,
    limit: Limit,
  ): Promise<StoredMessage | undefined> {
    const selector = { seq: first, next_by_subj: pattern };
    const reply = await this.ask<MessageReply>(`STREAM.MSG.GET.${stream}`, selector, limit).catch(
      allowMissingStream,
    );
    if (!reply?.message) return undefined;
    const { subject, seq, time, hdrs, data } = reply.message;
    const headers = hdrs ? parseHeaders(new Content(fromBase64(hdrs)).string()) : undefined;
    return { subject, sequence: seq, time: new Date(time), headers, data: fromBase64(data ?? "") };
  }

  /** The messages that match a pattern, within an inclusive range of sequences. */
  async *scan(
    stream: string,
    pattern: string,
    [first, last]: [number, number],
    limit: Limit,
  ): AsyncGenerator<StoredMessage> {
    let seq = first;
    while (seq <= last) {
      const message = await this.#next(stream, pattern, seq, limit);
      if (!message || message.sequence > last) return;
      yield message;
      seq = message.sequence + 1;
    }
  }
}

function allowMissingStream(error: unknown): undefined {
  if (!hasApiCode(error, API.noStream)) throw error;
}
