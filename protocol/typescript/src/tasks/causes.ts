// Finds the children whose failure has ended an attempt. A retry of their parent repeats only those.

import { TaskCanceledError, TaskFailedError } from "../core/errors.js";
import type { Child } from "./children.js";
import { percentEncode } from "./names.js";

/** The server takes no longer list. */
const HEADER_BYTES_MAX = 4096;
/** Enough for all children of a task, each with a few wrappers. It ends a chain that getters make up. */
const LINKS_MAX = 1 << 18;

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
  // The loop also visits what is added during it, and nothing twice.
  const chain = new Set([error]);
  for (const link of chain) {
    if (typeof link !== "object" || !link) continue;
    try {
      const { id, state } = link as Partial<Child>;
      const isFailure = link instanceof TaskFailedError || link instanceof TaskCanceledError;
      const hasFailed = isFailure || state === "failed" || state === "canceled";
      if (hasFailed && typeof id === "string" && /^\P{Cs}+$/u.test(id)) ids.add(id);
      if (chain.size > LINKS_MAX) continue;
      if (link instanceof Error) chain.add(link.cause);
      const members: unknown = link instanceof AggregateError ? link.errors : link;
      if (Array.isArray(members)) members.forEach((member) => chain.add(member));
    } catch {
      // A handler can throw anything, and its attempt must fail nevertheless.
    }
  }
  return ids;
}
