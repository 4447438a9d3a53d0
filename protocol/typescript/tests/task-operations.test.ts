// What the server's task operations add: calls, retries, limits per attempt, narrow permissions and leaves.

import assert from "node:assert/strict";
import { headers as natsHeaders } from "@nats-io/transport-node";
import { Reject, Retry } from "ringbolt";
import { freeAddress, leaderOf, Server, start, startCluster, writeConfig } from "./support/servers.js";
import { aborted, collect, eventually, Gate, sleep, test } from "./support/waiting.js";

const QUICK = { min: 1, max: 1 };

test("each operation is one request, and waiting sends nothing more", async (t) => {
  const { server, nc, bus } = await start(t, ["--streams-directory=data", "--registry=no"]);
  const other = await server.connect();
  await other.bus.tasks.work("nap", (job) => sleep(job.json<number>(), "rested"));
  const joined = other.nc.stats().outMsgs;
  assert.equal((await bus.tasks.call("nap", "2700")).string(), "rested");
  assert.deepEqual([nc.stats().outMsgs, other.nc.stats().outMsgs - joined], [1, 1]);
  const task = await bus.tasks.submit("nap", "0", { id: "a" });
  await task.result();
  await Promise.all([task.status(), task.cancel(), bus.tasks.get("a"), bus.tasks.list()]);
  assert.equal(nc.stats().outMsgs, 7);
});

test("an id is compared with its task also if the deadline is a date in the past", async (t) => {
  const { tasks } = (await start(t)).bus;
  assert.equal((await tasks.submit("echo", "one", { id: "a" })).state, "submitted");
  await tasks.work("echo", (job) => job.data);
  for (const delay of [undefined, 100]) {
    const late = { id: "a", deadline: new Date(0), delay };
    assert.equal((await tasks.call("echo", "one", late)).string(), "one");
    const again = await tasks.submit("echo", "one", late);
    assert.deepEqual([again.existed, again.state], [true, "completed"]);
    await assert.rejects(tasks.submit("echo", "two", late), { status: 409 });
    await assert.rejects(tasks.call("echo", "two", late), { status: 409 });
  }
});

test("a handler sees the caller's headers, and can pass them on", async (t) => {
  const { bus } = await start(t);
  const headers = { traceparent: "00-ab-cd-01", Note: "Task-Key: é" };
  await bus.tasks.work("child", (job) =>
    JSON.stringify({ key: job.key, ...Object.fromEntries(job.headers) }),
  );
  await bus.tasks.work(
    "parent",
    async (job) => (await bus.tasks.call("child", "", { headers: job.headers })).data,
  );
  const result = await bus.tasks.call("parent", "", { headers, key: "k", priority: "high" });
  assert.deepEqual(result.json(), { traceparent: [headers.traceparent], Note: [headers.Note] });
});

test("the status has each attempt's error, with its stack and its causes", async (t) => {
  const { bus } = await start(t);
  function askProvider(attempt: number): never {
    const cause = new AggregateError([new RangeError("100% café \ud800")], "all failed");
    const error = new Error(`attempt ${attempt} ${"😀".repeat(9000)}`, { cause });
    cause.cause = error;
    throw error;
  }
  await bus.tasks.work("a", (job) => askProvider(job.attempt), {
    name: "w;1 é",
    attempts: 2,
    backoff: QUICK,
  });
  await assert.rejects(bus.tasks.call("a", "", { id: "x" }), { reason: "exhausted", id: "x" });
  const { errors } = await (await bus.tasks.get("x")).status();
  assert.equal(errors.length, 2);
  for (const [index, { attempt, worker, cause, time, error = "", detail = "" }] of errors.entries()) {
    assert.deepEqual([attempt, worker, cause, time instanceof Date], [index + 1, "w;1 é", "failed", true]);
    assert.ok(error.startsWith(`Error: attempt ${attempt}`), error);
    assert.match(
      detail,
      /\n +at askProvider.*\nCaused by: AggregateError.*\nCaused by: RangeError: 100% café/s,
    );
  }
});

