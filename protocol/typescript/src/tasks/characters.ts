// Turns chunks into text, also if a character spans several of them.

import { concat } from "../core/payload.js";

/** The most bytes of a character that can precede its last. */
const UNFINISHED_BYTES_MAX = 3;
const NONE = new Uint8Array();

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

export class Characters {
  /** The start of a character that the chunks so far have not finished. */
  unfinished: Uint8Array = NONE;

  /** `isMidway` says that the run has earlier chunks. */
  constructor(private isMidway: boolean) {}

  /** Returns the characters that this chunk finishes. One whose start is missing is left out. */
  add(chunk: Uint8Array): string {
    let data = this.unfinished.length > 0 ? concat([this.unfinished, chunk]) : chunk;
    while (this.isMidway && isContinuation(data[0])) data = data.subarray(1);
    this.isMidway &&= data.length === 0;
    const end = endOfCharacters(data);
    this.unfinished = end < data.length ? data.slice(end) : NONE;
    return decoder.decode(data.subarray(0, end));
  }
}

function isContinuation(byte = 0): boolean {
  return byte >> 6 === 0b10;
}

function endOfCharacters(data: Uint8Array): number {
  for (let back = 1; back <= UNFINISHED_BYTES_MAX; back++) {
    const byte = data.at(-back) ?? 0;
    if (isContinuation(byte)) continue;
    // The leading ones of a first byte count the bytes of its character.
    return back < Math.clz32(~(byte << 24)) ? data.length - back : data.length;
  }
  return data.length;
}
