// Erasure, prefixes of ids, and what an outcome says about its run and its cause.

import assert from "node:assert/strict";
import { headers as natsHeaders, type NatsConnection } from "@nats-io/transport-node";
import { type Job, Reject, Retry } from "ringbolt";
import { start } from "./support/servers.js";
import { eventually, test } from "./support/waiting.js";

/** A page of a server that ignores the prefix. */
const PAGE = { tasks: ["a:2", "other", "a:1"].map((id) => ({ id, capability: "work", state: "failed" })) };
const ERASED = { deleted: 1, unreachable: ["n2"] };

/** On a server without streams, answers requests with these bodies or statuses, and notes their headers. */
function script(nc: NatsConnection, answers: (object | number)[], names: string[]): string[] {
  const requests: string[] = [];
  nc.subscribe("$TASKAPI.>", {
    callback: (_, request) => {
      const answer = answers.shift();
      requests.push(names.map((name) => request.headers?.get(name)).join(" "));
      const isRefusal = typeof answer === "number";
      const headers = isRefusal ? natsHeaders(answer, "Scripted") : natsHeaders();
      headers.set("Task-State", "completed");
      const error = { code: answer, description: "scripted refusal" };
      request.respond(JSON.stringify(isRefusal ? { error } : answer), { headers });
    },
  });
  return requests;
}

test("one person of a tenant is found and erased", async (t) => {
  const { tasks } = (await start(t)).bus;
  for (const id of ["å b:1", "å b:2", "å bo:1", "x å b:1"]) await tasks.submit("a", "", { id, tenant: "t" });
  const idPrefix = "å b:";
  const ids = async (limit: number): Promise<string[]> =>
    (await tasks.list({ idPrefix, limit })).map(({ id }) => id);
  assert.deepEqual([await ids(9), await ids(1)], [["å b:1", "å b:2"], ["å b:2"]]);
  for (const empty of ["", undefined]) {
    await assert.rejects(tasks.deleteAll({ tenant: "t", idPrefix: empty, cancel: true }), {
      code: "invalid",
    });
  }
  await assert.rejects(tasks.deleteTenant("t", { erase: "no" as never }), { code: "invalid" });
  assert.equal((await tasks.deleteAll({ idPrefix, erase: true })).skipped.length, 2);
  for (const count of [2, 0]) {
    const { changed, unreachable } = await tasks.deleteAll({ idPrefix, cancel: true, erase: true });
    assert.deepEqual([changed.length, unreachable], [count, []]);
  }
  const one = { deleted: 1, unreachable: [] };
  assert.deepEqual(await (await tasks.get("å bo:1")).delete({ cancel: true, erase: true }), one);
  assert.deepEqual(await tasks.deleteTenant("t", { cancel: true, erase: true }), one);
});

for (const [name, answers, expected] of [
  ["deleted", [PAGE, ERASED], [["a:2", "a:1"], []]],
  ["refused", [PAGE, { ...ERASED, refused: [{ id: "a:1", description: "no" }] }], [["a:2"], ["a:1"]]],
  ["empty", [{ tasks: [] }, ERASED], [[], []]],
] as const) {
  test(`a selection that is ${name} is erased once`, async (t) => {
    const { nc, bus } = await start(t, []);
    const requests = script(nc, [...answers], ["Task-Erase"]);
    const { changed, skipped, unreachable } = await bus.tasks.deleteAll({ idPrefix: "a:", erase: true });
    assert.deepEqual([changed, skipped, unreachable, requests], [...expected, ["n2"], ["", "true"]]);
  });
}

test("a selection fails if the server refuses to erase", async (t) => {
  const { nc, bus } = await start(t, []);
  script(nc, [PAGE, 501], []);
  const refusal = { code: "unsupported", status: 501, message: "scripted refusal" };
  await assert.rejects(bus.tasks.deleteAll({ tenant: "t", erase: true }), refusal);
});

test("a selection that exceeds one list is deleted whole", async (t) => {
  const { tasks } = (await start(t, ["--streams-directory=data", "--payload-bytes-max=4KiB"])).bus;
  for (let count = 0; count < 40; count++) await tasks.submit("a");
  assert.equal((await tasks.deleteAll({ capability: "a", cancel: true })).changed.length, 40);
  assert.deepEqual(await tasks.list(), []);
});

