// Tasks through lost connections, restarts and stalls.

import assert from "node:assert/strict";
import type { Job } from "ringbolt";
import { nextStatus, start, startCluster } from "./support/servers.js";
import { aborted, collect, eventually, Gate, sleep, test } from "./support/waiting.js";

test("a wait for a result and a loop over progress outlast a restart", async (t) => {
  const { server, bus } = await start(t);
  const task = await bus.tasks.submit("a");
  const progress = task.progress();
  const [result, updates] = [task.result(), collect(progress)];
  await progress.ready;
  await server.kill();
  await server.start();
  await bus.tasks.work("a", () => "done");
  assert.equal((await result).string(), "done");
  assert.equal((await updates).at(-1)?.state, "completed");
});

test("a job with a key is canceled with its connection, and the next attempt waits for it", async (t) => {
  const { nc, bus } = await start(t);
  const log: string[] = [];
  await bus.tasks.work(
    "a",
    async (job) => {
      log.push(`start ${job.attempt}`);
      if (job.attempt > 1) return "fresh";
      await Promise.all([nextStatus(nc, "reconnect"), nc.reconnect(), aborted(job.signal)]);
      await sleep(500);
      log.push("end 1");
      return "stale";
    },
    { concurrency: 2 },
  );
  assert.equal((await (await bus.tasks.submit("a", "", { key: "k" })).result()).string(), "fresh");
  assert.deepEqual(log, ["start 1", "end 1", "start 2"]);
});

test("a job with a key lasts while it is extended, and not through a stall of either side", async (t) => {
  const { server, bus } = await start(t);
  const canceled: boolean[] = [];
  await bus.tasks.work(
    "a",
    async (job) => {
      if (job.attempt === 1) {
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2000);
      } else if (job.attempt === 2) {
        server.program?.child.kill("SIGSTOP");
        await aborted(job.signal);
        server.program?.child.kill("SIGCONT");
      } else {
        await sleep(4000);
      }
      canceled.push(job.canceled);
      return String(job.attempt);
    },
    { wait: 2000, backoff: { min: 100, max: 100 } },
  );
  assert.equal((await (await bus.tasks.submit("a", "", { key: "k" })).result()).string(), "3");
  assert.deepEqual(canceled, [true, true, false]);
});

test("a worker whose group is refused after a reconnect reports it and keeps trying", async (t) => {
  const { server, bus, errors } = await start(t);
  await bus.tasks.work("a", () => "done");
  await server.kill();
  await server.start([]);
  await eventually(() => errors[0]?.message.includes("streams are not enabled"));
  await server.kill();
  await server.start();
  assert.equal((await (await bus.tasks.submit("a")).result()).string(), "done");
});

test("without a server, a worker can close, and fails once nats.js gives up", async (t) => {
  const { server, bus, errors } = await start(t);
  const impatient = await server.connect({ maxReconnectAttempts: 1 });
  const failing = await impatient.bus.tasks.work("a", () => "");
  const idle = await bus.tasks.work("a", () => "");
  await bus.tasks.submit("b");
  const gate = new Gate();
  const busy = await bus.tasks.work("b", () => gate.passed, { wait: 1000 });
  await eventually(async () => (await bus.tasks.list())[0]?.state === "working");
  await server.kill();
  gate.open();
  await Promise.all([idle.close(), busy.close(), assert.rejects(failing.wait(), { code: "closed" })]);
  assert.match(errors.join(), /the outcome of task .* was not confirmed/);
  assert.match(impatient.errors.join(), /has ended/);
});

for (const fault of ["reconnect", "stall"]) {
  for (const fails of [false, true]) {
    test(`a ${fails ? "failed" : "finished"} job that returns after a ${fault} ends`, async (t) => {
      const { nc, bus } = await start(t);
      let runs = 0;
      const worker = await bus.tasks.work(
        "a",
        async () => {
          if (++runs > 1) return "second";
          if (fault === "stall") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2800);
          else await Promise.all([nextStatus(nc, "disconnect"), nc.reconnect()]);
          if (fails) throw new Error("once");
          return "first";
        },
        { wait: 2000 },
      );
      const result = await (await bus.tasks.submit("a")).result({ timeout: 30_000 });
      await worker.close();
      assert.deepEqual([result.string(), runs], fails ? ["second", 2] : ["first", 1]);
    });
  }
}

for (const fault of ["reconnect", "stall"]) {
  test(`the result of a job with a key counts after a ${fault} that its handler has missed`, async (t) => {
    const { nc, bus } = await start(t);
    let runs = 0;
    await bus.tasks.work(
      "a",
      async () => {
        if (++runs > 1) return "second";
        if (fault === "stall") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1500);
        else await Promise.all([nextStatus(nc, "disconnect"), nc.reconnect()]);
        return "first";
      },
      { wait: 1000 },
    );
    const result = await bus.tasks.call("a", "", { key: "k", timeout: 30_000 });
    assert.deepEqual([result.string(), runs], ["first", 1]);
  });
}

for (const state of ["running", "stopping"]) {
  test(`a ${state} worker keeps its jobs when its node shuts down`, async (t) => {
    const [leaving, staying] = await startCluster(t);
    const { nc, bus } = await leaving.connect();
    const { tasks } = (await staying.connect()).bus;
    const gate = new Gate();
    const runs: string[] = [];
    const handle = async ({ id, signal }: Job): Promise<never> => {
      runs.push(id);
      await gate.passed;
      throw new Error(`canceled: ${signal.aborted}`);
    };
    const worker = await bus.tasks.work("a", handle, { concurrency: 2, attempts: 1 });
    const submitted = [await tasks.submit("a"), await tasks.submit("a", "", { key: "k" })];
    await eventually(() => runs.length === 2);
    const closed = state === "stopping" && worker.close({ timeout: 100_000 });
    await tasks.work("a", handle, { concurrency: 2 });
    const moved = nextStatus(nc, "reconnect");
    leaving.program?.child.kill("SIGTERM");
    await moved;
    // Without a claim, the jobs would have gone to the other worker by now.
    await sleep(7000);
    gate.open();
    for (const task of submitted) await assert.rejects(task.result(), /canceled: false/);
    await closed;
    assert.equal(runs.length, 2);
  });
}