test("a handler's delay replaces the worker's backoff", async (t) => {
  const { bus, errors } = await start(t);
  const starts: number[] = [];
  await bus.tasks.work(
    "a",
    (job) => {
      starts.push(performance.now());
      throw job.attempt < 3 ? new Retry("busy", { delay: 300 * (job.attempt - 1) }) : new Error("down");
    },
    { backoff: { min: 3_600_000, max: 3_600_000 } },
  );
  await assert.rejects(bus.tasks.call("a", "", { timeout: 1000 }), { code: "timeout" });
  await eventually(() => errors.length);
  const [, second = NaN, third = NaN] = starts;
  assert.ok(third - second >= 250, starts.join());
  assert.deepEqual([starts.length, errors.length], [3, 1]);
  assert.throws(() => new Retry("busy", { delay: NaN }), { code: "invalid" });
});

for (const key of [undefined, "k"]) {
  test(`the next attempt runs beside one that timed out, ${key ? "with" : "without"} a key`, async (t) => {
    const { bus } = await start(t);
    const gate = new Gate();
    const signals: AbortSignal[] = [];
    const worker = await bus.tasks.work(
      "a",
      async (job) => {
        if (job.attempt > 1) return String(job.attemptTimeout);
        signals.push(job.signal);
        await gate.passed;
        return "late";
      },
      { concurrency: 3, attemptTimeout: 700, backoff: QUICK },
    );
    for (const attemptTimeout of [undefined, 500]) {
      const task = await bus.tasks.submit("a", "", { key, attemptTimeout });
      assert.equal((await task.result()).json(), attemptTimeout ?? 700);
      assert.equal((await task.status()).errors[0]?.cause, "timeout");
      assert.match(String(signals.at(-1)?.reason), /timed out/);
    }
    gate.open();
    await worker.close();
  });
}

test("a handler that hangs past its deadline keeps its slot until it returns", async (t) => {
  const { server, bus } = await start(t);
  const gate = new Gate();
  await bus.tasks.work("a", () => gate.passed.then(() => "first"), { wait: 2000 });
  await assert.rejects(bus.tasks.call("a", "", { deadline: 1000 }), { reason: "expired" });
  const task = await bus.tasks.submit("a");
  await sleep(2500);
  assert.equal((await task.status()).state, "submitted");
  const second = await (await server.connect()).bus.tasks.work("a", () => "second");
  assert.equal((await task.result()).string(), "second");
  await second.close();
  gate.open();
  assert.equal((await bus.tasks.call("a")).string(), "first");
});

test("a closing worker learns of a cancellation", async (t) => {
  const { bus } = await start(t);
  const worker = await bus.tasks.work("a", (job) => aborted(job.signal), { wait: 3_600_000 });
  const task = await bus.tasks.submit("a");
  await eventually(async () => (await task.status()).state === "working");
  const closed = worker.close({ timeout: 30_000 });
  await eventually(async () => (await bus.agents.list()).length === 0);
  await task.cancel();
  await closed;
});

test("a failed or canceled task runs again under its id", async (t) => {
  const { bus } = await start(t);
  const task = await bus.tasks.submit("a", "input", { id: "x" });
  assert.equal((await task.retry()).restarted, false);
  await task.cancel();
  const { restarted, generation, state } = await task.retry({ deadline: 600_000 });
  assert.deepEqual([restarted, generation, state], [true, 2, "submitted"]);
  let runs = 0;
  await bus.tasks.work("a", (job) => (++runs > 1 ? job.data : Promise.reject(new Reject("not yet"))));
  await assert.rejects(task.result(), { reason: "rejected" });
  assert.equal((await task.retry({ generation: 1 })).restarted, false);
  assert.equal((await (await bus.tasks.get("x")).retry({ generation: 2 })).restarted, true);
  assert.equal((await task.result()).string(), "input");
  await assert.rejects(task.retry(), { code: "api", status: 412 });
});

test("list selects by state and capability, across pages", async (t) => {
  const { bus } = await start(t);
  await (await bus.tasks.submit("a", "", { id: "canceled" })).cancel();
  await bus.tasks.submit("b", "", { id: "other" });
  await Promise.all(Array.from({ length: 1100 }, () => bus.tasks.submit("a", "", { timeout: 60_000 })));
  const ids = async (filter: object): Promise<string[]> => (await bus.tasks.list(filter)).map(({ id }) => id);
  assert.deepEqual(await ids({ state: "canceled" }), ["canceled"]);
  assert.deepEqual(await ids({ capability: "b" }), ["other"]);
  assert.equal(new Set(await ids({ capability: "a", state: "submitted", limit: 2000 })).size, 1100);
  await assert.rejects(ids({ state: "done" }), { code: "invalid" });
});

