// The systems that the benchmark compares. Each gets new servers, a submitter, and a worker that echoes.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { Queue, QueueEvents, Worker } from "bullmq";
import { newDirectory, Program, type Scope } from "../tests/support/processes.js";
import { freeAddress, Server, startCluster } from "../tests/support/servers.js";
import { eventually } from "../tests/support/waiting.js";
import { startGraphile } from "./graphile.js";

const SLOTS = 64;

export interface Variant {
  /** `call` and `submit` are ringbolt's. The latter is followed by `result`. */
  way: "BullMQ" | "graphile-worker" | "call" | "submit";
  layout: "one server" | "two shards" | "three replicas";
  bytes: number;
  /** Unfinished tasks at a time. */
  window: number;
}

export interface System {
  servers: Program[];
  /** Submits a task, waits for its result, and checks it. */
  perform(id: string): Promise<void>;
}

/** The scope must run its cleanups in reverse order. A second core is used only by a second shard. */
export function startSystem(scope: Scope, variant: Variant, cores: number[]): Promise<System> {
  const own = cores.slice(0, variant.layout === "two shards" ? 2 : 1);
  if (variant.way === "graphile-worker") return startGraphileWorker(scope, variant, own);
  return variant.way === "BullMQ" ? startBullMq(scope, variant, own) : startRingbolt(scope, variant, own);
}

async function startRingbolt(
  scope: Scope,
  { way, layout, bytes }: Variant,
  cores: number[],
): Promise<System> {
  const directories: string[] = [];
  scope.after(() => directories.forEach((directory) => rmSync(directory, { recursive: true })));
  const flags = cores.length === 1 ? ["--shards=1"] : [];
  const nodes =
    layout === "three replicas"
      ? await startCluster(scope, flags, cores)
      : ([await Server.start(scope, ["--streams-directory=data", ...flags], cores)] as const);
  directories.push(...nodes.map((node) => node.directory));
  const { tasks } = (await nodes[0].connect()).bus;
  const { bus, errors } = await nodes[0].connect();
  const worker = await bus.tasks.work("echo", (job) => job.data, { concurrency: SLOTS });
  scope.after(() => worker.close());
  const input = Buffer.alloc(bytes, "task");
  return {
    servers: nodes.flatMap((node) => node.program ?? []),
    perform: async (id) => {
      const result =
        way === "call"
          ? await tasks.call("echo", input, { id })
          : await (await tasks.submit("echo", input, { id })).result();
      assert.ifError(errors[0]);
      assert.ok(input.equals(result.data));
    },
  };
}

async function startGraphileWorker(scope: Scope, { bytes }: Variant, cores: number[]): Promise<System> {
  const { postgres, call } = await startGraphile(scope, cores, SLOTS);
  const input = "".padEnd(bytes, "task");
  return { servers: [postgres], perform: async (id) => assert.ok((await call(id, input)) === input) };
}

async function startBullMq(scope: Scope, { bytes }: Variant, cores: number[]): Promise<System> {
  const directory = newDirectory();
  scope.after(() => rmSync(directory, { recursive: true }));
  const [host = "", port = ""] = (await freeAddress()).split(":");
  const flags = [
    "--bind",
    host,
    "--port",
    port,
    "--appendonly",
    "yes",
    "--appendfsync",
    "always",
    "--save",
    "",
  ];
  const redis = new Program(scope, "taskset", ["-c", cores.join(), "redis-server", ...flags], directory);
  await eventually(() => redis.hasEnded || redis.stdout.includes("Ready to accept connections"));
  assert.ok(!redis.hasEnded, redis.stdout + redis.stderr);
  scope.after(async () => {
    // An orderly stop also ends a child that is rewriting the log.
    redis.child.kill("SIGTERM");
    await redis.output();
  });

  const connection = { host, port: Number(port) };
  const queue = new Queue<string, string>("echo", { connection });
  const events = new QueueEvents("echo", { connection, lastEventId: "0" });
  const worker = new Worker<string, string>("echo", (job) => Promise.resolve(job.data), {
    connection,
    concurrency: SLOTS,
  });
  for (const part of [queue, events, worker]) {
    scope.after(() => part.close());
    part.setMaxListeners(0);
    await part.waitUntilReady();
  }
  const input = "".padEnd(bytes, "task");
  return {
    servers: [redis],
    perform: async (jobId) => {
      const job = await queue.add("echo", input, { jobId });
      assert.ok((await job.waitUntilFinished(events)) === input);
    },
  };
}
