// What an outcome says about its run and its cause.

import assert from "node:assert/strict";
import { type Job, Reject, Retry } from "ringbolt";
import { start } from "./support/servers.js";
import { eventually, test } from "./support/waiting.js";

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
