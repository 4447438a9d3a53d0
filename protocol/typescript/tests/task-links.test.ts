// Workers and callers behind a slow or broken link.

import assert from "node:assert/strict";
import { Link } from "./support/link.js";
import { start } from "./support/servers.js";
import { eventually, Gate, sleep, test } from "./support/waiting.js";

for (const kind of ["result", "suspension", "checkpoint", "write", "spawn"]) {
  test(`a ${kind} is not repeated while it is on its way`, async (t) => {
    const { server, bus } = await start(t);
    const link = new Link();
    const far = await link.connect(server, 100);
    const data = new Uint8Array(350_000);
    const worker = await far.bus.tasks.work("a", async (job) => {
      if (kind === "suspension") return job.suspend(data, { signal: "never" });
      if (kind === "checkpoint") await job.checkpoint(data);
      if (kind === "write") await job.write(data);
      if (kind === "spawn") await job.spawn("b", data);
      return kind === "result" ? data : "";
    });
    const task = await bus.tasks.submit("a");
    await eventually(() => task.status().then(({ state, waiting }) => waiting ?? state === "completed"));
    await worker.close();
    await far.nc.flush();
    assert.deepEqual([Math.floor(link.sentBytes / data.length), far.errors], [1, []]);
  });
}

for (const lastWriter of [1, 2]) {
  test(`the first result wins and ends the output, if run ${lastWriter} wrote last`, async (t) => {
    const { server, bus } = await start(t);
    const link = new Link();
    const far = await link.connect(server);
    const [firstStarted, secondStarted, firstEnded] = [new Gate(), new Gate(), new Gate()];
    const first = await far.bus.tasks.work("a", async (job) => {
      await job.write("run 1");
      await job.checkpoint("written");
      firstStarted.open();
      await secondStarted.passed;
      return "run 1";
    });
    const task = await bus.tasks.submit("a");
    await firstStarted.passed;
    // A closing worker does not subscribe again, so the job cannot return to it.
    const closing = first.close();
    await bus.tasks.work("a", async (job) => {
      if (lastWriter === 2) await job.write("run 2");
      await job.checkpoint("written");
      secondStarted.open();
      await firstEnded.passed;
      return "run 2";
    });
    link.cut();
    await closing;
    firstEnded.open();
    let text = "";
    for await (const event of task.output()) text = event.type === "chunk" ? text + event.text : "";
    assert.deepEqual([(await task.result()).string(), text], ["run 1", "run 1"]);
  });
}

test("a caller leaves a forgotten connection within one submission", async (t) => {
  const { server } = await start(t);
  const link = new Link();
  const { bus } = await link.connect(server);
  await bus.tasks.submit("a");
  link.hold();
  await bus.tasks.submit("a");
  assert.equal((await bus.tasks.list()).length, 2);
});

test("a caller checks its connection after a long gap", async (t) => {
  const { server } = await start(t);
  const link = new Link();
  const { bus } = await link.connect(server);
  await bus.tasks.submit("a");
  link.hold();
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 45_000);
  // This request is sent once, and fails with its connection long before its timeout.
  await assert.rejects(bus.request("$JS.API.INFO", "", { timeout: 30_000 }), { code: "disconnected" });
  await bus.tasks.submit("a");
});

test("a subscriber keeps its connection while the server stalls", async (t) => {
  const { server } = await start(t);
  const link = new Link();
  const { nc, bus } = await link.connect(server);
  nc.subscribe("news");
  await nc.flush();
  const connection = nc.info?.client_id;
  link.hold();
  await assert.rejects(bus.request("$JS.API.INFO", "", { timeout: 100 }), { code: "timeout" });
  await sleep(4000);
  link.release();
  await bus.tasks.submit("a");
  assert.deepEqual([typeof connection, nc.info?.client_id], ["number", connection]);
});
