// Extracts the examples of a Markdown page.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { setting } from "./processes.js";

export interface Example {
  source: string;
  output: string;
}

const OPENING = `
import { connect } from "@nats-io/transport-node";
import { ringbolt } from "ringbolt";
const nc = await connect({ servers: "127.0.0.1:4222" });
await using closer = { [Symbol.asyncDispose]: () => nc.close() };
const bus = ringbolt(nc);
`;

/** Each `ts` block is followed by its output. One that does not connect gets `nc` and `bus`. */
export function examplesOf(page: string, address: string): Example[] {
  const text = readFileSync(join(setting("RINGBOLT_CHECKOUT"), page), "utf8");
  const examples = [...text.matchAll(/^```ts\n(.*?)^```\n(?:\n```(?:text|output)\n(.*?)^```)?/gms)];
  assert.ok(examples.length > 0);
  return examples.map(([, body = "", output]) => ({
    source: (body.includes("connect(") ? body : OPENING + body).replace(/127\.0\.0\.1:\d+/g, address),
    output: output ?? assert.fail(`no output follows:\n${body}`),
  }));
}
