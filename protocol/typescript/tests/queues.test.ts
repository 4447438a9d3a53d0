// Work queues of both kinds, and their dead letters.

import assert from "node:assert/strict";
import { Reject, textCodec } from "ringbolt";
import { leaderOf, nextStatus, start, startCluster } from "./support/servers.js";
import { aborted, collect, eventually, Gate, sleep, test } from "./support/waiting.js";

for (const kind of [{ group: "memory" }, { group: "disk", durable: true }] as const) {
  test(`${kind.group}: results arrive unchanged, and a repeated id is dropped`, async (t) => {
    const { bus } = await start(t);
    const queue = bus.queue("echo", { ...kind, codec: textCodec, resultCodec: textCodec });
    await queue.work((job) => job.data);
    for (const text of ["é", "", "-NAK"]) assert.equal(await queue.request(text), text);
    for (const duplicate of [false, true]) {
      assert.equal((await queue.submit("", { id: "7" })).duplicate, duplicate);
    }
    const silent = bus.queue<number, undefined>("silent", { ...kind, group: "silent" });
    await silent.work(() => undefined);
    await silent.request(1);
  });

  test(`${kind.group}: a handler that runs three times the wait gets its job once`, async (t) => {
    const { server, bus } = await start(t);
    const attempts: number[] = [];
    const options = { ...kind, wait: 1500, maxDeliveries: 1 };
    for (const own of [bus, (await server.connect()).bus]) {
      await own.queue("slow", options).work(async (job) => {
        attempts.push(job.attempt);
        await sleep(4500);
      });
    }
    await bus.queue("slow", options).request(null, { timeout: 60_000 });
    assert.deepEqual(attempts, [1]);
  });

  test(`${kind.group}: exceptions, rejections and undecodable jobs become dead letters`, async (t) => {
    const { nc, bus, errors } = await start(t);
    const letters = bus.deadLetters("jobs.>");
    await letters.ready;
    const queue = bus.queue<string>("jobs.a", { ...kind, maxDeliveries: 2 });
    await queue.work(({ data }) => {
      throw data === "reject" ? new Reject("no URL") : new Error("a\r\nb");
    });
    await assert.rejects(queue.request("throw"), { reason: "exhausted", error: "Error: a  b" });
    await assert.rejects(queue.request("reject"), { reason: "rejected", error: "no URL" });
    nc.publish("jobs.a", Uint8Array.of(0x89, 0x52, 0x42, 1));
    const found = await collect(letters, 3);
    assert.deepEqual(
      found.map((letter) => [letter.subject, letter.class, letter.deliveries].join()),
      ["jobs.a,transient,2", "jobs.a,permanent,1", "jobs.a,permanent,1"],
    );
    assert.equal(found[0]?.json(), "throw");
    assert.match(found[2]?.error ?? "", /typed message in binary form/);
    assert.equal(errors.length, 2);
    await eventually(
      async () => (await collect(bus.storedDeadLetters("jobs.*"))).length === (kind.durable ? 3 : 0),
    );
  });

  test(`${kind.group}: a worker fills its slots, and close() finishes them`, async (t) => {
    const { bus } = await start(t);
    const queue = bus.queue<number, number>("jobs", kind);
    const gate = new Gate();
    let started = 0;
    const worker = await queue.work(
      async (job) => {
        started++;
        await gate.passed;
        return job.data;
      },
      { concurrency: 3 },
    );
    const results = Promise.all([1, 2, 3].map((number) => queue.request(number)));
    await eventually(() => started === 3);
    await queue.submit(4);
    const closed = worker.close();
    await sleep(200);
    gate.open();
    await closed;
    assert.deepEqual([await results, started], [[1, 2, 3], 3]);
  });

  test(`${kind.group}: a handler that stops at the deadline does not complete its job`, async (t) => {
    const { bus } = await start(t);
    const queue = bus.queue("jobs", kind);
    const worker = await queue.work((job) => aborted(job.signal));
    await assert.rejects(queue.request(1, { deadline: 300, timeout: 60_000 }), { reason: "expired" });
    await worker.close();
  });
}

test("a worker follows the wait and the order of an existing group", async (t) => {
  const { nc, bus } = await start(t);
  const group = { group: "g", durable: true } as const;
  await bus.queue("jobs.*", { ...group, wait: 1500, ordered: "subject" }).submit(1, { subject: "jobs.a" });
  const attempts: number[] = [];
  await bus.queue("jobs.*", group).work(async (job) => {
    if (attempts.push(job.attempt) > 1) return;
    await sleep(3000);
    await nc.reconnect();
    await aborted(job.signal);
  });
  await eventually(() => attempts.length === 2);
  assert.deepEqual(attempts, [1, 2]);
});

