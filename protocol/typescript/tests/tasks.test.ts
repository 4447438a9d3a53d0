// Tasks on a server that does not fail.

import assert from "node:assert/strict";
import { type Job, Reject, TaskCanceledError } from "ringbolt";
import { Link } from "./support/link.js";
import { start } from "./support/servers.js";
import { eventually, Gate, sleep, test } from "./support/waiting.js";

test("a task waits for a worker, reports progress and keeps its result", async (t) => {
  const { server, bus } = await start(t);
  const id = "résumé 7.*>%~(!')😀";
  const task = await bus.tasks.submit("doc.read", '\uFEFF{"page":7}', { id, key: "a b", priority: "high" });
  const gate = new Gate();
  const seen: string[] = [];
  for await (const { state, progress } of task.progress()) {
    seen.push(progress?.string() ?? state);
    if (state === "submitted") {
      await bus.tasks.work(
        "doc.read",
        async (job) => {
          await gate.passed;
          job.progress("half");
          return [job.id, job.key, job.priority, job.json<{ page: number }>().page].join();
        },
        { name: "reader", concurrency: 2 },
      );
    } else if (seen.length === 2) {
      await eventually(async () => (await bus.agents.find({ name: "reader" })).agents[0]?.load === 0.5);
      gate.open();
    }
  }
  assert.deepEqual(seen, ["submitted", "working", "half", "completed"]);
  const { capability, attempt, worker, result } = await (await bus.tasks.get(id)).cancel();
  assert.deepEqual(
    [capability, attempt, worker, result?.string()],
    ["doc.read", 1, "reader", `${id},a b,high,7`],
  );
  assert.equal((await server.command("task", "result", id).output()).trim(), result?.string());
});

test("a large binary result arrives unchanged", async (t) => {
  const { bus } = await start(t);
  await bus.tasks.work("echo", (job) => job.data);
  const data = Buffer.alloc(1_000_000, Buffer.of(0, 255, 13));
  assert.ok(data.equals((await (await bus.tasks.submit("echo", data)).result()).data));
});

test("an id runs once, until its records are gone", async (t) => {
  const { server, bus } = await start(t);
  const buses = [bus, bus, (await server.connect()).bus];
  await Promise.all(buses.map((own) => own.tasks.submit("count", "", { id: "a" })));
  let runs = 0;
  const worker = await bus.tasks.work("count", () => String(++runs));
  const run = async (): Promise<string> =>
    (await (await bus.tasks.submit("count", "", { id: "a" })).result()).string();
  assert.deepEqual([await run(), await run()], ["1", "1"]);
  await worker.close();
  await bus.request("$JS.API.STREAM.DELETE.TASKS");
  await assert.rejects(bus.tasks.get("a"), { code: "not_found" });
  await bus.tasks.submit("count", "", { id: "a" });
  await bus.tasks.work("count", () => String(++runs));
  assert.equal(await run(), "2");
});

test("every kind of failure has its reason", async (t) => {
  const { bus } = await start(t);
  const throwing = (value: unknown) => () => {
    throw value;
  };
  const cases: [(job: Job) => unknown, string, RegExp][] = [
    [throwing(new TypeError("broken")), "exhausted", /^TypeError: broken$/],
    [throwing("5h"), "exhausted", /^5h$/],
    [throwing(`a${"😀".repeat(900)}`), "exhausted", /^a😀/],
    [throwing({ status: 429 }), "exhausted", /429/],
    [throwing(undefined), "exhausted", /undefined/],
    [throwing(new Reject("no URL")), "rejected", /^no URL$/],
    [() => ({}), "rejected", /JSON.stringify/],
    [() => new Uint8Array(1 << 20), "rejected", /cannot send the result/],
    [(job) => job.checkpoint(new Uint8Array(1 << 20)), "rejected", /cannot store the checkpoint/],
    [(job) => job.checkpoint(new Uint8Array(2 << 20)), "rejected", /checkpoint: it has 2097152 bytes/],
    [(job) => job.suspend(new Uint8Array(2 << 20), { signal: "*" }), "rejected", /cannot send the state/],
  ];
  await Promise.all(
    cases.map(async ([handler, reason, error], index) => {
      await bus.tasks.work(`fail-${index}`, handler as never, { attempts: 2 });
      const task = await bus.tasks.submit(`fail-${index}`);
      await assert.rejects(task.result(), { name: "TaskFailedError", reason, error });
      assert.equal((await task.status()).attempt, reason === "rejected" ? 1 : 2);
    }),
  );
  const canceled = await bus.tasks.submit("idle");
  await canceled.cancel();
  await assert.rejects(canceled.result(), TaskCanceledError);
});

