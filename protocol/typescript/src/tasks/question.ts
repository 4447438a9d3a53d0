// One wait of a task for a signal, to which an answer belongs.

import { checkText } from "../core/checks.js";
import type { Limit } from "../core/time.js";
import { textOf } from "./names.js";
import type { Operations, Target } from "./operations.js";

export interface Question {
  /** Differs for each wait, also after a retry. It is safe in a URL, and `answer` needs nothing else. */
  token: string;
  /** The name of the signal, or `*` for any. */
  signal: string;
  /** The `note` of the suspension. */
  note: string | undefined;
  /** The step that an answer starts. */
  step: number;
}

export async function awaitQuestion(
  operations: Operations,
  target: Target,
  limit: Limit,
): Promise<Question | undefined> {
  const headers = (await operations.untilAsking(target, limit))?.headers;
  if (!headers) return undefined;
  const note = headers.get("Task-Note");
  return {
    token: headers.get("Task-Question") ?? "",
    signal: textOf(headers.get("Task-Signal")) ?? "*",
    note: note && decodeURIComponent(note),
    step: Number(headers.get("Task-Step")),
  };
}

/** A token may come from a form or a URL. Without one, the server would take an answer for a plain signal. */
export function tokenOfQuestion(question: Question | string): string {
  const token = typeof question === "string" ? question : (Object(question) as Question).token;
  checkText("the question", token, /^[!-~]+$/, "a Question or its token");
  return token;
}
