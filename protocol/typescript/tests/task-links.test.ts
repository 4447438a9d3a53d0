// Workers behind a slow or broken link.

import assert from "node:assert/strict";
import { Link } from "./support/link.js";
import { start } from "./support/servers.js";
import { eventually, Gate, test } from "./support/waiting.js";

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
