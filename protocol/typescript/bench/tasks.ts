// Measures whole tasks through the package, beside BullMQ on Redis and graphile-worker on PostgreSQL.
// benches/README.md has the method.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { cpus } from "node:os";
import { type Program, setting } from "../tests/support/processes.js";
import { postgresProgram } from "./graphile.js";
import { startSystem, type System, type Variant } from "./systems.js";

const ROUNDS = Number(process.env.RINGBOLT_BENCH_ROUNDS ?? 5);
const MILLIS = 1000 * Number(process.env.RINGBOLT_BENCH_SECONDS ?? 2);
/** Ends a run with large inputs early, because Redis keeps them in memory. */
const INPUT_BYTES_MAX = 256 << 20;
/** The unit of the times in /proc. */
const MICROS_PER_TICK = 10_000;

/** Each group starts with these, and compares the other variants with them. */
const PEERS: Variant["way"][] = ["BullMQ", "graphile-worker"];

const GROUPS = [
  group(128, 256, [
    ["call", "one server"],
    ["submit", "one server"],
    ["call", "two shards"],
    ["call", "three replicas"],
    ["submit", "three replicas"],
  ]),
  group(128, 1, [
    ["call", "one server"],
    ["submit", "one server"],
  ]),
  group(64 << 10, 64, [["call", "one server"]]),
];

const COLUMNS = {
  rate: "tasks per second",
  latency: "submit to result, p50, µs",
  server: "server CPU per task, µs",
  clients: "clients' CPU per task, µs",
};

type Figures = Record<keyof typeof COLUMNS, number>;

interface Row extends Variant {
  rounds: Figures[];
}

function group(bytes: number, window: number, others: [Variant["way"], Variant["layout"]][]): Row[] {
  const row = (way: Variant["way"], layout: Variant["layout"]): Row => ({
    way,
    layout,
    bytes,
    window,
    rounds: [],
  });
  return [...PEERS.map((peer) => row(peer, "one server")), ...others.map((other) => row(...other))];
}

function median(values: number[]): number {
  return Float64Array.from(values).sort()[values.length >> 1] ?? NaN;
}

/** The fields behind the name of a process, or none if it has ended. */
function statOf(pid: string): string[] {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, "utf8");
    return stat.slice(stat.lastIndexOf(")")).split(" ");
  } catch {
    return [];
  }
}

/** User and system time of all threads, and of all children. PostgreSQL has one for each connection. */
function cpuMicros(programs: Program[]): number {
  const pids = programs.map(({ child }) => String(child.pid));
  const ticks = readdirSync("/proc")
    .filter((name) => /^\d+$/.test(name))
    .flatMap((pid) => {
      const stat = statOf(pid);
      return pids.includes(pid) || pids.includes(stat[2] ?? "") ? stat.slice(12, 16) : [];
    });
  return MICROS_PER_TICK * ticks.reduce((sum, field) => sum + Number(field), 0);
}

let taskCount = 0;

/** From a moment without unfinished tasks to the next. */
async function measure(system: System, { bytes, window }: Variant, share: number): Promise<Figures> {
  const latencies: number[] = [];
  const serverStart = cpuMicros(system.servers);
  const clientsStart = process.cpuUsage();
  const start = performance.now();
  const loop = async (): Promise<void> => {
    let now = performance.now();
    while (now < start + share * MILLIS && latencies.length * bytes < share * INPUT_BYTES_MAX) {
      const submitted = now;
      await system.perform(`task-${taskCount++}`);
      now = performance.now();
      latencies.push(now - submitted);
    }
  };
  await Promise.all(Array.from({ length: window }, loop));
  const clients = process.cpuUsage(clientsStart);
  return {
    rate: (1000 * latencies.length) / (performance.now() - start),
    server: (cpuMicros(system.servers) - serverStart) / latencies.length,
    clients: (clients.user + clients.system) / latencies.length,
    latency: 1000 * median(latencies),
  };
}

