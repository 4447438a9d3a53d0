// Typed tasks, checkpoints, suspensions, signals and children.

import assert from "node:assert/strict";
import { type Job, jsonCodec, Reject, type SuspendOptions } from "ringbolt";
import { fakeJob } from "ringbolt/testing";
import { start } from "./support/servers.js";
import { aborted, eventually, Gate, test } from "./support/waiting.js";

const QUICK = { backoff: { min: 1, max: 1 } };

test("a typed capability sends plain JSON, and rejects what it cannot decode", async (t) => {
  const { bus } = await start(t);
  const half = bus.tasks.define<{ n: number }, number | undefined>("half");
  await half.work(({ input }) => (input.n % 2 ? undefined : input.n / 2));
  assert.equal(await half.call({ n: 0 }), 0);
  assert.equal(await half.call({ n: 1 }), undefined);
  assert.equal((await bus.tasks.call("half", '{"n":8}', { id: "raw" })).string(), "4");
  assert.equal(await (await half.get("raw")).result(), 4);
  await assert.rejects(bus.tasks.call("half", "{"), { reason: "rejected", error: /decode the input/ });
  await assert.rejects(half.submit({ n: NaN }), /NaN has no form/);
  // @ts-expect-error -- The input has a type.
  await half.submit({ n: "2" });
  const strict = bus.tasks.define("strict", {
    codec: { ...jsonCodec(), decode: () => assert.fail("wrong") },
  });
  await strict.work(() => 1);
  await assert.rejects(strict.call(1), { reason: "rejected", error: /wrong/ });
});

test("the status shows the signals that wait, the suspension, and the step of each attempt", async (t) => {
  const { bus } = await start(t);
  const poll = bus.tasks.define<null, string[], string[], string>("poll");
  const task = await poll.submit(null);
  await task.signal("other");
  assert.deepEqual((await task.signal("a vote", "early")).signals, ["other", "a vote"]);
  await poll.work((job) => {
    if (job.step === 3 && job.attempt === 1) throw new Error("again");
    const votes = [...(job.state ?? []), ...(job.received ? [job.received.data] : [])];
    if (votes.length === 2) return votes;
    const note = job.step === 2 ? "Oui?\nNon?" : undefined;
    return job.suspend(votes, { signal: "a vote", timeout: 30 * 86_400_000, note });
  }, QUICK);
  const { state, waiting } = await task.wait({ until: "signal" });
  assert.deepEqual([state, waiting?.signal, waiting?.note], ["working", "a vote", "Oui?\nNon?"]);
  assert.ok(Number(waiting?.until) > Date.now() + 29 * 86_400_000);
  const question = waiting?.question ?? assert.fail();
  await task.answer(question, "late", { id: "é" });
  assert.deepEqual(await task.result(), ["early", "late"]);
  const { errors, attempts } = await task.status();
  assert.deepEqual([errors[0]?.step, attempts.at(-1)?.step, attempts.at(-1)?.attempt], [3, 3, 2]);
  assert.equal((await task.answer(question, "late", { id: "é" })).state, "completed");
  await assert.rejects(task.signal(), { status: 412 });
});

test("a date wakes a task, and an invalid or dropped suspension is an error", async (t) => {
  const { bus, errors } = await start(t);
  const wrong: SuspendOptions[] = [
    {},
    { children: false },
    { signal: "" },
    { timeout: -1 },
    { until: new Date(NaN) },
    { timeout: 1, until: new Date() },
    { children: true, note: "é".repeat(400) },
  ];
  await bus.tasks.work(
    "nap",
    (job) => {
      for (const options of wrong) assert.throws(() => job.suspend("", options), { code: "invalid" });
      if (!job.woken) return job.suspend("rested", { signal: "*", until: new Date(Date.now() + 50) });
      return [job.woken, job.state?.string()].join();
    },
    { attempts: 1 },
  );
  assert.equal((await bus.tasks.call("nap")).string(), "time,rested");
  assert.deepEqual(errors, []);
  await bus.tasks.work("careless", (job) => void job.suspend("", { signal: "*" }));
  await assert.rejects(bus.tasks.call("careless"), { reason: "rejected", error: /must return/ });
});

test("an answer that is not JSON rejects the task, and a retry asks again", async (t) => {
  const { bus } = await start(t);
  await bus.tasks.work(
    "ask",
    (job) => job.received?.data.json<string>() ?? job.suspend("", { signal: "ok" }),
  );
  const task = await bus.tasks.submit("ask");
  const answer = async (data: string): Promise<void> => {
    const question = await task.question();
    assert.ok(question);
    await task.answer(question, data);
  };
  await answer("yes");
  await assert.rejects(task.result(), { reason: "rejected", error: /cannot decode the signal/ });
  await task.retry();
  await answer('"yes"');
  assert.equal((await task.result()).string(), "yes");
});

