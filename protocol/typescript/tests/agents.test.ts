// The agent registry.

import assert from "node:assert/strict";
import { Svcm } from "@nats-io/services";
import { connect } from "@nats-io/transport-node";
import { ringbolt } from "ringbolt";
import { Program, setting } from "./support/processes.js";
import { freeAddress, start, writeConfig } from "./support/servers.js";
import { aborted, collect, eventually, Gate, sleep, test } from "./support/waiting.js";

test("an agent is found and called until it closes", async (t) => {
  const { bus } = await start(t);
  const registration = { name: "crier", caps: ["say.loud"], ttl: 60_000, loadPerCall: 0.1, meta: { a: 1 } };
  const agent = await bus.agents.register(registration, (_, { capability }) => capability);
  await agent.report({ load: 0.5 });
  const [found] = (await bus.agents.find({ all: ["say.loud"] })).agents;
  assert.deepEqual([found?.id, found?.load, found?.ttl, found?.meta], [agent.id, 0.5, 60_000, { a: 1 }]);
  assert.deepEqual(await bus.agents.get(agent.id), found);
  assert.equal((await bus.agents.call("say.loud")).string(), "say.loud");
  await assert.rejects(agent.report({ load: Infinity }), { code: "invalid" });
  await assert.rejects(
    bus.agents.register({ name: "a", caps: ["*"] }, () => ""),
    { status: 400 },
  );
  await agent.close();
  assert.equal(await bus.agents.get(agent.id), undefined);
  await assert.rejects(bus.agents.call("say.loud"), { code: "no_responders" });
});

test("list reads every page", async (t) => {
  const { bus } = await start(t);
  const registration = { name: "large", meta: { text: "x".repeat(15_000) } };
  await Promise.all(Array.from({ length: 20 }, () => bus.agents.register(registration, () => "")));
  assert.ok((await bus.agents.find({ pick: "all" })).cursor);
  assert.equal((await bus.agents.list()).length, 20);
});

test("an agent with a full queue refuses calls, and close() answers the others", async (t) => {
  const { server, bus } = await start(t);
  const other = await server.connect();
  const [started, gate] = [new Gate(), new Gate()];
  const agent = await other.bus.agents.register(
    { name: "a", caps: ["slow"] },
    async () => {
      started.open();
      await gate.passed;
      return "done";
    },
    { concurrency: 1 },
  );
  const reply = bus.agents.call("slow", "", { timeout: 120_000 });
  await started.passed;
  const waiting = bus.agents.call("slow", "", { timeout: 120_000 });
  // Without a deadline, the next call could overtake these.
  for (let count = 1; count < 16_384; count++) bus.publish("$REG.call.slow", "", { deadline: 120_000 });
  await assert.rejects(bus.agents.call("slow", "", { timeout: 120_000 }), { status: 429 });
  const closed = agent.close().then(() => other.nc.close());
  await eventually(async () => (await bus.agents.list()).length === 0);
  gate.open();
  await closed;
  assert.deepEqual([(await reply).string(), (await waiting).string()], ["done", "done"]);
});

test("a caller learns that its agent went away", async (t) => {
  const { server, bus } = await start(t);
  const other = await server.connect();
  const agent = await other.bus.agents.register({ name: "a", caps: ["die"] }, async (_, { signal }) => {
    await other.nc.close();
    await aborted(signal);
  });
  await assert.rejects(bus.agents.call("die", "", { timeout: Infinity }), { code: "agent_lost" });
  await agent.close();
});

test("after a restart an agent returns with its state, and a watcher sees the difference", async (t) => {
  const { server, nc, bus } = await start(t);
  const agent = await bus.agents.register({ name: "a" }, () => "");
  const changes = bus.agents.watch()[Symbol.asyncIterator]();
  const next = async (): Promise<string> => {
    const step = await changes.next();
    return step.done ? "done" : `${step.value.event} ${step.value.agent.load}`;
  };
  assert.equal(await next(), "up 0");
  for (const junk of ["", "null", "{}"]) nc.publish("$EVENTS.agent.up", junk);
  await agent.report({ healthy: false });
  assert.equal(await next(), "unhealthy 0");
  await server.kill();
  await agent.report({ load: 2 });
  await server.start();
  assert.deepEqual([await next(), await next()], ["down 0", "up 2"]);
  await agent.close();
  assert.equal(await next(), "down 2");
});

test("a TTL is renewed, and an expired agent registers again", async (t) => {
  const { bus } = await start(t);
  const agent = await bus.agents.register({ name: "a", ttl: 1500 }, () => "");
  const { id } = agent;
  await sleep(2000);
  assert.ok(await bus.agents.get(id));
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2500);
  await eventually(() => agent.id !== id && bus.agents.get(agent.id));
});

test("behind a nats-server leaf node, an agent gets a TTL", async (t) => {
  const [hub, servers] = [await freeAddress(), await freeAddress()];
  const { bus } = await start(t, [`--leaf=${hub}`]);
  const config = writeConfig(`listen: "${servers}"\nleafnodes { remotes: [{ url: "nats://${hub}" }] }`);
  const leaf = new Program(t, setting("RINGBOLT_NATS_SERVER"), ["-c", config]);
  await eventually(() => leaf.stderr.includes("Server is ready"));
  const nc = await connect({ servers });
  t.after(() => nc.close());
  assert.throws(() => ringbolt(nc), /not a ringbolt server/);
  const far = ringbolt(nc, { behindLeaf: true });
  await assert.rejects(
    far.queue("jobs", { group: "g" }).work(() => undefined),
    { code: "unsupported" },
  );
  const { agents } = far;
  await eventually(() => agents.list().catch(() => false));
  const agent = await agents.register({ name: "far", caps: ["ping"] }, () => "pong");
  assert.equal((await bus.agents.get(agent.id))?.ttl, 30_000);
  assert.equal((await bus.agents.call("ping")).string(), "pong");
  await agent.close();
  assert.deepEqual(await bus.agents.list(), []);
});

test("an agent of the NATS services API shares the connection", async (t) => {
  const { nc, bus } = await start(t);
  // That package declares its own version of the connection's type.
  const service = await new Svcm(nc as never).add({ name: "agents", version: "1.0.0" });
  service.addEndpoint("prompt", (_, call) => void call.respond("from the service"));
  await bus.agents.register(
    { name: "a", caps: ["relay"] },
    async () => (await nc.request("prompt", "", { timeout: 60_000 })).data,
  );
  assert.equal((await bus.agents.call("relay")).string(), "from the service");
  const [ping] = await collect(bus.gather("$SRV.PING", "", { count: 1 }));
  assert.equal(ping?.json<{ name: string }>().name, "agents");
});

test("a task worker is marked, and a call to it advises a task", async (t) => {
  const { bus } = await start(t);
  const worker = await bus.tasks.work("work", () => "");
  assert.deepEqual((await bus.agents.list())[0]?.meta, { task_worker: true });
  await assert.rejects(bus.agents.call("work"), { code: "no_responders", message: /submit a task/ });
  await worker.close();
});
