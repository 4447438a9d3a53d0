// Writes and reads ringbolt's headers.

import { headers, type MsgHdrs } from "@nats-io/nats-core";
import { checkChoice } from "./checks.js";
import { invalid } from "./errors.js";

export const PRIORITIES = ["critical", "high", "normal", "low", "background"] as const;
/** About 30 years. A larger number is a timestamp that was mistaken for a duration. */
export const DURATION_MAX = 1e12;

export type Priority = (typeof PRIORITIES)[number];

/** A time, or milliseconds from now. */
export type Deadline = Date | number;

export interface MessageOptions {
  priority?: Priority | undefined;
  /** When the message becomes useless. The server compares this with its own clock. */
  deadline?: Deadline | undefined;
  headers?: MsgHdrs | Record<string, string> | undefined;
}

export const MESSAGE_OPTIONS = ["priority", "deadline", "headers"] as const;

type Fields = Record<string, string | undefined>;

interface WithHeaders {
  readonly headers?: MsgHdrs | undefined;
}

/** Combines the package's fields with the caller's options, whose headers it does not change. */
export function buildHeaders(fields: Fields, options: MessageOptions = {}): MsgHdrs | undefined {
  const { priority = "normal", deadline, headers: given = {} } = options;
  checkChoice("priority", priority, PRIORITIES);
  const built = headers();
  for (const [name, values] of Symbol.iterator in given ? given : Object.entries(given)) {
    for (const value of [values].flat()) built.append(name, value);
  }
  for (const [name, value] of Object.entries(fields)) {
    if (value !== undefined) built.set(name, value);
  }
  if (priority !== "normal") built.set("Ringbolt-Priority", priority);
  if (deadline !== undefined) built.set("Ringbolt-Deadline", toDate(deadline).toISOString());
  return built.keys().length > 0 ? built : undefined;
}

export function toDate(deadline: Deadline): Date {
  if (typeof deadline === "number" && Math.abs(deadline) <= DURATION_MAX) {
    return new Date(Date.now() + deadline);
  }
  if (deadline instanceof Date && deadline.getTime() >= 0 && deadline.getUTCFullYear() < 10_000) {
    return deadline;
  }
  throw invalid(`a deadline must be a valid Date or milliseconds from now, not ${String(deadline)}`);
}

/** In milliseconds. */
export function timeUntil(deadline: Deadline): number {
  const date = toDate(deadline);
  return typeof deadline === "number" ? deadline : date.getTime() - Date.now();
}

/** nats.js parses headers on first use, and throws if a name is not ASCII. */
export function headersOf(message: WithHeaders | undefined): MsgHdrs | undefined {
  try {
    return message?.headers;
  } catch {
    return undefined;
  }
}

/** Parses a stored header block, without the lines that nats.js cannot represent. */
export function parseHeaders(block: string): MsgHdrs {
  const parsed = headers();
  for (const line of block.split("\r\n").slice(1)) {
    const [, name, value = ""] = /^([!-9;-~]+):([^\r\n]*)$/.exec(line) ?? [];
    if (name) parsed.append(name, value);
  }
  return parsed;
}

/** Undefined if the header is absent or empty. */
export function header(message: WithHeaders | undefined, name: string): string | undefined {
  const value = headersOf(message)?.get(name);
  return value === "" ? undefined : value;
}

export function numberHeader(message: WithHeaders | undefined, name: string): number {
  return Number(header(message, name)) || 0;
}

export function timeHeader(message: WithHeaders | undefined, name: string): Date | undefined {
  return parseTime(header(message, name));
}

export function parseTime(text = ""): Date | undefined {
  const time = Date.parse(text);
  return Number.isNaN(time) ? undefined : new Date(time);
}

export function priorityOf(message: WithHeaders): Priority {
  return parsePriority(header(message, "Ringbolt-Priority"));
}

export function parsePriority(value: string | undefined): Priority {
  return PRIORITIES.find((priority) => priority === value) ?? "normal";
}

export function deadlineOf(message: WithHeaders): Date | undefined {
  return timeHeader(message, "Ringbolt-Deadline");
}
