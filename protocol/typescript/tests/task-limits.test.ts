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
  await tasks.submit("a", "", { tenant: "é" });
  await assert.rejects(tasks.submit("a", "", { tenant: "é" }), { code: "api", message: /tenant/ });
  const removed = await tasks.configure("a", { rate: 0, concurrency: 0 });
  assert.deepEqual([removed.rate, removed.concurrency], [undefined, undefined]);
  for (const wrong of [{ rate: "fast" }, { rate: "1/x" }, { concurrency: -1 }, { tenant: "é" }]) {
    await assert.rejects(tasks.configure("a", wrong), { code: "invalid" });
  }
});

test("RateLimited pauses the capability, and uses no attempt", async (t) => {
  const { bus, errors } = await start(t);
  let runs = 0;
  await bus.tasks.work(
    "a",
    (job) => {
      if (++runs === 1) throw new RateLimited(7 * 86_400_000);
      return String(job.attempt);
    },
    { attempts: 1 },
  );
  const task = await bus.tasks.submit("a");
  await eventually(async () => (await bus.tasks.configure("a")).pausedUntil);
  await assert.rejects(bus.tasks.call("a", "", { timeout: 300 }), { code: "timeout" });
  await bus.tasks.configure("a", { pause: 0 });
  assert.deepEqual([(await task.result({ timeout: 30_000 })).json(), errors], [1, []]);
  assert.equal(new RateLimited(Infinity).delay, 86_400_000);
  assert.throws(() => new RateLimited(NaN), { code: "invalid" });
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
