// The arguments and the timeouts of deletions, and a spawn whose run is over.

import assert from "node:assert/strict";
import { start } from "./support/servers.js";
import { aborted, Gate, test } from "./support/waiting.js";

test("bad arguments delete and answer nothing", async (t) => {
  const { tasks } = (await start(t)).bus;
  const task = await tasks.submit("a", "", { tenant: "t" });
  const invalid = { code: "invalid" };
  for (const wrong of [undefined, "", "a\r\nb", {}]) {
    await assert.rejects(task.answer(wrong as never), invalid);
  }
  await assert.rejects(task.delete({ cancel: "yes" as never }), invalid);
  await assert.rejects(tasks.deleteTenant("t", { erase: "no" as never }), invalid);
  await assert.rejects(tasks.cancelAll({ tenant: undefined }), invalid);
  for (const empty of ["", null, undefined] as string[]) {
    await assert.rejects(tasks.deleteTenant(empty), invalid);
    await assert.rejects(tasks.get(empty, { capability: "a" }), invalid);
    for (const name of ["state", "capability", "tenant", "parent", "idPrefix"]) {
      const options = { state: "submitted", capability: "a", cancel: true, [name]: empty } as const;
      await assert.rejects(tasks.deleteAll(options), { ...invalid, message: RegExp(name) });
    }
  }
  assert.equal((await task.status()).state, "submitted");
});

test("a deletion outlasts a long search, but not a long wait", async (t) => {
  const { nc, bus } = await start(t, []);
  const now = performance.now.bind(performance);
  let skipped = 0;
  t.mock.method(performance, "now", () => now() + skipped);
  let page: object = { deleted: 0, cursor: "a" };
  let requests = 0;
  // Ten minutes pass, in which the cursor stays the same.
  nc.subscribe("$TASKAPI.delete", {
    callback: (_, request) => {
      skipped += 9000;
      request.respond(JSON.stringify(++requests % 67 === 0 ? { deleted: 1 } : page));
    },
  });
  assert.equal(await bus.tasks.deleteTenant("t"), 1);
  page = { ...page, waiting: "a handler" };
  for (const options of [{}, { timeout: 20_000 }]) {
    await assert.rejects(bus.tasks.deleteTenant("t", options), { code: "timeout", message: /a handler/ });
  }
});

test("a spawn names its run, and stops the handler if that is over", async (t) => {
  const { server, bus } = await start(t);
  const { nc, bus: own } = await server.connect();
  const [started, gate] = [new Gate(), new Gate()];
  // The order to stop is lost, so only the answer to the spawn can tell the handler.
  const subscribe = nc.subscribe.bind(nc);
  nc.subscribe = (subject, options) =>
    subscribe(subject, {
      ...options,
      callback: (error, message) => {
        if (!message.headers?.has("Task-Stop")) return options?.callback?.(error, message);
      },
    });
  let refusal: unknown;
  await own.tasks.work(
    "whole",
    async (job) => {
      if (refusal) return "";
      started.open();
      await gate.passed;
      await job.spawn("part").catch((error: unknown) => (refusal = error));
      return aborted(job.signal);
    },
    { wait: 3_600_000 },
  );
  const task = await bus.tasks.submit("whole");
  await started.passed;
  await task.cancel();
  await task.retry();
  gate.open();
  await task.result();
  assert.match(String(refusal), /the task was canceled/);
  assert.deepEqual(await bus.tasks.list({ capability: "part" }), []);
});
