// Errors that each attempt would get again. A handler may catch one, and otherwise its task is rejected.

import { describe, linksOf, Reject, verdictOf } from "../core/errors.js";

const failedActions = new WeakMap<object, string>();

/** The handler gets the error unchanged. */
export function markingIncurable<T>(action: string, perform: () => T): T {
  try {
    return perform();
  } catch (error) {
    if (typeof error === "object" && error) failedActions.set(error, action);
    throw error;
  }
}

/** What a handler's exception means for its task. */
export function rejectingIncurable(cause: unknown): unknown {
  const incurable = linksOf(cause).find((link) => failedActions.has(link as object));
  if (!incurable || verdictOf(cause)) return cause;
  return new Reject(`cannot ${failedActions.get(incurable)}: ${describe(incurable)}`, { cause });
}
