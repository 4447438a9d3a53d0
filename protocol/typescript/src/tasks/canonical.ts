// One spelling for equal JSON inputs, from which the clients of all languages derive a child's name.

import { toBytes } from "../core/payload.js";

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/**
 * Sorts the members of objects, and writes each number as its bits. The input stays as it is unless it is a
 * JSON object or array whose numbers all languages tell apart.
 */
export function canonical(input: Uint8Array): Uint8Array {
  try {
    const text = decoder.decode(input);
    return /^[[{]/.test(text) ? toBytes(spell(JSON.parse(text))) : input;
  } catch {
    return input;
  }
}

function spell(value: unknown): string {
  if (typeof value === "number") {
    if (Math.abs(value) > Number.MAX_SAFE_INTEGER) throw new RangeError("the number may be inexact");
    return `#${new BigUint64Array(Float64Array.of(value).buffer).join()}`;
  }
  if (Array.isArray(value)) return `[${value.map(spell).join()}]`;
  if (typeof value !== "object" || value === null) return JSON.stringify(value);
  const members = Object.entries(value).map(([name, member]) => `${JSON.stringify(name)}:${spell(member)}`);
  return `{${members.sort().join()}}`;
}
