// Waits for conditions, with limits that a loaded machine does not reach.

import assert from "node:assert/strict";
import { once } from "node:events";
import { test as nodeTest, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

export { sleep };

export function test(name: string, body: (t: TestContext) => Promise<void>): void {
  void nodeTest(name, { timeout: 180_000 }, body);
}

export async function eventually(check: () => unknown): Promise<void> {
  const end = performance.now() + 60_000;
  while (!(await check())) {
    assert.ok(performance.now() < end, `never true: ${check.toString()}`);
    await sleep(20);
  }
}

export async function aborted(signal: AbortSignal): Promise<void> {
  if (!signal.aborted) await once(signal, "abort");
}

export async function collect<T>(values: AsyncIterable<T>, count = Infinity): Promise<T[]> {
  const found: T[] = [];
  for await (const value of values) {
    if (found.push(value) === count) break;
  }
  return found;
}

/** Holds up handlers until a test opens it. */
export class Gate {
  readonly #controller = new AbortController();
  readonly passed = aborted(this.#controller.signal);

  open(): void {
    this.#controller.abort();
  }
}
