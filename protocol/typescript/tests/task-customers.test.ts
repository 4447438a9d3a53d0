// Questions, inspection and deletion as a caller sees them.

import assert from "node:assert/strict";
import { headers as natsHeaders, type Msg } from "@nats-io/transport-node";
import type { Job, Suspension } from "ringbolt";
import { start } from "./support/servers.js";
import { aborted, eventually, Gate, test } from "./support/waiting.js";

function askOnce(job: Job): Suspension | string {
  return job.received?.data.string() ?? job.suspend("draft", { signal: "ok", note: "Send é?" });
}

/** Spawns one child of `part`, and waits for a signal. */
async function spawnAndAsk(job: Job): Promise<Suspension | string> {
  if (job.woken) return JSON.stringify(await job.children());
  await (await job.spawn("part", "", { name: "part" })).result();
  return job.suspend("", { signal: "*" });
}

function refuse(request: Msg, status: number, description: string): void {
  const body = JSON.stringify({ error: { code: status, description } });
  request.respond(body, { headers: natsHeaders(status, "Scripted") });
}

test("one list is an inbox of questions, whose tokens are enough to answer", async (t) => {
  const { tasks } = (await start(t)).bus;
  await tasks.work("mail", askOnce);
  await tasks.work("nap", (job) => job.suspend("", { timeout: 3_600_000 }));
  await tasks.submit("nap");
  const task = await tasks.submit("mail");
  await eventually(async () => (await tasks.list({ state: "suspended" })).length === 2);
  const { token } = (await task.question()) ?? assert.fail();
  const inbox = await tasks.list({ state: "asking" });
  assert.deepEqual(
    inbox.map(({ id, waiting }) => [id, waiting?.question, waiting?.note]),
    [[task.id, token, "Send é?"]],
  );
  for (const wrong of [undefined, "", "a\r\nb", {}]) {
    await assert.rejects(task.answer(wrong as never), { code: "invalid" });
  }
  await task.answer(token, "yes", { id: "click" });
  assert.equal(await task.question(), undefined);
  assert.equal((await task.answer(token, "yes", { id: "click" })).state, "completed");
  await assert.rejects(task.answer(token, "no"), { name: "StaleAnswer", status: 412 });
  assert.equal((await task.result()).string(), "yes");
  await assert.rejects((await tasks.submit("idle")).question({ timeout: 100 }), { code: "timeout" });
});

for (const keep of [false, true]) {
  test(`an inspection shows a task's data, ${keep ? "also" : "but not"} after its completion`, async (t) => {
    const { tasks } = (await start(t)).bus;
    await tasks.work("mail", askOnce, { keep });
    assert.equal((await tasks.configure("mail")).keep, keep);
    const headers = { Authorization: "Bearer 7", Note: "n" };
    const task = await tasks.submit("mail", "to Ada", { key: "é", headers });
    const question = (await task.question()) ?? assert.fail();
    const asking = await task.inspect();
    assert.deepEqual(
      [asking.input?.string(), asking.key, asking.headers, asking.checkpoint?.string(), asking.taken],
      ["to Ada", "é", { Authorization: "***", Note: "n" }, "draft", []],
    );
    await task.answer(question, "yes");
    await task.result();
    const { state, input, taken } = await task.inspect();
    assert.deepEqual(
      [state, input?.string(), taken.map(({ name, step, data }) => [name, step, data?.string()])],
      keep ? ["completed", "to Ada", [["ok", 2, "yes"]]] : ["completed", undefined, []],
    );
  });
}

test("the status names the task that holds a key", async (t) => {
  const { tasks } = (await start(t)).bus;
  await tasks.work("mail", askOnce);
  const holder = await tasks.submit("mail", "", { id: "é", key: "k" });
  await holder.question();
  const task = await tasks.submit("mail", "", { key: "k" });
  await eventually(async () => (await task.status()).blocked);
  assert.deepEqual((await task.status()).blocked, { key: "k", holder: "é", deadlock: false });
  assert.equal((await holder.status()).blocked, undefined);
});