test("a worker and a fake job agree on an invalid suspension and an oversized child", async (t) => {
  const { bus } = await start(t);
  const cases: [(job: Job) => ReturnType<Job["suspend"]> | Promise<string>, string, string, RegExp][] = [
    [(job) => job.suspend("", {}), "rejected", "rejected", /cannot suspend: a suspension needs/],
    // Only its headers make the request too large.
    [async (job) => (await job.spawn("b", new Uint8Array(1 << 20))).id, "exhausted", "failed", /max_payload/],
  ];
  for (const [handler, reason, type, error] of cases) {
    await bus.tasks.work(type, handler, { attempts: 1 });
    await assert.rejects(bus.tasks.call(type), { reason, error });
    const job = fakeJob("a", handler);
    const outcome = await job.run();
    assert.deepEqual([outcome.type, job.spawned()], [type, []]);
    assert.match(String(outcome.error), error);
  }
});

test("typed children inherit the tenant and the priority, also from a parent with a long id", async (t) => {
  const { bus } = await start(t);
  const tree = bus.tasks.define<number | number[]>("tree");
  await tree.work(async (job) => {
    if (typeof job.input === "number") {
      if (job.input < 0) throw new Reject("negative");
      return [job.input, job.parent, job.tenant, job.priority].join();
    }
    if (job.woken) return (await job.children(tree)).map(({ result, error }) => result ?? error);
    await Promise.all(job.input.map((input) => job.spawn(tree, input)));
    return job.suspend(null, { children: true });
  });
  for (const id of ["père", "x".repeat(200)]) {
    const results = await tree.call([1, 1, 2, -1], { id, tenant: "A & B", priority: "low" });
    assert.deepEqual(results, [...[1, 1, 2].map((input) => `${input},${id},A & B,low`), "negative"]);
    assert.equal((await bus.tasks.list({ parent: id })).length, 4);
  }
});

test("canceling a parent stops its child, which can then store nothing", async (t) => {
  const { bus } = await start(t);
  const jobs: Job[] = [];
  const gate = new Gate();
  await bus.tasks.work("child", (job) => (jobs.push(job), gate.passed));
  await bus.tasks.work("parent", async (job) => {
    await job.spawn("child", "", { name: "only" });
    return job.suspend("", { children: true });
  });
  const task = await bus.tasks.submit("parent", "", { id: "p", headers: { Traceparent: "00-ab-cd-01" } });
  await eventually(() => jobs.length);
  const [job = assert.fail()] = jobs;
  assert.deepEqual([job.id, job.headers.get("traceparent")], ["p-1-only", "00-ab-cd-01"]);
  await task.cancel();
  await aborted(job.signal);
  void job.write("not awaited");
  for (const call of [() => job.write("x"), () => job.checkpoint("x"), () => job.spawn("child")]) {
    await assert.rejects(call, { code: "canceled" });
  }
  gate.open();
});

test("concurrent spawns are sent together, and keep their order", async (t) => {
  const { bus, nc, server } = await start(t);
  // The first child of a capability waits for its queue, and the next would overtake it.
  const capabilities = Array.from({ length: 300 }, (_, index) => (index === 20 ? "new" : "work"));
  await bus.tasks.work("work", async (job) => {
    if (job.parent) return;
    server.program?.child.kill("SIGSTOP");
    const sent = nc.stats().outMsgs;
    const spawns = capabilities.map((capability, index) => job.spawn(capability, String(index)));
    await eventually(() => nc.stats().outMsgs >= sent + 256);
    server.program?.child.kill("SIGCONT");
    const ids = (await Promise.all(spawns)).map((child) => child.id);
    return JSON.stringify([ids, (await job.children()).map((child) => child.id)]);
  });
  const [spawned, listed] = (await bus.tasks.call("work")).json<[string[], string[]]>();
  assert.deepEqual([listed.length, listed], [300, spawned]);
});

test("a checkpoint covers the spawns that are in flight with it", async (t) => {
  const { tasks } = (await start(t)).bus;
  await tasks.work("parent", async (job) => {
    for (const input of ["same", "other"]) {
      await Promise.all([job.spawn("part", input), job.spawn("part", input), job.checkpoint(input)]);
    }
    await job.spawn("part", "same", { name: "third" });
    await job.spawn("part", "same");
  });
  await assert.rejects(tasks.call("parent"), { reason: "rejected", error: /give this child a name/ });
  assert.equal((await tasks.list({ capability: "part" })).length, 5);
});
