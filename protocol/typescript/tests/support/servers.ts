// Real servers with two shards, alone or as a cluster, and clients of them.

import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { existsSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { join } from "node:path";
import { connect, type NatsConnection, type NodeConnectionOptions } from "@nats-io/transport-node";
import { type Bus, ringbolt } from "ringbolt";
import { newDirectory, Program, type Scope, setting } from "./processes.js";
import { eventually } from "./waiting.js";

export interface Client {
  nc: NatsConnection;
  bus: Bus;
  /** What `onError` has received. */
  errors: Error[];
}

async function isFree(address: string): Promise<boolean> {
  const listener = createServer().listen(Number(address.split(":")[1]), "127.0.0.1");
  try {
    await once(listener, "listening");
    await once(listener.close(), "close");
    return true;
  } catch {
    return false;
  }
}

let nextPort = randomInt(10_000, 19_000);

/** Its port is below the ephemeral range, so that no connection takes it during a restart. */
export async function freeAddress(): Promise<string> {
  for (;;) {
    const address = `127.0.0.1:${nextPort++}`;
    if (await isFree(address)) return address;
  }
}

export class Server {
  readonly directory = newDirectory();
  program: Program | undefined;

  static async start(scope: Scope, flags = ["--streams-directory=data"], cores?: number[]): Promise<Server> {
    const server = new Server(scope, flags, await freeAddress(), await freeAddress(), cores);
    await server.start();
    return server;
  }

  private constructor(
    readonly scope: Scope,
    readonly flags: string[],
    readonly nats: string,
    readonly native: string,
    readonly cores: number[] | undefined,
  ) {}

  async start(flags = this.flags): Promise<void> {
    const ports = join(this.directory, "ports");
    rmSync(ports, { force: true });
    const listeners = [`--nats=${this.nats}`, `--native=${this.native}`, "--admin=127.0.0.1:0"];
    const shards = flags.includes("--shards=1") ? [] : ["--shards=2"];
    // Tests run side by side, so their servers must not spin. The benchmark's servers have their own cores.
    const wait = this.cores ? [] : ["--wait=efficient"];
    const args = [...shards, ...wait, "--ports-file=ports", ...listeners, ...flags];
    const path = setting("RINGBOLT_SERVER_PROGRAM");
    const program = this.cores
      ? new Program(this.scope, "taskset", ["-c", this.cores.join(), path, ...args], this.directory)
      : new Program(this.scope, path, args, this.directory);
    this.program = program;
    await eventually(() => program.hasEnded || existsSync(ports));
    assert.ok(!program.hasEnded, program.stderr);
  }

  async kill(): Promise<void> {
    await this.program?.kill();
    // io_uring closes the sockets of a dead process asynchronously.
    await eventually(async () => (await isFree(this.nats)) && isFree(this.native));
  }

  async connect(options: NodeConnectionOptions = {}): Promise<Client> {
    const nc = await connect({
      servers: this.nats,
      maxReconnectAttempts: -1,
      reconnectTimeWait: 50,
      ...options,
    });
    this.scope.after(() => nc.close());
    const errors: Error[] = [];
    return { nc, errors, bus: ringbolt(nc, { onError: (error) => errors.push(error) }) };
  }

  /** Starts the `ringbolt` command. */
  command(...args: string[]): Program {
    return new Program(this.scope, setting("RINGBOLT_COMMAND_PROGRAM"), ["--server", this.native, ...args]);
  }
}

export async function start(scope: Scope, flags?: string[]): Promise<Client & { server: Server }> {
  const server = await Server.start(scope, flags);
  return { server, ...(await server.connect()) };
}

export function writeConfig(text: string): string {
  const path = join(newDirectory(), "server.conf");
  writeFileSync(path, text);
  return path;
}

/** The name of a node is its index. */
export async function startCluster(
  scope: Scope,
  flags: string[] = [],
  cores?: number[],
): Promise<[Server, Server, Server]> {
  const routes = [await freeAddress(), await freeAddress(), await freeAddress()] as const;
  const shared = ["--streams-directory=data", "--cluster-name=test", `--cluster-routes=${routes.join()}`];
  const node = (index: 0 | 1 | 2): Promise<Server> =>
    Server.start(scope, [...shared, ...flags, `--name=${index}`, `--cluster=${routes[index]}`], cores);
  const nodes = await Promise.all([node(0), node(1), node(2)]);
  const { nc, bus } = await nodes[0].connect();
  await eventually(() => bus.tasks.setup().catch(() => false));
  await nc.close();
  return nodes;
}

export async function leaderOf(bus: Bus, nodes: Server[], stream: string): Promise<Server> {
  let leader: Server | undefined;
  await eventually(async () => {
    const reply = await bus.request(`$JS.API.STREAM.INFO.${stream}`).catch(() => undefined);
    leader = nodes[Number.parseInt(reply?.json<{ cluster?: { leader?: string } }>().cluster?.leader ?? "")];
    return leader;
  });
  return leader ?? assert.fail();
}

/** Resolves just after the package has seen the event. */
export async function nextStatus(nc: NatsConnection, type: "disconnect" | "reconnect"): Promise<void> {
  for await (const status of nc.status()) {
    if (status.type === type) return;
  }
}
