// Reads a task's stored output, with one long poll after another.

import { checkText } from "../core/checks.js";
import { OutgoingHeaders } from "../core/header-block.js";
import type { Limit, WaitOptions } from "../core/time.js";
import type { Target } from "./operations.js";
import type { Request, Requester } from "./requester.js";

export interface OutputOptions extends WaitOptions {
  /** Continues after the chunk that had this cursor, also in another program. */
  cursor?: string | undefined;
}

/**
 * - `start` precedes the chunks of an attempt. If it has the step of the one before, that step is repeated.
 * - `chunk` is one `job.write`. A character that spans chunks is in the `text` of the last.
 * - `cut` marks missing output: it was over the task's `limit`, the store was `full`, or it has `expired`.
 */
export type OutputEvent =
  | { type: "start"; generation: number; step: number; attempt: number }
  | { type: "chunk"; data: Uint8Array; text: string; cursor: string }
  | { type: "cut"; reason: "limit" | "full" | "expired" };

export async function* readOutput(
  requester: Requester,
  { id, capability }: Target,
  limit: Limit,
  cursor = "",
): AsyncGenerator<OutputEvent> {
  checkText("the cursor", cursor, /^[!-~]*$/, "that of a chunk");
  const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
  const request: Request = {
    verb: "output",
    capability,
    headers: () => new OutgoingHeaders().put("Task-Id", id.token).put("Task-Cursor", cursor || undefined),
    retry: "always",
  };
  let hasGap = false;
  for (;;) {
    const { message, headers } = await requester.require("reading output", request, limit);
    const number = (name: string): number => Number(headers.get(name) ?? 1);
    const lengths = headers.get("Task-Lengths")?.split(",").map(Number) ?? [];
    const next = headers.get("Task-Cursor") ?? cursor;
    const cut = headers.get("Task-Cut");
    const endsInCut = cut === "limit" || cut === "full";
    if (cut === "expired") {
      hasGap = true;
      yield { type: "cut", reason: cut };
    }
    if (headers.get("Task-Chunk") === "0" || (hasGap && lengths.length > 0)) {
      hasGap = false;
      // Drops an unfinished character of the attempt before.
      decoder.decode();
      yield {
        type: "start",
        generation: number("Task-Generation"),
        step: number("Task-Step"),
        attempt: number("Task-Attempt"),
      };
    }
    const [base = "", skipped = 0] = cursor.split("+");
    // A copy, because a view would keep everything alive that arrived with it.
    let rest = new Uint8Array(message.data);
    for (const [index, length] of lengths.entries()) {
      limit.signal?.throwIfAborted();
      const data = rest.subarray(0, length);
      const isLast = index === lengths.length - 1 && !endsInCut;
      const own = isLast ? next : `${base}+${Number(skipped) + index + 1}`;
      rest = rest.subarray(length);
      yield { type: "chunk", data, text: decoder.decode(data, { stream: true }), cursor: own };
    }
    if (endsInCut) yield { type: "cut", reason: cut };
    if (headers.get("Task-State")) return;
    cursor = next;
  }
}
