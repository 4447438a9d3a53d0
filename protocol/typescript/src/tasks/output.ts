// Reads a task's stored output, with one long poll after another.

import { checkText } from "../core/checks.js";
import { type HeaderBlock, OutgoingHeaders } from "../core/header-block.js";
import type { Limit, WaitOptions } from "../core/time.js";
import { Characters, UNFINISHED_BYTES_MAX } from "./characters.js";
import type { Target } from "./operations.js";
import type { Request, Requester } from "./requester.js";

export interface OutputOptions extends WaitOptions {
  /** Continues after the chunk that had this cursor, also in another program. */
  cursor?: string | undefined;
}

/**
 * - `start` precedes the chunks of an attempt. Of the chunks that you have of its step, the first `kept`
 *   remain valid, because a checkpoint followed them. Discard the others. Earlier steps always remain.
 * - `chunk` is one `job.write`. A character that spans chunks is in the `text` of the last.
 * - `cut` marks missing output: it was over the task's `limit`, the store was `full`, or it has `expired`.
 */
export type OutputEvent =
  | { type: "start"; generation: number; step: number; attempt: number; kept: number }
  | { type: "chunk"; data: Uint8Array; text: string; cursor: string }
  | { type: "cut"; reason: "limit" | "full" | "expired" };

/** Consecutive chunks of one run. */
interface Page {
  headers: HeaderBlock;
  chunks: Uint8Array[];
}

type Read = (cursor: string) => Promise<Page>;

/** A cursor of the server, and a number of chunks after it. */
class Position {
  static parse(cursor: string): Position {
    const [base = "", skipped = 0] = cursor.split("+");
    return new Position(base, Number(skipped));
  }

  constructor(
    readonly base: string,
    readonly skipped: number,
  ) {}

  plus(count: number): Position {
    return new Position(this.base, this.skipped + count);
  }

  get cursor(): string {
    return `${this.base}+${this.skipped}`;
  }
}

export async function* readOutput(
  requester: Requester,
  target: Target,
  limit: Limit,
  cursor = "",
): AsyncGenerator<OutputEvent> {
  checkText("the cursor", cursor, /^[!-~]*$/, "that of a chunk");
  const read: Read = (from) => readPage(requester, target, from, limit);
  let characters = new Characters(true);
  let position = Position.parse(cursor);
  let isResuming = cursor !== "";
  let hasGap = false;
  for (;;) {
    const { headers, chunks } = await read(cursor);
    const next = headers.get("Task-Cursor") ?? cursor;
    const cut = headers.get("Task-Cut");
    const endsInCut = cut === "limit" || cut === "full";
    if (cut === "expired") {
      hasGap = true;
      yield { type: "cut", reason: cut };
    }
    const beginsRun = headers.get("Task-Chunk") === "0";
    if (beginsRun || (hasGap && chunks.length > 0)) {
      hasGap = false;
      // Drops an unfinished character of the attempt before.
      characters = new Characters(!beginsRun);
      yield startOf(headers);
    } else if (isResuming && chunks[0] && characters.lacksStartOf(chunks[0])) {
      for (const chunk of await readBefore(read, position)) characters.add(chunk);
    }
    isResuming &&= chunks.length === 0;
    const first = Position.parse(cursor);
    for (const [index, data] of chunks.entries()) {
      limit.signal?.throwIfAborted();
      const text = characters.add(data);
      // Within a character, a cursor counts from before its start, so that `readBefore` can find that.
      const { length: unfinished } = characters.unfinished;
      position = unfinished > data.length ? position.plus(1) : first.plus(index + 1);
      const isNext = index === chunks.length - 1 && !endsInCut && unfinished === 0;
      // An empty chunk is no write of a handler, and only begins its run.
      if (data.length > 0) yield { type: "chunk", data, text, cursor: isNext ? next : position.cursor };
    }
    if (endsInCut) yield { type: "cut", reason: cut };
    if (headers.get("Task-State")) return;
    cursor = next;
  }
}

async function readPage(
  requester: Requester,
  { id, capability }: Target,
  cursor: string,
  limit: Limit,
): Promise<Page> {
  const request: Request = {
    verb: "output",
    capability,
    headers: () => new OutgoingHeaders().put("Task-Id", id.token).put("Task-Cursor", cursor || undefined),
    retry: "always",
  };
  const { message, headers } = await requester.require("reading output", request, limit);
  // A copy, because a view would keep everything alive that arrived with it.
  return { headers, chunks: splitChunks(new Uint8Array(message.data), headers.get("Task-Lengths")) };
}

/** `lengths` is the value of `Task-Lengths`. */
export function splitChunks(data: Uint8Array, lengths: string | undefined): Uint8Array[] {
  let end = 0;
  return lengths?.split(",").map((length) => data.subarray(end, (end += Number(length)))) ?? [];
}

/** The chunks before a position that can hold the start of a character, or none if they are gone. */
async function readBefore(read: Read, position: Position): Promise<Uint8Array[]> {
  const count = Math.min(position.skipped, UNFINISHED_BYTES_MAX);
  const found: Uint8Array[] = [];
  while (found.length < count) {
    const { chunks } = await read(position.plus(found.length - count).cursor);
    if (chunks.length === 0) return [];
    found.push(...chunks.slice(0, count - found.length));
  }
  return found;
}

function startOf(headers: HeaderBlock): OutputEvent {
  const number = (name: string, absent: number): number => Number(headers.get(name) ?? absent);
  return {
    type: "start",
    generation: number("Task-Generation", 1),
    step: number("Task-Step", 1),
    attempt: number("Task-Attempt", 1),
    kept: number("Task-Kept", 0),
  };
}
