// Handlers as programs write them: with wrapped exceptions, odd ones, and any value.

import assert from "node:assert/strict";
import { Decline, jsonCodec, RateLimited, Reject, Retry, ringbolt } from "ringbolt";
import { define, fakeJob } from "ringbolt/testing";
import { start } from "./support/servers.js";
import { test } from "./support/waiting.js";

function throwing(error: unknown): () => never {
  return () => {
    throw error;
  };
}

function wrapped(cause: unknown): Error {
  return new AggregateError([new Error("other"), new Error("the tool has failed", { cause })]);
}

test("a verdict works through causes and aggregates", async (t) => {
  const { bus, errors } = await start(t);
  const verdicts = [new RateLimited(10), new Decline(), new Reject("no")];
  await bus.tasks.work("a", () => throwing(wrapped(verdicts.shift()))(), { attempts: 1 });
  await assert.rejects(bus.tasks.call("a"), { reason: "rejected", error: "no" });
  assert.deepEqual([verdicts, errors], [[], []]);
});

test("the outer verdict wins, and then the strongest", async () => {
  const cases: [unknown, string][] = [
    [new AggregateError([new Retry("", { delay: 1 }), new Decline(), new RateLimited(1)]), "paused"],
    [new AggregateError([new RateLimited(1), wrapped(new Reject())]), "rejected"],
    [new RateLimited(1, { cause: new Reject() }), "paused"],
    [wrapped(new Decline()), "declined"],
  ];
  for (const [error, type] of cases) assert.equal((await fakeJob("a", throwing(error)).run()).type, type);
});

test("an odd exception fails its attempt", async (t) => {
  const { nc } = await start(t);
  const warn = t.mock.method(console, "warn", () => undefined);
  const { tasks } = ringbolt(nc);
  const { proxy, revoke } = Proxy.revocable({}, {});
  revoke();
  const unreadable = (error: Error, name: string): Error =>
    Object.defineProperty(error, name, { get: throwing(proxy) });
  const odd = [
    ...[undefined, Symbol(), 1n, Object.create(null) as unknown, proxy, wrapped(proxy)],
    ...["stack", "cause", "message"].map((name) => unreadable(new Error(), name)),
    unreadable(new RateLimited(1), "delay"),
  ];
  await tasks.work("a", (job) => throwing(odd[job.json<number>()])(), { attempts: 1 });
  for (const index of odd.keys()) {
    await assert.rejects(tasks.call("a", String(index), { timeout: 15_000 }), { reason: "exhausted" });
  }
  assert.equal(warn.mock.callCount(), odd.length);
});

test("a result that JSON would empty rejects its task", async () => {
  const lossy = [new Map([[1, 2]]), new Set([1]), Promise.resolve(1), new Error("a"), /a/, [1].values()];
  const others = [new Uint8Array(1), new ArrayBuffer(1), new Date(NaN), NaN];
  const nested = [...lossy, ...others].map((value) => ({ list: [value] }));
  for (const value of [new Map(), new Set(), ...nested]) {
    const { type, error } = await fakeJob(define("a"), () => value, null).run();
    assert.deepEqual([type, String(error).endsWith("has no form in JSON")], ["rejected", true]);
    assert.throws(() => jsonCodec().encode(value), { code: "invalid" });
  }
  const point = new (class {
    x = 1;
  })();
  const { result } = await fakeJob(define("a"), () => [point, new Date(0), { then: 1 }], null).run();
  assert.deepEqual(result, [{ x: 1 }, "1970-01-01T00:00:00.000Z", { then: 1 }]);
});

test("JSON of another language returns unchanged", async (t) => {
  const { bus } = await start(t);
  await bus.tasks.define("echo").work((job) => job.input);
  const integers = `[9007199254740993,-18446744073709551615,1${"0".repeat(30)},100000000000000000000]`;
  const others = String.raw`"a\" 9007199254740993","\ud83d",0.1234567890123456,1.5e+300`;
  for (const text of ["9007199254740993", `{"__proto__":${integers},"b":[${others}]}`]) {
    assert.equal((await bus.tasks.call("echo", text)).string(), text);
  }
  const result = await bus.tasks.call("echo", integers);
  assert.deepEqual(result.json(), [2n ** 53n + 1n, 1n - 2n ** 64n, 10n ** 30n, 1e20]);
});
