// Stored output: writers that gather chunks, and viewers that come late, resume and reconnect.

import assert from "node:assert/strict";
import type { OutputEvent } from "ringbolt";
import { start } from "./support/servers.js";
import { collect, eventually, Gate, test } from "./support/waiting.js";

function show(event: OutputEvent): string {
  if (event.type === "chunk") return event.text;
  return event.type === "cut" ? `[${event.reason}]` : `[${event.step}.${event.attempt}]`;
}

test("a viewer sees where attempts start, and can resume after any chunk", async (t) => {
  const { bus } = await start(t);
  const task = await bus.tasks.submit("talk");
  const live = collect(task.output());
  await bus.tasks.work(
    "talk",
    (job) => {
      for (const chunk of ["a", "", "b", "c"]) void job.write(chunk);
      if (job.step === 2) return "";
      if (job.attempt === 1) throw new Error("again");
      return job.suspend("", { timeout: 1 });
    },
    { backoff: { min: 1, max: 1 } },
  );
  const expected = "[1.1] a b c [1.2] a b c [2.1] a b c".split(" ");
  assert.deepEqual((await live).map(show), expected);
  let cursor: string | undefined;
  for (const [index, event] of (await collect(task.output())).entries()) {
    if (event.type !== "chunk") continue;
    // One cursor is from a viewer that has itself resumed at every chunk.
    cursor = (await collect(task.output({ cursor }))).find((own) => own.type === "chunk")?.cursor;
    for (const from of [cursor, event.cursor]) {
      assert.deepEqual((await collect(task.output({ cursor: from }))).map(show), expected.slice(index + 1));
    }
  }
  for (const wrong of ["nonsense", "1\r\n", "+1~f", "+1~f09f9880"]) {
    await assert.rejects(collect(task.output({ cursor: wrong })), { code: "invalid" });
  }
});

test("chunks are copied and gathered, and a character may span them", async (t) => {
  const { nc, bus } = await start(t);
  const text = "é😀".repeat(10_000);
  await bus.tasks.work(
    "talk",
    async (job) => {
      const reused = new Uint8Array(1);
      assert.throws(() => job.write(new Uint8Array(nc.info?.max_payload ?? 0)), { code: "invalid" });
      for (const byte of Buffer.from(text)) await job.write(reused.fill(byte));
    },
    { attempts: 1 },
  );
  const task = await bus.tasks.submit("talk");
  await task.result();
  assert.ok(nc.stats().outMsgs < 100);
  const events = await collect(task.output());
  assert.deepEqual([events.length, events.map(show).join("")], [60_001, `[1.1]${text}`]);
});

test("a viewer that resumes within a character gets all of it", async (t) => {
  const { bus } = await start(t);
  const text = "a😀é€b";
  const task = await bus.tasks.submit("talk");
  const live: OutputEvent[] = [];
  await bus.tasks.work("talk", async (job) => {
    for (const [index, byte] of Buffer.from(text).entries()) {
      await job.write(Uint8Array.of(byte));
      // This viewer gets each chunk in an answer of its own.
      await eventually(() => live.length === index + 2);
    }
  });
  for await (const event of task.output()) live.push(event);
  const rest = async (cursor: string): Promise<string> =>
    (await collect(task.output({ cursor }))).map(show).join("");
  for (const events of [live, await collect(task.output())]) {
    let seen = "";
    for (const event of events.filter((own) => own.type === "chunk")) {
      seen += event.text;
      assert.equal(seen + (await rest(event.cursor)), text);
    }
  }
  let [resumed, cursor] = ["", ""];
  while (resumed.length < text.length) {
    const events = await collect(task.output({ cursor }));
    const chunk = events.find((own) => own.type === "chunk") ?? assert.fail();
    [resumed, cursor] = [resumed + chunk.text, chunk.cursor];
  }
  assert.equal(resumed, text);
  // The clients of all languages use this form.
  assert.equal(await rest("+3~f09f"), text.slice(1));
});

test("a character whose start is gone is left out", async (t) => {
  const { bus } = await start(t);
  const bytes = Buffer.from("😀b");
  await bus.tasks.work("talk", async (job) => {
    await job.write(bytes.subarray(0, 2));
    await job.checkpoint("");
    await bus.request("$JS.API.STREAM.PURGE.TASK_OUTPUT");
    await job.write(bytes.subarray(2));
  });
  const task = await bus.tasks.submit("talk");
  await task.result();
  assert.deepEqual((await collect(task.output())).map(show), ["[expired]", "[1.1]", "b"]);
});

test("a writer and a viewer continue across a restart of the server", async (t) => {
  const { server, bus } = await start(t);
  const gate = new Gate();
  await bus.tasks.work("talk", async (job) => {
    await job.write("before");
    await gate.passed;
    await job.write("during");
    await job.checkpoint("");
    await job.write("after");
  });
  const task = await bus.tasks.submit("talk");
  const seen = [];
  for await (const event of task.output()) {
    if (seen.push(show(event)) !== 2) continue;
    await server.kill();
    gate.open();
    await server.start();
  }
  assert.deepEqual(seen, ["[1.1]", "before", "during", "after"]);
});

test("the handler and the viewer learn that a limit has cut the output", async (t) => {
  const { bus } = await start(t);
  await bus.tasks.work("flood", async (job) => {
    while (!job.outputCut) await job.write(new Uint8Array(200_000));
    await job.write("dropped");
    return job.outputCut;
  });
  const task = await bus.tasks.submit("flood");
  assert.equal((await task.result()).string(), "limit");
  const [last, cut] = (await collect(task.output())).slice(-2);
  assert.deepEqual(cut, { type: "cut", reason: "limit" });
  assert.equal(last?.type, "chunk");
  assert.deepEqual(await collect(task.output({ cursor: last.cursor })), [cut]);
});

test("a handler that never waits for its writes fails before it fills the memory", async (t) => {
  const { bus } = await start(t);
  await bus.tasks.work(
    "flood",
    (job) => {
      for (let count = 0; count < 100; count++) void job.write(new Uint8Array(200_000));
    },
    { attempts: 1 },
  );
  await assert.rejects(bus.tasks.call("flood"), { error: /await job.write/ });
});

test("a viewer learns that output is gone, and its wait can be ended", async (t) => {
  const { bus } = await start(t);
  await bus.tasks.work("talk", async (job) => {
    await job.write(job.woken ? "new" : "old");
    return job.woken ?? job.suspend("", { signal: "*" });
  });
  const task = await bus.tasks.submit("talk");
  await task.wait({ until: "signal" });
  await assert.rejects(collect(task.output({ timeout: 200 })), { code: "timeout" });
  await assert.rejects(collect(task.output({ signal: AbortSignal.timeout(50) })), { name: "TimeoutError" });
  await bus.request("$JS.API.STREAM.PURGE.TASK_OUTPUT");
  await task.signal();
  await task.result();
  assert.deepEqual((await collect(task.output())).map(show), ["[expired]", "[2.1]", "new"]);
});
