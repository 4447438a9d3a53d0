// What is known about a task, and its JSON form in the server's answers.

import type { FailureReason } from "../core/errors.js";
import { parseTime } from "../core/headers.js";
import { Content, fromBase64 } from "../core/payload.js";

export const STATES = ["submitted", "working", "completed", "failed", "canceled"] as const;

/** A task stays `working` between attempts. The last three states are final. */
export type TaskState = (typeof STATES)[number];

/** Why one attempt had no result. */
export interface AttemptError {
  generation: number;
  attempt: number;
  worker: string | undefined;
  time: Date | undefined;
  cause: "failed" | "rejected" | "timeout" | "silent" | "disconnected" | "expired";
  /** One line. */
  error: string | undefined;
  /** The stack of the handler's exception, and those of its causes. */
  detail: string | undefined;
}

export interface TaskStatus {
  id: string;
  capability: string | undefined;
  state: TaskState;
  /** Counts from 1, and rises with each `retry`. */
  generation: number;
  /** The latest attempt, or 0 before the first. */
  attempt: number;
  /** The name of the worker that started last. */
  worker: string | undefined;
  submitted: Date | undefined;
  deadline: Date | undefined;
  finished: Date | undefined;
  /** Present if the task is completed. */
  result: Content | undefined;
  /** Why the task failed. */
  reason: FailureReason | undefined;
  /** What the last worker of a failed task reported. */
  error: string | undefined;
  /** The attempts that had no result, oldest first. */
  errors: AttemptError[];
}

/** How a task has ended. With neither a result nor a reason, it was canceled. */
export type Ending = Partial<Pick<TaskStatus, "result" | "reason" | "error">>;

type Json<T> = { [K in keyof T]?: NonNullable<T[K]> extends Date | Content ? string : T[K] };

export interface StatusJson extends Json<Omit<TaskStatus, "errors">> {
  id: string;
  state: TaskState;
  errors?: Json<AttemptError>[];
}

export function parseStatus(json: StatusJson): TaskStatus {
  return {
    id: json.id,
    capability: json.capability,
    state: json.state,
    generation: json.generation ?? 1,
    attempt: json.attempt ?? 0,
    worker: json.worker,
    submitted: parseTime(json.submitted),
    deadline: parseTime(json.deadline),
    finished: parseTime(json.finished),
    result: json.state === "completed" ? new Content(fromBase64(json.result ?? "")) : undefined,
    reason: json.reason,
    error: json.error,
    errors: json.errors?.map(parseError) ?? [],
  };
}

function parseError(json: Json<AttemptError>): AttemptError {
  const { generation = 1, attempt = 0, worker, time, cause = "failed", error, detail } = json;
  return { generation, attempt, worker, time: parseTime(time), cause, error, detail };
}
