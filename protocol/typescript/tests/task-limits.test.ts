// Limits, delays, schedules, and changes to many tasks.

import assert from "node:assert/strict";
import { RateLimited, Reject } from "ringbolt";
import { start } from "./support/servers.js";
import { eventually, test } from "./support/waiting.js";

test("limits are set, read and removed", async (t) => {
  const { tasks } = (await start(t)).bus;
  await assert.rejects(tasks.configure("a"), { code: "not_found" });
  await tasks.configure("a", { rate: "100/1s", concurrency: 3, tenantRate: "5/1s", tenantConcurrency: 2 });
  const { rate, concurrency, tenant, tenants } = await tasks.configure("a", { tenant: "é", tenantTasks: 1 });
  assert.deepEqual(
    [rate, concurrency, tenant.rate, tenant.concurrency, tenants.é?.tasks],
    ["100/1s", 3, "5/1s", 2, 1],
  );
  assert.deepEqual((await tasks.configure("a", { tenant: "é" })).tenants, tenants);
  await assert.rejects(tasks.configure("a", { tenant: "é", concurrency: 1 }), { code: "invalid" });
  await tasks.submit("a", "", { tenant: "é" });
  await assert.rejects(tasks.submit("a", "", { tenant: "é" }), { code: "api", message: /tenant/ });
  const removed = await tasks.configure("a", { rate: 0, concurrency: 0 });
  assert.deepEqual([removed.rate, removed.concurrency], [undefined, undefined]);
  for (const wrong of [{ rate: "fast" }, { rate: "1/x" }, { concurrency: -1 }]) {
    await assert.rejects(tasks.configure("a", wrong), { code: "invalid" });
  }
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

test("a schedule can skip its times while its last task is unfinished", async (t) => {
  const { tasks } = (await start(t)).bus;
  const options = { name: "n", cron: "* * * * * *" };
  assert.equal((await tasks.schedule("skips", "", { ...options, overlap: "skip" })).overlap, "skip");
  assert.equal((await tasks.schedule("piles", "", { ...options, overlap: "allow" })).overlap, undefined);
  await eventually(async () => (await tasks.list({ capability: "piles" })).length >= 3);
  assert.equal((await tasks.list({ capability: "skips" })).length, 1);
  await assert.rejects(tasks.schedule("a", "", { ...options, overlap: "no" as never }), { code: "invalid" });
});

test("retryAll skips a child whose parent has moved on, and says why", async (t) => {
  const { tasks } = (await start(t)).bus;
  await tasks.work("card", () => Promise.reject(new Reject("HTTP 502")));
  await tasks.work("order", async (job) => {
    if (job.woken) return "paid by bank";
    await job.spawn("card", "", { name: "card" });
    return job.suspend("", { children: true });
  });
  await tasks.call("order", "", { id: "o" });
  await (await tasks.submit("card", "", { id: "alone" })).wait();
  const { changed, skipped, reasons } = await tasks.retryAll({ capability: "card" });
  assert.deepEqual([changed, skipped], [["alone"], ["o-1-card"]]);
  assert.match(reasons["o-1-card"] ?? "", /parent/);
  assert.equal((await (await tasks.get("o-1-card")).retry()).restarted, true);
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

test("a schedule submits its input with its options, until it is removed", async (t) => {
  const { tasks } = (await start(t)).bus;
  const tick = tasks.define<number[]>("tick");
  const seen: unknown[] = [];
  await tick.work((job) => seen.push([job.input, job.tenant]));
  const { next } = await tick.schedule([1], {
    name: "é 1",
    cron: "* * * * * *",
    timeZone: "UTC",
    tenant: "t",
  });
  assert.ok(next instanceof Date);
  await eventually(() => seen.length >= 2);
  assert.deepEqual(seen[1], [[1], "t"]);
  assert.equal((await tasks.schedules())[0]?.name, "é 1");
  assert.deepEqual(
    [await tasks.unschedule("tick", "é 1"), await tasks.unschedule("tick", "é 1")],
    [true, false],
  );
  assert.deepEqual(await tasks.schedules({ capability: "tick" }), []);
  await assert.rejects(tasks.schedule("tick", "", { name: "n", cron: "often" }), { code: "invalid" });
});

test("retryAll and cancelAll change only the selected tasks, each once", async (t) => {
  const { tasks } = (await start(t)).bus;
  const submitted = await Promise.all(
    Array.from({ length: 300 }, (_, index) => tasks.submit("a", "", { tenant: `t${index % 2}` })),
  );
  const ids = (rest: number): string[] =>
    submitted
      .filter((_, index) => index % 2 === rest)
      .map(({ id }) => id)
      .sort();
  assert.deepEqual((await tasks.cancelAll({ tenant: "t0" })).changed.sort(), ids(0));
  await tasks.work("a", () => Promise.reject(new Reject("always")), { concurrency: 64 });
  await Promise.all(submitted.map((task) => task.wait()));
  assert.deepEqual((await tasks.retryAll({ capability: "a" })).changed.sort(), ids(1));
  await assert.rejects(tasks.cancelAll({ tenant: undefined }), { code: "invalid" });
  await assert.rejects(tasks.retryAll({ state: "completed" }), { code: "invalid" });
});
