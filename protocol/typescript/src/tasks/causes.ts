// Finds the children whose failure has ended an attempt. A retry of their parent repeats only those.

import { linksOf, TaskCanceledError, TaskFailedError } from "../core/errors.js";
import type { Child } from "./children.js";
import { percentEncode } from "./names.js";

/** The server takes no longer list. */
const HEADER_BYTES_MAX = 4096;

/** The value of `Nats-Task-Cause`. `listed` is what the handler has last read of its children. */
export function causeHeader(error: unknown, listed: Child[]): string | undefined {
  const ids = failedTasks(error);
  const all = [...ids].map(percentEncode).join(" ");
  if (all.length <= HEADER_BYTES_MAX) return all || undefined;
  const failed = listed.filter(({ state, deleted }) => state === "failed" && !deleted);
  if (failed.length > 0 && failed.every(({ id }) => ids.has(id))) return "*";
  return all.slice(0, Math.max(all.lastIndexOf(" ", HEADER_BYTES_MAX), 0)) || undefined;
}

function failedTasks(error: unknown): Set<string> {
  const ids = new Set<string>();
  for (const link of linksOf(error)) {
    if (typeof link !== "object" || !link) continue;
    try {
      const { id, state } = link as Partial<Child>;
      const isFailure = link instanceof TaskFailedError || link instanceof TaskCanceledError;
      const hasFailed = isFailure || state === "failed" || state === "canceled";
      if (hasFailed && typeof id === "string" && /^\P{Cs}+$/u.test(id)) ids.add(id);
    } catch {
      // A handler can throw anything, and its attempt must fail nevertheless.
    }
  }
  return ids;
}