test("a selection that would split a waiting family is refused", async (t) => {
  const { tasks } = (await start(t, ["--streams-directory=data", "--payload-bytes-max=4KiB"])).bus;
  await tasks.work("order", async (job) => {
    for (let count = 0; count < 16; count++) await job.spawn("part");
    return job.suspend("", { children: true });
  });
  await tasks.submit("order", "", { id: "a", tenant: "t" });
  await eventually(async () => (await tasks.list({ state: "suspended" })).length === 1);
  const refusal = { code: "invalid", message: /17 unfinished .* 16 .* cancel the selection first/ };
  await assert.rejects(tasks.deleteAll({ tenant: "t", cancel: true }), refusal);
  assert.equal((await tasks.list({ state: "submitted", capability: "part" })).length, 16);
  await tasks.cancelAll({ tenant: "t" });
  assert.equal((await tasks.deleteAll({ tenant: "t", cancel: true })).changed.length, 17);
  assert.deepEqual(await tasks.list(), []);
});

test("a submission is repeated under its id after status 503", async (t) => {
  const { nc, bus } = await start(t, []);
  const requests = script(nc, [503, {}, 503, {}], ["Task-Id"]);
  await bus.tasks.submit("a", "", { id: "x" });
  await bus.tasks.call("a", "", { id: "y" });
  assert.deepEqual(requests, ["x", "x", "y", "y"]);
});

async function awaitChild(job: Job, name: string): Promise<unknown> {
  return (await job.spawn("part", "", { name })).result();
}

const ENDS: [string, (job: Job) => Promise<unknown>, string[]][] = [
  ["its own words", () => Promise.reject(new Reject("the bank is down")), []],
  ["a child's error", (job) => awaitChild(job, "stock"), ["stock"]],
  [
    "a wrapped error",
    (job) => awaitChild(job, "stock").catch((cause: unknown) => Promise.reject(new Error("no", { cause }))),
    ["stock"],
  ],
  [
    "an aggregate",
    (job) => Promise.any([awaitChild(job, "card"), awaitChild(job, "stock")]),
    ["card", "stock"],
  ],
  [
    "a list of children",
    async (job) => Promise.reject(new Reject("all failed", { cause: await job.children() })),
    ["card", "stock"],
  ],
];

for (const [name, end, repeated] of ENDS) {
  test(`a retry repeats the children that a failure with ${name} has named`, async (t) => {
    const { tasks } = (await start(t)).bus;
    let isRetried = false;
    await tasks.work("part", () => Promise.reject(new Reject("HTTP 502")));
    const order = async (job: Job): Promise<string> => {
      for (const child of ["card", "stock"]) await awaitChild(job, child).catch(String);
      if (!isRetried) await end(job);
      return "";
    };
    await tasks.work("order", order, { attempts: 1 });
    const task = await tasks.submit("order", "", { id: "é" });
    await assert.rejects(task.result(), { code: "failed" });
    isRetried = true;
    await task.retry();
    await task.result();
    const children = await tasks.list({ parent: "é" });
    assert.deepEqual(
      children.filter(({ generation }) => generation === 2).map(({ id }) => id),
      repeated.map((child) => `é-1-${child}`),
    );
  });
}

test("every outcome names its run, and a long list of causes is the last wait", async (t) => {
  const { server, bus } = await start(t);
  const { nc } = await server.connect();
  const seen: [boolean, string][] = [];
  nc.subscribe("$JS.ACK.>", {
    callback: (_, { headers }) => {
      if (headers) seen.push([headers.has("Nats-Task-Run"), headers.get("Nats-Task-Cause")]);
    },
  });
  await nc.flush();
  await bus.tasks.work("a", async (job) => {
    if (job.string() === "part") throw new Reject();
    if (job.woken) throw new Retry("failed", { delay: 3_600_000, cause: await job.children() });
    if (job.string() !== "whole") return undefined;
    for (let index = 0; index < 30; index++) {
      await job.spawn("a", "part", { name: String(index).padStart(150, "0") });
    }
    return job.suspend("", { children: true });
  });
  await bus.tasks.call("a");
  await bus.tasks.submit("a", "whole");
  await eventually(() => seen.length === 33);
  assert.deepEqual(seen, [...Array.from({ length: 32 }, () => [true, ""]), [true, "*"]]);
});
