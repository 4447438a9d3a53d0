// Compares the client's answers with the patterns of a scenario.

import assert from "node:assert/strict";
import type { Content } from "ringbolt";

/** An answer as JSON, with the names of a scenario. */
export function plain(value: unknown): unknown {
  if (value instanceof Date) return Math.round(Math.abs(Number(value) - Date.now()) / 3_600_000);
  if (Array.isArray(value)) return value.map(plain);
  if (typeof value !== "object" || !value) return value;
  if ("string" in value) return (value as Content).string();
  const snake = (name: string): string => name.replace(/(?<=[a-z])[A-Z]/g, (own) => `_${own.toLowerCase()}`);
  return Object.fromEntries(Object.entries(value).map(([name, member]) => [snake(name), plain(member)]));
}

export function fits(found: unknown, pattern: unknown): boolean {
  if (typeof pattern === "string" && pattern.startsWith("~")) {
    return typeof found === "string" && found.includes(pattern.slice(1));
  }
  if (typeof pattern !== "object" || !pattern) return (found ?? null) === pattern;
  if (typeof found !== "object" || !found) return false;
  const members: Record<string, unknown> = { ...found, length: Object.keys(found).length };
  if (Array.isArray(pattern) && members.length !== pattern.length) return false;
  return Object.entries(pattern).every(([name, own]) => fits(members[name], own));
}

export function check(found: unknown, pattern: unknown): void {
  assert.ok(fits(found, pattern), `expected ${JSON.stringify(pattern)}, found ${JSON.stringify(found)}`);
}
