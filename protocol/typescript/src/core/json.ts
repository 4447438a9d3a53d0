// JSON in which a value arrives whole or not at all.
//
// `JSON.stringify` turns a Map or a Promise into `{}` and NaN into `null`, and `JSON.parse` rounds the large
// integers of other languages. Node.js 20 shows a reviver no source text, so those are found in the text.

import { nuid } from "@nats-io/nats-core";
import { invalid } from "./errors.js";

/** Shorter integers are exact as numbers. */
const LONG_DIGITS = /(?:^|[\s,:[-])\d{16}/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
/** Objects of these kinds have content besides their own members. */
const OPAQUE_KIND = /^(Map|Set|Error)$/;
const PLAIN_KIND = /^(Object|Array|Number|String|Boolean)$/;

/** Writes a `bigint` as an integer. */
export function stringify(value: unknown): string {
  let mark: string | undefined;
  const text = JSON.stringify(value, function (this: Record<string, unknown>, name, member: unknown) {
    if (typeof member === "bigint") return `${(mark ??= nuid.next())}${member}`;
    const lost = member === null && this[name] instanceof Date ? "an invalid Date" : describeLoss(member);
    if (lost) throw invalid(`${lost} has no form in JSON`);
    return member;
  });
  return mark === undefined ? text : text.replace(new RegExp(`"${mark}(-?\\d+)"`, "g"), "$1");
}

/** Returns a `bigint` for an integer that a number would send on with other digits. */
export function parse(text: string): unknown {
  const rounded: unknown = JSON.parse(text);
  if (!LONG_DIGITS.test(text)) return rounded;
  const quoted = text.replace(STRING_OR_NUMBER, (token) => (isRounded(token) ? `"${token}"` : token));
  return quoted === text ? rounded : restore(rounded, JSON.parse(quoted));
}

function describeLoss(value: unknown): string | undefined {
  if (typeof value === "number") return Number.isFinite(value) ? undefined : String(value);
  if (typeof value !== "object" || value === null) return undefined;
  if ("then" in value && typeof value.then === "function") return "a Promise";
  const kind = Object.prototype.toString.call(value).slice("[object ".length, -1);
  if (PLAIN_KIND.test(kind)) return undefined;
  const isOpaque = OPAQUE_KIND.test(kind) || ArrayBuffer.isView(value) || Object.keys(value).length === 0;
  return isOpaque ? `a value of type ${kind}` : undefined;
}

function isRounded(token: string): boolean {
  return /^-?\d{16,}$/.test(token) && String(Number(token)) !== token;
}

/** `quoted` is the same value, but with a string for each integer that was rounded. */
function restore(rounded: unknown, quoted: unknown): unknown {
  if (typeof rounded === "number" && typeof quoted === "string") return BigInt(quoted);
  if (typeof rounded !== "object" || rounded === null) return rounded;
  const members = rounded as Record<string, unknown>;
  for (const [name, member] of Object.entries(quoted as object)) {
    members[name] = restore(members[name], member);
  }
  return members;
}