test("the server accepts every option, and bad ones are named", async (t) => {
  const { bus } = await start(t);
  const common = {
    group: "g",
    wait: 5000,
    pending: 9,
    poison: 2,
    breaker: false,
    backoff: { min: 1, max: 2 },
  };
  await bus.queue("a", { ...common, reserve: 0, key: "User" }).work(() => undefined);
  const durable = {
    ...common,
    durable: true,
    replicas: 1,
    inflight: 5,
    ordered: "header:User",
    balance: "latency",
  } as const;
  await bus.queue("b", durable).submit(1);
  await assert.rejects(
    bus.queue("b", { ...durable, pending: 1, update: true }).submit(2),
    /maximum messages/,
  );
  // @ts-expect-error A durable group has no key.
  assert.throws(() => bus.queue("a", { group: "g", durable: true, key: "User" }), /no option key/);
  // @ts-expect-error Only a durable group has replicas.
  assert.throws(() => bus.queue("a", { group: "g", replicas: 3 }), /replicas needs the option durable/);
  for (const bad of [
    { group: "a;b" },
    { wait: 0 },
    { backoff: { min: 2, max: 1 } },
    { max: 3 },
    { key: "a b" },
  ]) {
    assert.throws(() => bus.queue("a", { group: "g", ...bad }), { code: "invalid" });
  }
  await assert.rejects(bus.queue("a.*", common).submit(1), /wildcard/);
  await assert.rejects(bus.queue("nobody", common).submit(1), { code: "no_responders" });
});

test("a refused subscription fails only its own worker", async (t) => {
  const { bus } = await start(t, []);
  const join = (durable: boolean): Promise<unknown> =>
    bus.queue("a", { group: "g", durable }).work(() => undefined);
  await Promise.all([join(false), assert.rejects(join(true), /streams are not enabled/), join(false)]);
});

test("no confirmed job is lost when the leader is killed", async (t) => {
  const nodes = await startCluster(t);
  const options = { group: "g", durable: true, replicas: 3, wait: 3000 } as const;
  const done = new Set<number>();
  for (const node of nodes) {
    await (await node.connect()).bus.queue<number>("jobs", options).work(async (job) => {
      await sleep(20);
      done.add(job.data);
    });
  }
  const leader = await leaderOf((await nodes[0].connect()).bus, nodes, "GROUP_g");
  const queue = (await leader.connect()).bus.queue<number>("jobs", options);
  for (let number = 0; number < 40; number++) {
    await Promise.all([
      queue.submit(number, { id: String(number), timeout: 60_000 }),
      number === 20 && leader.kill(),
    ]);
  }
  await eventually(() => done.size === 40);
});

for (const when of ["alone", "while others join"]) {
  test(`a worker that has rejoined without a leader reports a later refusal ${when}`, async (t) => {
    const [node, ...others] = await startCluster(t);
    const { nc, bus, errors } = await node.connect({ ignoreClusterUpdates: true });
    const options = { group: "g", durable: true, replicas: 3 } as const;
    await bus.queue("jobs", { ...options, wait: 600_000 }).work(() => undefined);
    const queue = bus.queue<number, number>("jobs", options);
    await queue.work((job) => job.data);
    nc.subscribe("jobs", { queue: "g;ack;durable;wait=30s;declare;update" }).unsubscribe();
    await nc.flush();
    await Promise.all(others.map((other) => other.kill()));
    await sleep(3000);
    await Promise.all([nextStatus(nc, "reconnect"), nc.reconnect()]);
    await sleep(3000);
    assert.equal(errors.length, 0);
    const done = new AbortController();
    t.after(() => done.abort());
    const keepJoining = async (): Promise<void> => {
      while (when !== "alone" && !done.signal.aborted) {
        const worker = await queue.work((job) => job.data).catch(() => undefined);
        await worker?.close();
      }
    };
    const joining = Promise.all([keepJoining(), keepJoining(), keepJoining()]);
    await Promise.all(others.map((other) => other.start()));
    await eventually(() => errors.some(({ message }) => message.includes("has wait=30s, not wait=10m0s")));
    done.abort();
    await joining;
    assert.equal(await queue.request(7, { timeout: 60_000 }), 7);
  });
}

test("a worker runs its job once while another on its connection is refused", async (t) => {
  const { bus } = await start(t);
  const options = { group: "g", durable: true } as const;
  const queue = bus.queue<number, number>("jobs", { ...options, wait: 30_000 });
  const attempts: number[] = [];
  await queue.work(async (job) => {
    attempts.push(job.attempt);
    const refused = bus.queue("jobs", { ...options, wait: 600_000 }).work(() => undefined);
    await assert.rejects(refused, /not wait=10m0s/);
    // The worker joins again after 5 s.
    await sleep(job.data === 7 ? 6000 : 0);
    return job.data;
  });
  assert.equal(await queue.request(7, { timeout: 30_000 }), 7);
  assert.equal(await queue.request(8, { timeout: 30_000 }), 8);
  assert.deepEqual(attempts, [1, 1]);
});
