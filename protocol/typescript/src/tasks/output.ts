// Reads a task's stored output, with one long poll after another.

import { checkText } from "../core/checks.js";
import { type HeaderBlock, OutgoingHeaders } from "../core/header-block.js";
import { fromHex, toHex } from "../core/payload.js";
import type { Limit, WaitOptions } from "../core/time.js";
import { Characters } from "./characters.js";
import type { Target } from "./operations.js";
import type { Request, Requester } from "./requester.js";

/**
 * That of the server. If its chunk ends within a character, `~` and the start of that character follow, as in
 * the clients of the other languages.
 */
const CURSOR = /^[!-}]*(~([0-9a-f]{2}){1,3})?$/;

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

export async function* readOutput(
  requester: Requester,
  target: Target,
  limit: Limit,
  from = "",
): AsyncGenerator<OutputEvent> {
  checkText("the cursor", from, CURSOR, "that of a chunk");
  const [position = "", unfinished = ""] = from.split("~");
  let cursor = position;
  let characters = new Characters(true);
  characters.add(fromHex(unfinished));
  let hasGap = false;
  for (;;) {
    const { headers, chunks } = await readPage(requester, target, cursor, limit);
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
    }
    const [base = "", skipped = 0] = cursor.split("+");
    for (const [index, data] of chunks.entries()) {
      limit.signal?.throwIfAborted();
      const text = characters.add(data);
      const isLast = index === chunks.length - 1 && !endsInCut;
      let own = isLast ? next : `${base}+${Number(skipped) + index + 1}`;
      if (characters.unfinished.length > 0) own += `~${toHex(characters.unfinished)}`;
      // An empty chunk is no write of a handler, and only begins its run.
      if (data.length > 0) yield { type: "chunk", data, text, cursor: own };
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
  const { message, headers } = await requester.ask(request, limit);
  // A copy, because a view would keep everything alive that arrived with it.
  return { headers, chunks: splitChunks(new Uint8Array(message.data), headers.get("Task-Lengths")) };
}

/** `lengths` is the value of `Task-Lengths`. */
export function splitChunks(data: Uint8Array, lengths: string | undefined): Uint8Array[] {
  let end = 0;
  return lengths?.split(",").map((length) => data.subarray(end, (end += Number(length)))) ?? [];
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