test("tasks of one key run in order, and list returns the latest", async (t) => {
  const { server, bus } = await start(t);
  assert.deepEqual(await bus.tasks.list(), []);
  const ids = Array.from({ length: 12 }, (_, index) => String(index));
  const tasks = [];
  for (const id of ids) tasks.push(await bus.tasks.submit("step", "", { id, key: "k" }));
  const log: string[] = [];
  for (const own of [bus, (await server.connect()).bus]) {
    await own.tasks.work(
      "step",
      async (job) => {
        if (job.id === "3" && job.attempt === 1) throw new Error("once");
        log.push(job.id);
        await sleep(5);
        log.push(job.id);
      },
      { concurrency: 4 },
    );
  }
  await Promise.all(tasks.map((task) => task.result()));
  assert.deepEqual(
    log,
    ids.flatMap((id) => [id, id]),
  );
  for (const limit of [2, 50]) {
    assert.deepEqual(
      (await bus.tasks.list({ limit })).map(({ id }) => id),
      ids.slice(-limit),
    );
  }
});

test("bad arguments are rejected before anything is stored", async (t) => {
  const { bus } = await start(t);
  await bus.tasks.work("a", () => "");
  assert.deepEqual(await bus.tasks.setup({ replicas: 1, maxAge: 60_000 }), { replicas: 1, maxAge: 60_000 });
  const invalid = { code: "invalid" };
  for (const capability of ["", "a b", "a..b", "a\n", "x".repeat(48)]) {
    await assert.rejects(bus.tasks.submit(capability), invalid);
  }
  for (const id of ["", "a\n", "\ud800", "é".repeat(34), 7]) {
    await assert.rejects(bus.tasks.submit("a", "", { id } as never), invalid);
  }
  for (const options of [
    { deadline: new Date("2999-01-01") },
    { deadline: 0 },
    { timeout: NaN },
    { priority: 1 },
    { ID: "a" },
    { attemptTimeout: 0 },
    { headers: { "task-id": "a" } },
  ]) {
    await assert.rejects(bus.tasks.submit("a", "", options as never), invalid);
  }
  for (const options of [
    { concurrency: 0 },
    { attempts: 101 },
    { wait: 30 },
    { name: "" },
    { backoff: { min: 2, max: 1 } },
  ]) {
    await assert.rejects(
      bus.tasks.work("a", () => "", options),
      invalid,
    );
  }
  assert.deepEqual(await bus.tasks.list(), []);
  await assert.rejects((await start(t, [])).bus.tasks.submit("a"), /--streams-directory/);
});

test("a generator as a handler fails its task after one run", async (t) => {
  const { bus } = await start(t);
  const talk = bus.tasks.define("talk");
  await talk.work(async function* () {
    yield await sleep(1, "word");
  });
  await assert.rejects(talk.call(null), { reason: "rejected", error: /is a generator/ });
});

test("close() fails at its timeout, also if a handler does not stop", async (t) => {
  const { bus, errors } = await start(t);
  const [started, gate] = [new Gate(), new Gate()];
  const worker = await bus.tasks.work("a", () => (started.open(), gate.passed), { attempts: 1 });
  const task = await bus.tasks.submit("a");
  await started.passed;
  await assert.rejects(worker.close({ timeout: 50 }), { code: "timeout" });
  await bus.tasks.work("a", (job) => `attempt ${job.attempt}`);
  // The job stays with the handler for as long as that runs.
  await assert.rejects(task.result({ timeout: 300 }), { code: "timeout" });
  gate.open();
  assert.deepEqual([(await task.result()).string(), errors], ["attempt 1", []]);
});

for (const [timeout, result] of [
  [60_000, "attempt 1"],
  [undefined, "closing"],
] as const) {
  const fate = result === "closing" ? "runs" : "is handed back";
  test(`a job that arrives during a close with the timeout ${timeout} ${fate}`, async (t) => {
    const { server, bus } = await start(t);
    const link = new Link();
    const { bus: own } = await link.connect(server);
    const worker = await own.tasks.work("a", () => "closing", { attempts: 1 });
    link.hold();
    const task = await bus.tasks.submit("a");
    await eventually(async () => (await task.status()).state === "working");
    const closed = worker.close({ timeout });
    link.release();
    await closed;
    await bus.tasks.work("a", (job) => `attempt ${job.attempt}`);
    assert.equal((await task.result()).string(), result);
  });
}

test("of concurrent submissions of one id, one capability gets the task", async (t) => {
  const { bus } = await start(t);
  const capabilities = ["a", "b"];
  for (const capability of capabilities) await bus.tasks.submit(capability);
  const outcomes = await Promise.allSettled(
    capabilities.map((capability) => bus.tasks.submit(capability, "", { id: "x" })),
  );
  assert.deepEqual(outcomes.map(({ status }) => status).sort(), ["fulfilled", "rejected"]);
  const lists = await Promise.all(capabilities.map((capability) => bus.tasks.list({ capability })));
  assert.deepEqual(
    lists.map(({ length }) => length),
    outcomes.map(({ status }) => (status === "fulfilled" ? 2 : 1)),
  );
});
