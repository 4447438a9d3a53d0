// Headers for the messages of every task. Those of nats.js check and copy all names at each access, which
// would cost more than the rest of a task.

import { type Msg, MsgHdrsImpl } from "@nats-io/nats-core";
import { headersOf } from "./headers.js";

const VERSION = "NATS/1.0";
const POOL_BYTES = 16 << 10;
/** The most bytes that UTF-8 needs for one unit of a string. */
const BYTES_PER_UNIT = 3;

const encoder = new TextEncoder();
const decoder = new TextDecoder();
/** The unused rest of an allocation that many blocks share. */
let pool = new Uint8Array();

/** Headers to send. */
export class OutgoingHeaders extends MsgHdrsImpl {
  /** Sets a header without checking its name or its value. */
  put(name: string, value: string | undefined): this {
    if (value !== undefined) this.headers.set(name, [value]);
    return this;
  }

  putDuration(name: string, millis: number | undefined): this {
    return millis === undefined ? this : this.put(name, `${Math.ceil(millis)}ms`);
  }

  override encode(): Uint8Array {
    const text = this.toString() || `${VERSION}\r\n\r\n`;
    const bytesMax = BYTES_PER_UNIT * text.length;
    if (bytesMax > pool.length) pool = new Uint8Array(Math.max(bytesMax, POOL_BYTES));
    const block = pool.subarray(0, encoder.encodeInto(text, pool).written);
    pool = pool.subarray(block.length);
    return block;
  }
}

/** Where nats.js keeps the bytes of a message. Without these, reading is only slower. */
interface Internals {
  _rdata?: Uint8Array;
  _msg?: { hdr?: number };
}

/** The headers of a received message, searched without being parsed. */
export class HeaderBlock {
  readonly text: string;

  constructor(message: Msg) {
    const { _rdata: bytes, _msg: frame } = message as Internals;
    if (bytes && frame?.hdr !== undefined) {
      this.text = frame.hdr > 0 ? decoder.decode(bytes.subarray(0, frame.hdr)) : "";
      return;
    }
    const parsed = headersOf(message);
    const lines = [...(parsed ?? [])].flatMap(([name, values]) => values.map((value) => `${name}: ${value}`));
    this.text = [`${VERSION} ${parsed?.code ?? 0}`, ...lines, ""].join("\r\n");
  }

  /** The code in the status line, or 0. */
  get status(): number {
    return this.text[VERSION.length] === " " ? Number.parseInt(this.text.slice(VERSION.length)) || 0 : 0;
  }

  /** Undefined if the header is absent or empty. */
  get(name: string): string | undefined {
    const { text } = this;
    for (let start = text.indexOf(name); start >= 0; start = text.indexOf(name, start + 1)) {
      const end = start + name.length;
      if (text[start - 1] === "\n" && text[end] === ":") {
        return text.slice(end + 1, text.indexOf("\r", end)).trim() || undefined;
      }
    }
    return undefined;
  }

  /** Reads a duration that the server wrote, such as `1500ms`. */
  millis(name: string): number | undefined {
    const value = this.get(name);
    return value === undefined ? undefined : Number.parseInt(value) || undefined;
  }
}
