// The types and the arguments of limits, delays and schedules.

import assert from "node:assert/strict";
import { RateLimited } from "ringbolt";
import { start } from "./support/servers.js";
import { eventually, test } from "./support/waiting.js";

test("a worker can set keep, and bad limits and overlaps are refused", async (t) => {
  const { tasks } = (await start(t)).bus;
  await tasks.work("a", () => "", { keep: true });
  const { keep, rate } = await tasks.configure("a", { rate: 0 });
  assert.deepEqual([keep, rate], [true, undefined]);
  for (const wrong of [{ rate: "fast" }, { rate: "1/x" }, { concurrency: -1 }]) {
    await assert.rejects(tasks.configure("a", wrong), { code: "invalid" });
  }
  const options = { name: "n", cron: "@daily" };
  assert.equal((await tasks.schedule("a", "", { ...options, overlap: "allow" })).overlap, undefined);
  await assert.rejects(tasks.schedule("a", "", { ...options, overlap: "no" as never }), { code: "invalid" });
});

test("a pause lasts at most a day, and shows its end and its cause", async (t) => {
  const { bus, errors } = await start(t);
  await bus.tasks.work("a", () => Promise.reject(new RateLimited(Infinity)));
  await bus.tasks.submit("a", "", { id: "é" });
  await eventually(async () => (await bus.tasks.configure("a")).pauses[0]?.task);
  const { pausedUntil: until, pauses } = await bus.tasks.configure("a");
  const pause = { scope: "capability", tenant: undefined, until, task: "é", error: "rate limited" };
  assert.deepEqual([pauses, errors], [[pause], []]);
  assert.equal(new RateLimited(Infinity).delay, 86_400_000);
  assert.throws(() => new RateLimited(NaN), { code: "invalid" });
  assert.throws(() => new RateLimited(1, { tenantOnly: "acme" as never }), { code: "invalid" });
});

test("a delayed task waits for its time", async (t) => {
  const { tasks } = (await start(t)).bus;
  await tasks.work("now", () => String(Date.now()));
  const tomorrow = new Date(Date.now() + 86_400_000);
  await tasks.submit("now", "", { start: tomorrow });
  const before = Date.now();
  assert.ok((await tasks.call("now", "", { delay: 300 })).json<number>() >= before + 250);
  assert.deepEqual((await tasks.list({ state: "delayed" }))[0]?.waiting?.until, tomorrow);
  await assert.rejects(tasks.submit("now", "", { delay: 1, start: tomorrow }), { code: "invalid" });
});

test("a typed schedule submits JSON at each time", async (t) => {
  const tick = (await start(t)).bus.tasks.define<number[]>("tick");
  const seen: unknown[] = [];
  await tick.work((job) => seen.push(job.input));
  assert.ok((await tick.schedule([1], { name: "n", cron: "* * * * * *" })).next instanceof Date);
  await eventually(() => seen.length >= 2);
  assert.deepEqual(seen[1], [1]);
});
