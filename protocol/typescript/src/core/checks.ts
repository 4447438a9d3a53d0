// Checks arguments, also for callers that have no type checker.

import { invalid } from "./errors.js";

export const DAY = 86_400_000;

/** Rejects an option that would otherwise be ignored. */
export function checkOptions<T extends object>(options: T, known: readonly (keyof T & string)[]): void {
  if (Object(options) !== options) throw invalid(`options must be an object with any of ${known.join(", ")}`);
  for (const name of Object.keys(options)) checkChoice("an option", name, known);
}

export function checkChoice(name: string, value: unknown, choices: readonly unknown[]): void {
  if (value !== undefined && !choices.includes(value)) {
    throw invalid(`${name} must be one of ${choices.join(", ")}, not ${JSON.stringify(value)}`);
  }
}

export function checkInteger(name: string, value: number | undefined, least: number, most: number): void {
  if (value !== undefined && !(Number.isInteger(value) && value >= least && value <= most)) {
    throw invalid(`${name} must be a whole number from ${least} to ${most}, not ${value}`);
  }
}

export function checkBackoff(backoff: { min: number; max: number } | undefined): void {
  if (backoff !== undefined) {
    checkOptions(backoff, ["min", "max"]);
    checkInteger("backoff.min", backoff.min || 0, 1, DAY);
    checkInteger("backoff.max", backoff.max || 0, backoff.min, DAY);
  }
}

export function checkText(name: string, value: unknown, form: RegExp, rule: string): void {
  if (typeof value !== "string" || !form.test(value)) {
    throw invalid(`${name} ${JSON.stringify(value)} must be ${rule}`);
  }
}

export function checkToken(name: string, value: unknown): void {
  checkText(name, value, /^[^\s\p{Cc}.*>]+$/u, "one word without '.', '*' or '>'");
}

export function checkPattern(name: string, value: unknown): void {
  checkText(name, value, /^(?:(?!>\.)[^\s.]+\.)*[^\s.]+$/, "words joined by dots, with '>' only at the end");
}

export function checkSubject(name: string, value: string): void {
  checkPattern(name, value);
  if (/(?:^|\.)[*>](?:\.|$)/.test(value)) throw invalid(`${name} ${JSON.stringify(value)} has a wildcard`);
}

export function checkHandler(handler: unknown): void {
  if (typeof handler !== "function") throw invalid(`the handler must be a function, not ${typeof handler}`);
}
