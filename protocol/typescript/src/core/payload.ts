// Payloads and their encodings.

import type { Payload } from "@nats-io/nats-core";
import { invalid, RingboltError } from "./errors.js";
import { parse, stringify } from "./json.js";

const encoder = new TextEncoder();
const lossyDecoder = new TextDecoder();
const strictDecoder = new TextDecoder("utf-8", { fatal: true });

/** What the handler of a task or a call returns. Nothing stands for an empty payload. */
// eslint-disable-next-line @typescript-eslint/no-invalid-void-type -- A handler needs no return statement.
export type Answer = Payload | void;

/** Converts the jobs or the results of a queue. */
export interface Codec<T> {
  encode(value: T): Payload;
  /** May also validate. A job for which this throws is rejected. */
  decode(data: Uint8Array): T;
}

/** Bytes that were received, with the accessors of a nats.js message. */
export class Content {
  constructor(readonly data: Uint8Array) {}

  string(): string {
    return lossyDecoder.decode(this.data);
  }

  /**
   * Parses the bytes. An integer that a number would change is a `bigint`. The type is the caller's claim,
   * and is not checked.
   */
  json<T = unknown>(): T {
    return decodeJson(this.data) as T;
  }
}

export const textCodec: Codec<string> = {
  encode: (text) => text,
  decode: (data) => strictDecoder.decode(data),
};

export const bytesCodec: Codec<Uint8Array> = { encode: (data) => data, decode: (data) => data };

export function jsonCodec<T>(): Codec<T> {
  return { encode: stringify, decode: (data) => decodeJson(data) as T };
}

function decodeJson(data: Uint8Array): unknown {
  const isEnvelope = data[0] === 0x89 && data[1] === 0x52 && data[2] === 0x42;
  if (isEnvelope || (data[3] === 0 && lossyDecoder.decode(data.subarray(4, 8)) === "RBTM")) {
    throw new RingboltError(
      "unsupported",
      "the payload is a typed message in binary form; send it as JSON without an envelope",
    );
  }
  return parse(strictDecoder.decode(data));
}

export function toBytes(payload: unknown): Uint8Array {
  if (typeof payload === "string") return encoder.encode(payload);
  if (payload instanceof Uint8Array) return payload;
  throw invalid(`a payload must be a string or a Uint8Array, not ${typeof payload}; use JSON.stringify`);
}

export function concat(parts: Uint8Array[]): Uint8Array<ArrayBuffer> {
  const whole = new Uint8Array(parts.reduce((sum, { length }) => sum + length, 0));
  let offset = 0;
  for (const part of parts) {
    whole.set(part, offset);
    offset += part.length;
  }
  return whole;
}

export function toHex(data: Uint8Array): string {
  return Array.from(data, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export function fromHex(digits: string): Uint8Array {
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

export function toBase64(data: Uint8Array): string {
  return btoa(Array.from(data, (byte) => String.fromCharCode(byte)).join(""));
}

export function fromBase64(text: string): Uint8Array {
  const binary = atob(text);
  const bytes = new Uint8Array(binary.length);
  for (let index = 0; index < bytes.length; index++) bytes[index] = binary.charCodeAt(index);
  return bytes;
}