async function run(variant: Variant, cores: number[]): Promise<Figures> {
  const cleanUps: (() => unknown)[] = [];
  try {
    const system = await startSystem({ after: (cleanUp) => cleanUps.push(cleanUp) }, variant, cores);
    await measure(system, variant, 0.5);
    return await measure(system, variant, 1);
  } finally {
    for (const cleanUp of cleanUps.reverse()) await cleanUp();
  }
}

function allowedCores(): number[] {
  const list = /Cpus_allowed_list:\s*(\S+)/.exec(readFileSync("/proc/self/status", "utf8"))?.[1] ?? "";
  return list.split(",").flatMap((range) => {
    const [first = 0, last = first] = range.split("-").map(Number);
    return Array.from({ length: last - first + 1 }, (_, index) => first + index);
  });
}

/** The median, half the range, and how many times better that is than each peer's. */
function cell(column: keyof Figures, row: Row, peers: Row[]): string {
  const values = row.rounds.map((figures) => figures[column]);
  const own = median(values);
  const spread = (50 * (Math.max(...values) - Math.min(...values))) / own;
  const text = `${own.toLocaleString("en", { maximumSignificantDigits: 3 })} ±${spread.toFixed(0)}%`;
  const ratios = peers.map((peer) => {
    const ratio = own / median(peer.rounds.map((figures) => figures[column]));
    return `${(column === "rate" ? ratio : 1 / ratio).toFixed(1)} ×`;
  });
  return peers.includes(row) ? text : `${text} (${ratios.join(", ")})`;
}

function printTable(rows: Row[]): void {
  const peers = rows.slice(0, PEERS.length);
  const { bytes, window } = rows[0] ?? assert.fail();
  const names: Partial<Record<Variant["way"], string>> = { call: "`call`", submit: "`submit`, `result`" };
  console.log(`| ${bytes} B, ${window} at a time | ${Object.values(COLUMNS).join(" | ")} |`);
  console.log("|---|--:|--:|--:|--:|");
  for (const row of rows) {
    const title = (names[row.way] ?? row.way) + (row.layout === "one server" ? "" : `, ${row.layout}`);
    const cells = Object.keys(COLUMNS).map((column) => cell(column as keyof Figures, row, peers));
    console.log(`| ${title} | ${cells.join(" | ")} |`);
  }
  console.log();
}

function versionOf(program: string): string {
  return /\d+(\.\d+)+/.exec(execFileSync(program, ["--version"], { encoding: "utf8" }))?.[0] ?? "?";
}

function packageVersion(name: string): string {
  return (JSON.parse(readFileSync(`node_modules/${name}/package.json`, "utf8")) as { version: string })
    .version;
}

assert.ok(ROUNDS >= 1 && MILLIS > 0, "RINGBOLT_BENCH_ROUNDS and RINGBOLT_BENCH_SECONDS must be above 0");
const cores = allowedCores();
assert.ok(cores.length >= 2, "the benchmark needs two cores");
const versions = [
  `ringbolt ${versionOf(setting("RINGBOLT_SERVER_PROGRAM"))}`,
  `BullMQ ${packageVersion("bullmq")}`,
  `Redis ${versionOf("redis-server")}`,
  `graphile-worker ${packageVersion("graphile-worker")}`,
  `PostgreSQL ${versionOf(postgresProgram("postgres"))}`,
  `Node.js ${process.versions.node}`,
];
execFileSync("taskset", ["--all-tasks", "--pid", "--cpu-list", String(cores.at(-1)), String(process.pid)]);

const order = GROUPS.flat();
// The first runs of each way give the compiler of Node.js its time.
for (const row of order.slice(0, PEERS.length + 2)) await run(row, cores);
for (let round = 1; round <= ROUNDS; round++) {
  console.error(`round ${round} of ${ROUNDS}`);
  for (const row of order) row.rounds.push(await run(row, cores));
  order.reverse();
}
GROUPS.forEach(printTable);
console.log(`Rounds: ${ROUNDS} of ${MILLIS / 1000} s. ${versions.join(", ")}.`);
console.log(`${cpus()[0]?.model ?? "?"}, ${cores.length} cores.`);
