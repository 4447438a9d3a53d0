// What `ringbolt/testing` offers beyond the scenarios.

import assert from "node:assert/strict";
import { type Job, RateLimited, Reject } from "ringbolt";
import { define, fakeJob } from "ringbolt/testing";
import { aborted, Gate, test } from "./support/waiting.js";

test("a fake job shows its options, and records what the handler sends", async () => {
  const deadline = new Date("2040-01-01");
  const options = {
    id: "é 1",
    key: "k",
    tenant: "A & B",
    priority: "low",
    parent: "père",
    deadline,
  } as const;
  const job = fakeJob(
    "a",
    async (own) => {
      const { id, key, tenant, priority, parent } = own;
      assert.deepEqual({ id, key, tenant, priority, parent, deadline: own.deadline }, options);
      own.progress("half");
      for (const chunk of ["a", "b"]) void own.write(chunk);
      // The state knows nothing of a chunk that follows its call.
      await Promise.all([own.checkpoint("saved"), own.write("c")]);
      throw new Error([own.string(), ...own.headers].join());
    },
    "input",
    { ...options, headers: { Note: "n" } },
  );
  assert.deepEqual(await job.run(), { type: "failed", error: new Error("input,Note,n") });
  assert.deepEqual(
    [job.progress, job.checkpoints].flat().map((content) => content.string()),
    ["half", "saved"],
  );
  await job.run();
  assert.deepEqual([job.output, job.writes.length], ["ababc", 6]);
  assert.throws(() => fakeJob("a", () => "", "", { delay: 1 } as never), { code: "invalid" });
});

test("typed values make the round trip through their encoding", async () => {
  const part = define<{ n: number }, number>("part");
  const whole = define<number[], unknown, { at: Date }>("whole");
  const job = fakeJob(
    whole,
    async (own) => {
      if (own.state) {
        const ends = (await own.children(part)).map(({ result, error, state }) => result ?? error ?? state);
        return [typeof own.state.at, ...ends];
      }
      for (const n of own.input) await own.spawn(part, { n }, { key: "k" });
      await own.spawn("other", "raw");
      return own.suspend({ at: new Date(0) }, { children: true, timeout: 5, note: "é?" });
    },
    [1, 2, 3, 4],
  );
  assert.deepEqual(await job.run(), {
    type: "suspended",
    state: { at: "1970-01-01T00:00:00.000Z" },
    waiting: { children: true, timeout: 5, note: "é?" },
  });
  const [first, second, third] = job.spawned(part);
  assert.deepEqual([first?.input, first?.key, job.spawned().length], [{ n: 1 }, "k", 5]);
  first?.complete(7);
  second?.fail("broken");
  third?.cancel();
  assert.throws(() => third?.complete(1), /already canceled/);
  await assert.rejects(job.run(), /waits for its child/);
  job.timeOut();
  assert.deepEqual((await job.run()).result, ["string", 7, "broken", "canceled", "submitted"]);
  await assert.rejects(job.run(), /the task is completed/);
  // @ts-expect-error -- The input has a type.
  fakeJob(part, () => 1, "1");
});

test("only what a task waits for wakes it", async () => {
  const job = fakeJob("a", (own) => own.received?.name ?? own.suspend("", { signal: "ok" }));
  assert.throws(() => job.answer(), /does not wait for a signal/);
  await job.run();
  await assert.rejects(job.run(), /is suspended/);
  assert.throws(() => job.signal("other"), /does not wait for the signal/);
  assert.throws(() => job.timeOut(), /does not wait for a time/);
  job.answer();
  assert.throws(() => job.answer(), /does not wait/);
  assert.equal((await job.run()).result?.string(), "ok");
});

test("a pause uses no attempt, and what a worker rejects ends the task", async () => {
  const paused = fakeJob("a", (own) => Promise.reject(new RateLimited(own.attempt)));
  for (const { type, error } of [await paused.run(), await paused.run()]) {
    assert.deepEqual([type, error], ["paused", new RateLimited(1)]);
  }
  const large = new Uint8Array(1_200_000);
  for (const handler of [
    () => large,
    (own: Job) => own.checkpoint(large),
    (own: Job) => own.suspend(large, { signal: "*" }),
    (own: Job) => void own.suspend("", { signal: "*" }),
    (own: Job) => own.suspend("", {}),
    (own: Job) => own.suspend("", { timeout: -1 }),
    (own: Job) => own.suspend(7 as never, { signal: "*" }),
  ]) {
    const job = fakeJob("a", handler);
    assert.ok((await job.run()).error instanceof Reject, String(handler));
    await assert.rejects(job.run(), /the task is rejected/);
  }
});

test("an answer that is not JSON rejects the task, unless the handler catches that", async () => {
  const job = fakeJob("a", (own) => {
    const { received, attempt } = own;
    if (!received) return own.suspend("", { signal: "ok" });
    if (attempt > 1) return received.data.json<string>();
    assert.throws(() => received.data.json(), SyntaxError);
    return JSON.parse("another text") as string;
  });
  await job.run();
  job.answer("yes");
  const { type, error } = await job.run();
  assert.deepEqual([type, error instanceof SyntaxError], ["failed", true]);
  assert.equal((await job.run()).type, "rejected");
});

test("a cancellation reaches the running handler", async () => {
  const started = new Gate();
  const job = fakeJob("a", (own) => (started.open(), aborted(own.signal)));
  const outcome = job.run();
  await started.passed;
  await assert.rejects(job.run(), /still running/);
  job.cancel();
  assert.deepEqual(await outcome, { type: "canceled" });
});

test("a call that needs a server says so", async () => {
  const job = fakeJob("a", async (own) => (await (await own.spawn("b")).result()).data);
  assert.match(String((await job.run()).error), /needs a server/);
  await assert.rejects(define("b").submit(1), { code: "unsupported" });
});

test("a fake job's question takes an answer, but no signal", async () => {
  const job = fakeJob("a", (own) => own.received?.name ?? own.suspend("", { signal: "ok", note: "Pay?" }));
  await job.run();
  assert.throws(() => job.signal("ok", "plain"), /use answer/);
  job.answer("yes");
  assert.equal((await job.run()).type, "completed");
});
