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
  step: number;
  attempt: number;
  worker: string | undefined;
  time: Date | undefined;
  cause: "failed" | "rejected" | "timeout" | "silent" | "disconnected" | "expired";
  /** One line. */
  error: string | undefined;
  /** The stack of the handler's exception, and those of its causes. */
  detail: string | undefined;
}

/** What a delayed or suspended task waits for. The first event wakes it. */
export interface Waiting {
  /** A name, or `*` for any signal. */
  signal: string | undefined;
  children: boolean;
  until: Date | undefined;
  note: string | undefined;
  /** The token with which `answer` reaches this wait for a signal, and no other. */
  question: string | undefined;
  /** When the wait began, unless it was stored before 0.6.0. */
  since?: Date;
}

/** Why a task does not run. */
export interface WaitsFor {
  /** Such as `no_worker`, `no_slot`, `pause`, `rate`, `key`, `backoff`, `declined` or `question`. */
  cause: string;
  /** The cause in words. */
  text: string;
  /** Whose pause or limit it is. */
  scope: "capability" | "tenant" | undefined;
  /** When the cause ends, if that is known. */
  until: Date | undefined;
  /** For `no_worker`, the nearest capability that has a worker. Only a read without a capability gets it. */
  similar: string | undefined;
}

/** Why a task cannot start. */
export interface Blocked {
  /** The key that the holder has. Without one, the holder awaits children in a slot that they need. */
  key: string | undefined;
  /** The id of a task. */
  holder: string;
  /** The wait is circular, so it ends only with a cancellation, a timeout or a deadline. */
  deadlock: boolean;
}

/** When and where an attempt started. */
export type Attempt = Pick<AttemptError, "step" | "attempt" | "worker" | "time">;

export interface TaskStatus {
  id: string;
  capability: string | undefined;
  state: TaskState;
  /** Counts from 1, and rises with each `retry`. */
  generation: number;
  tenant: string | undefined;
  /** The id of the task that spawned this one. */
  parent: string | undefined;
  /** Counts from 1, and rises with each suspension. */
  step: number;
  /** How many tasks this one has spawned. */
  children: number;
  /** Present while a `submitted` task is delayed, or a `working` one is suspended. */
  waiting: Waiting | undefined;
  blocked: Blocked | undefined;
  /** Why the task does not run. */
  waitsFor?: WaitsFor;
  /** The names of the signals that no suspension has taken yet. */
  signals: string[];
  attempts: Attempt[];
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

export interface StatusJson extends Json<
  Omit<TaskStatus, "errors" | "attempts" | "waiting" | "blocked" | "waitsFor">
> {
  id: string;
  state: TaskState;
  errors?: Json<AttemptError>[];
  attempts?: Json<Attempt>[];
  waiting?: Json<Waiting>;
  blocked?: Json<Blocked>;
  waits_for?: Json<WaitsFor>;
}

export function parseStatus(json: StatusJson): TaskStatus {
  return {
    id: json.id,
    capability: json.capability,
    state: json.state,
    generation: json.generation ?? 1,
    tenant: json.tenant,
    parent: json.parent,
    step: json.step ?? 1,
    children: json.children ?? 0,
    waiting: json.waiting && parseWaiting(json.waiting),
    blocked: json.blocked && parseBlocked(json.blocked),
    ...(json.waits_for && { waitsFor: parseWaitsFor(json.waits_for) }),
    signals: json.signals ?? [],
    attempts: json.attempts?.map(parseAttempt) ?? [],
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

function parseWaiting({ signal, children = false, until, note, question, since }: Json<Waiting>): Waiting {
  return {
    signal,
    children,
    until: parseTime(until),
    note,
    question,
    ...(since && { since: parseTime(since) }),
  };
}

function parseWaitsFor({ cause = "", text = "", scope, until, similar }: Json<WaitsFor>): WaitsFor {
  return { cause, text, scope, until: parseTime(until), similar };
}

function parseBlocked({ key, holder = "", deadlock = false }: Json<Blocked>): Blocked {
  return { key, holder, deadlock };
}

function parseAttempt({ step = 1, attempt = 0, worker, time }: Json<Attempt>): Attempt {
  return { step, attempt, worker, time: parseTime(time) };
}

function parseError(json: Json<AttemptError>): AttemptError {
  const { generation = 1, cause = "failed", error, detail } = json;
  return { generation, ...parseAttempt(json), cause, error, detail };
}
