// How inputs, results, states and signals become bytes: unchanged, or through a codec.

import type { Payload } from "@nats-io/nats-core";
import { checkOptions } from "../core/checks.js";
import { describe, invalid, Reject } from "../core/errors.js";
import { type Codec, Content, jsonCodec, toBytes } from "../core/payload.js";
import { markingIncurable } from "./incurable.js";

export interface Format<Sent, Received = Sent> {
  encode(value: Sent): Uint8Array;
  decode(content: Content): Received;
}

/** Each is JSON by default. */
export interface TaskCodecs<Input, Result, State, Signal> {
  codec?: Codec<Input> | undefined;
  resultCodec?: Codec<Result> | undefined;
  stateCodec?: Codec<State> | undefined;
  signalCodec?: Codec<Signal> | undefined;
}

export interface Formats<Input, Result, State, Signal> {
  input: Format<Input>;
  result: Format<Result>;
  state: Format<State>;
  signal: Format<Signal>;
}

const RAW: Format<Payload | undefined, Content> = {
  encode: (payload) => toBytes(payload ?? ""),
  decode: (content) => content,
};

class SignalContent extends Content {
  override json<T = unknown>(): T {
    return markingIncurable("decode the signal", () => super.json<T>());
  }
}

const RAW_SIGNAL: typeof RAW = { ...RAW, decode: ({ data }) => new SignalContent(data) };

export const RAW_FORMATS = { input: RAW, result: RAW, state: RAW, signal: RAW_SIGNAL };

export function formatsOf<Input, Result, State, Signal>(
  codecs: TaskCodecs<Input, Result, State, Signal>,
): Formats<Input, Result, State, Signal> {
  checkOptions(codecs, ["codec", "resultCodec", "stateCodec", "signalCodec"]);
  return {
    input: formatOf(codecs.codec),
    result: formatOf(codecs.resultCodec),
    state: formatOf(codecs.stateCodec),
    signal: formatOf(codecs.signalCodec),
  };
}

function formatOf<T>(codec: Codec<T> | undefined): Format<T> {
  if (codec === undefined) {
    // JSON has no `undefined`, so an empty payload stands for it.
    const json = jsonCodec<T>();
    return {
      encode: (value) => toBytes(value === undefined ? "" : json.encode(value)),
      decode: ({ data }) => (data.length === 0 ? (undefined as T) : json.decode(data)),
    };
  }
  if (typeof codec.encode !== "function" || typeof codec.decode !== "function") {
    throw invalid("a codec must have the functions encode and decode");
  }
  return { encode: (value) => toBytes(codec.encode(value)), decode: ({ data }) => codec.decode(data) };
}

/** Another attempt would get the same bytes, so a failure rejects the task. */
export function decodeOrReject<T>(what: string, format: Format<never, T>, data: Uint8Array): T {
  try {
    return format.decode(new Content(data));
  } catch (cause) {
    throw new Reject(`cannot decode ${what}: ${describe(cause)}`, { cause });
  }
}