test("an unfinished task is deleted only with cancel, and takes its children along", async (t) => {
  const { tasks } = (await start(t)).bus;
  await tasks.work("part", () => "secret");
  await tasks.work("whole", spawnAndAsk);
  const task = await tasks.submit("whole", "", { id: "a" });
  await task.question();
  await assert.rejects(task.delete(), { code: "api", status: 412 });
  await assert.rejects(task.delete({ cancel: "yes" as never }), { code: "invalid" });
  assert.deepEqual(
    [await task.delete({ cancel: true }), await task.delete(), await tasks.list()],
    [2, 0, []],
  );

  const again = await tasks.submit("whole", "", { id: "a" });
  await again.question();
  assert.equal(await (await tasks.get("a-1-part")).delete({ cancel: true }), 1);
  await again.signal();
  assert.deepEqual((await again.result()).json(), [
    { id: "", capability: "part", state: "completed", deleted: true },
  ]);
});

test("a selection deletes only tasks, and a tenant's deletion also its schedules and limits", async (t) => {
  const { tasks } = (await start(t)).bus;
  await tasks.configure("a", { tenant: "é", tenantTasks: 9 });
  await tasks.schedule("a", "", { name: "n", cron: "@yearly", tenant: "é" });
  await (await tasks.submit("a", "", { id: "ended", tenant: "é" })).cancel();
  await tasks.submit("a", "", { id: "open", tenant: "é" });
  await tasks.submit("b", "", { id: "elsewhere", tenant: "é" });
  await tasks.submit("a", "", { id: "other", tenant: "globex" });

  const { changed, skipped, reasons } = await tasks.deleteAll({ tenant: "é", capability: "a" });
  assert.deepEqual([changed, skipped, Object.keys(reasons)], [["ended"], ["open"], ["open"]]);
  assert.deepEqual((await tasks.deleteAll({ tenant: "é", capability: "b", cancel: true })).changed, [
    "elsewhere",
  ]);
  assert.equal((await tasks.schedules()).length, 1);
  await assert.rejects(tasks.deleteAll({ cancel: true }), { code: "invalid" });
  for (const empty of ["", null, undefined] as string[]) {
    await assert.rejects(tasks.deleteTenant(empty), { code: "invalid" });
    await assert.rejects(tasks.get(empty, { capability: "a" }), { code: "invalid" });
    for (const name of ["state", "capability", "tenant", "parent"]) {
      const options = { state: "submitted", capability: "a", cancel: true, [name]: empty } as const;
      await assert.rejects(tasks.deleteAll(options), { code: "invalid", message: RegExp(name) });
    }
  }

  assert.equal(await tasks.deleteTenant("é", { capability: "b", cancel: true }), 0);
  await assert.rejects(tasks.deleteTenant("é"), { status: 412 });
  assert.equal(await tasks.deleteTenant("é", { cancel: true }), 1);
  const left = (await tasks.list()).map(({ id }) => id);
  assert.deepEqual(
    [left, await tasks.schedules(), (await tasks.configure("a")).tenants],
    [["other"], [], {}],
  );
});

test("a deletion follows its cursor, adds up the counts, and says what it waits for", async (t) => {
  // Without streams the requests are ordinary messages, which this test answers.
  const { nc, bus } = await start(t, []);
  const pages = [{ deleted: 2, cursor: "a" }, 409, { deleted: 0, cursor: "b" }, 503, { deleted: 3 }];
  const cursors: unknown[] = [];
  nc.subscribe("$TASKAPI.delete", {
    callback: (_, request) => {
      const page = pages.shift() ?? { deleted: 0, cursor: "c", waiting: "a handler with the key k" };
      cursors.push(request.headers?.get("Task-Cursor"));
      if (typeof page === "number") refuse(request, page, "later");
      else request.respond(JSON.stringify(page));
    },
  });
  assert.deepEqual([await bus.tasks.deleteTenant("t"), cursors], [5, ["", "a", "a", "b", "b"]]);
  await assert.rejects(bus.tasks.deleteTenant("t", { timeout: 2000 }), {
    code: "timeout",
    message: /a handler with the key k/,
  });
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
  await assert.rejects(bus.tasks.deleteTenant("t"), { code: "timeout", message: /a handler/ });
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
