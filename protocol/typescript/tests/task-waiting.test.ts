// Why a task waits, and declining a job.

import assert from "node:assert/strict";
import { PermissionViolationError } from "@nats-io/nats-core";
import { Decline, RingboltError } from "ringbolt";
import { fakeJob } from "ringbolt/testing";
import { Server, start, writeConfig } from "./support/servers.js";
import { eventually, test } from "./support/waiting.js";

const NO_WORKER = "is not running: no worker serves its capability";

function decline(): never {
  throw new Decline();
}

async function timeoutOf(wait: Promise<unknown>): Promise<string> {
  const error = await wait.catch((thrown: unknown) => thrown);
  assert.ok(error instanceof RingboltError && error.code === "timeout", String(error));
  return error.message;
}

test("the status and each timeout name the cause", async (t) => {
  const { tasks } = (await start(t)).bus;
  await tasks.work("summarize", () => "");
  const task = await tasks.submit("summarise", "", { id: "t" });
  const limit = { timeout: 200 };
  const waits = [
    () => task.result(limit),
    () => task.wait(limit),
    () => task.wait({ ...limit, until: "signal" }),
    () => task.question(limit),
    () => tasks.call("summarise", "", limit),
    () => tasks.define("summarise").call(1, limit),
  ];
  for (const wait of waits) {
    await eventually(async () =>
      (await timeoutOf(wait())).endsWith(`${NO_WORKER}, but one serves summarize`),
    );
  }
  assert.equal((await (await tasks.get("t")).status()).waitsFor?.similar, "summarize");
  assert.equal((await task.cancel()).waitsFor, undefined);

  const { pausedUntil: until } = await tasks.configure("summarize", { pause: 3_600_000 });
  const paused = await tasks.submit("summarize");
  await eventually(async () =>
    /is paused, until \S+T\d\d:\d\d:\d\dZ$/.test(await timeoutOf(paused.result(limit))),
  );
  const text = "its capability is paused";
  const cause = { cause: "pause", text, scope: "capability", until, similar: undefined };
  assert.deepEqual((await tasks.list({ capability: "summarize" }))[0]?.waitsFor, cause);
});

test("rights limit the cause, and a refusal advises naming a capability", async (t) => {
  const access = writeConfig(`authorization { users: [
    {user: admin, password: p}
    {user: scoped, password: p, permissions: {publish: ["$TASKAPI.*.summarise"]}}
    {user: caller, password: p, permissions: {publish: ["$TASKAPI.call.summarise"]}}
  ] }`);
  const server = await Server.start(t, ["--streams-directory=data", `--access-file=${access}`]);
  const admin = (await server.connect({ user: "admin", pass: "p" })).bus.tasks;
  const scoped = (await server.connect({ user: "scoped", pass: "p" })).bus.tasks;
  const caller = (await server.connect({ user: "caller", pass: "p" })).bus.tasks;
  await admin.work("summarize", () => "");
  const task = await scoped.submit("summarise", "", { id: "t" });
  await eventually(async () => (await timeoutOf(task.result({ timeout: 100 }))).endsWith(`"t" ${NO_WORKER}`));
  assert.doesNotMatch(await timeoutOf(caller.call("summarise", "", { timeout: 100 })), /not running/);

  const message = /"\$TASKAPI\.get"; .* name it, as with the option capability$/;
  await assert.rejects(scoped.get("t"), {
    name: "PermissionViolationError",
    subject: "$TASKAPI.get",
    message,
  });
  await assert.rejects(scoped.get("t"), PermissionViolationError);
  await assert.rejects(scoped.get("t", { capability: "other" }), { message: /"\$TASKAPI\.get\.other"$/ });
});

test("an inspection has the question, its time and its user", async (t) => {
  const access = writeConfig("authorization { users: [{user: ann, password: p}] }");
  const server = await Server.start(t, ["--streams-directory=data", `--access-file=${access}`]);
  const { tasks } = (await server.connect({ user: "ann", pass: "p" })).bus;
  await tasks.work("a", (job) => job.suspend("", { signal: "approval", note: `Step ${job.step}?` }));
  const task = await tasks.submit("a");
  const { question = "", since } = (await task.wait({ until: "signal" })).waiting ?? assert.fail();
  await task.answer(question, "yes");
  const [taken] = (await task.inspect()).taken;
  assert.deepEqual([taken?.question, taken?.user], ["Step 1?", "ann"]);
  assert.ok(since && taken?.time && since <= taken.time && taken.time <= new Date());
});

test("declined jobs reach the worker that takes them, without an error", async (t) => {
  const { server, bus } = await start(t);
  // The workers of one connection count as one.
  const old = await Promise.all(Array.from({ length: 5 }, () => server.connect()));
  for (const client of old) await client.bus.tasks.work("a", decline, { attempts: 1 });
  const tasks = await Promise.all(Array.from({ length: 12 }, () => bus.tasks.submit("a")));
  await eventually(async () => (await tasks[0]?.status())?.waitsFor?.cause === "declined");
  await bus.tasks.work("a", (job) => String(job.attempt));
  for (const task of tasks) {
    const status = await task.wait();
    assert.deepEqual([status.result?.string(), status.errors], ["1", []]);
  }
  assert.equal(old.flatMap(({ errors }) => errors).length, 0);
  assert.deepEqual(await fakeJob("a", decline).run(), { type: "declined" });
});

test("input that job.json cannot parse rejects the task, unless the handler catches that", async (t) => {
  const { tasks } = (await start(t)).bus;
  await tasks.work("a", (job) => String(job.json()), { attempts: 2, backoff: { min: 1, max: 1 } });
  for (const input of ["", "{", Uint8Array.of(255)]) {
    const { reason, error = "", errors } = await (await tasks.submit("a", input)).wait();
    assert.deepEqual([reason, errors.length], ["rejected", 1]);
    assert.match(error, /^cannot decode the input: /);
  }
  const lenient = fakeJob("a", (job) => assert.throws(() => job.json(), SyntaxError), "{");
  assert.equal((await lenient.run()).type, "completed");
  // A model's answer may be JSON the next time.
  assert.equal((await fakeJob("a", () => JSON.parse("{") as string, "{}").run()).type, "failed");
});