test("a full queue refuses with the error of its stream, until a task is canceled", async (t) => {
  const { bus } = await start(t);
  const first = await bus.tasks.submit("a");
  const { config } = (await bus.request("$JS.API.STREAM.INFO.GROUP_task-a")).json<{ config: object }>();
  await bus.request("$JS.API.STREAM.UPDATE.GROUP_task-a", JSON.stringify({ ...config, max_msgs: 1 }));
  await assert.rejects(bus.tasks.call("a", "", { timeout: 10_000 }), {
    code: "api",
    status: 503,
    apiCode: 10077,
  });
  await first.cancel();
  await bus.tasks.submit("a");
});

test("a submitter needs only its verbs, and a worker only its job subject", async (t) => {
  const access = writeConfig(`authorization { users: [
    { user: submitter, password: p, permissions: { publish: "$TASKAPI.*.a", subscribe: "_INBOX.>" } }
    { user: worker, password: p, permissions: { publish: "none", subscribe: ["$TASK.job.a", "_INBOX.>"] } }
    { user: private, password: p, permissions: { subscribe: { deny: "_INBOX.>" } } }
  ] }`);
  const server = await Server.start(t, ["--streams-directory=data", `--access-file=${access}`]);
  const { bus } = await server.connect({ user: "submitter", pass: "p" });
  const worker = await server.connect({ user: "worker", pass: "p" });
  // Naming a limit that the queue already has changes nothing.
  await worker.bus.tasks.work("a", (job) => job.data, { attempts: 5 });
  const task = await bus.tasks.submit("a", "done");
  assert.equal((await task.result()).string(), "done");
  assert.equal((await (await bus.tasks.get(task.id, { capability: "a" })).cancel()).state, "completed");
  assert.equal((await bus.tasks.list({ capability: "a" })).length, 1);

  const denied = { name: "PermissionViolationError" };
  await assert.rejects(bus.tasks.call("b"), denied);
  await assert.rejects(bus.tasks.get(task.id), denied);
  await assert.rejects(collect(task.progress()), denied);
  await assert.rejects(bus.deadLetters().ready, denied);
  await assert.rejects(
    bus.tasks.work("a", () => ""),
    denied,
  );
  await assert.rejects(worker.bus.tasks.submit("a"), denied);
  await assert.rejects(
    worker.bus.tasks.work("a", () => "", { attempts: 1 }),
    denied,
  );
  await assert.rejects((await server.connect({ user: "private", pass: "p" })).bus.tasks.submit("a"), denied);
  await (await server.connect({ user: "private", pass: "p", inboxPrefix: "mine" })).bus.tasks.call("a");
  assert.deepEqual(worker.errors, []);
});

test("a leaf node without streams submits to its hub", async (t) => {
  const address = await freeAddress();
  const hub = await start(t, ["--streams-directory=data", `--leaf=${address}`]);
  const { bus } = await start(t, [`--leaf-remote-urls=${address}`]);
  await eventually(() => bus.tasks.list().catch(() => false));
  const updates = collect((await bus.tasks.submit("echo")).progress());
  await hub.bus.tasks.work("echo", (job) => job.data);
  assert.equal((await bus.tasks.call("echo", "far")).string(), "far");
  assert.equal((await updates).at(-1)?.state, "completed");
});

test("a call outlasts the leader of the records", async (t) => {
  const nodes = await startCluster(t);
  const leader = await leaderOf((await nodes[0].connect()).bus, nodes, "TASKS");
  const { bus } = await nodes[leader === nodes[0] ? 1 : 0].connect();
  // Sooner than a call that got no answer is repeated.
  const timeout = 29_000;
  await bus.tasks.work("a", () => leader.kill().then(() => "done"));
  assert.equal((await bus.tasks.call("a", "", { timeout })).string(), "done");
});

test("a submission is repeated under its id after a passing refusal or a lost reply", async (t) => {
  // Without streams the requests are ordinary messages, which this test answers.
  const { nc, bus } = await start(t, []);
  const statuses = [409, 503, 429, undefined, 200, 409, 507];
  const ids: unknown[] = [];
  nc.subscribe("$TASKAPI.submit.a", {
    callback: (_, request) => {
      const status = statuses.shift();
      ids.push(request.headers?.get("Task-Id"));
      if (status) request.respond("", { headers: natsHeaders(status, "Scripted") });
    },
  });
  const { id } = await bus.tasks.submit("a");
  assert.deepEqual(ids, Array(5).fill(id));
  await assert.rejects(bus.tasks.submit("a"), { code: "uncertain" });
});
