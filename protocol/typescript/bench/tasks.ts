// Measures whole tasks through the package, beside BullMQ on Redis. docs/benchmarks/tasks.md has the method.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { cpus } from "node:os";
import { type Program, setting } from "../tests/support/processes.js";
import { startSystem, type System, type Variant } from "./systems.js";

const ROUNDS = Number(process.env.RINGBOLT_BENCH_ROUNDS ?? 5);
const MILLIS = 1000 * Number(process.env.RINGBOLT_BENCH_SECONDS ?? 2);
/** Ends a run with large inputs early, because Redis keeps them in memory. */
const INPUT_BYTES_MAX = 256 << 20;
/** The unit of the times in /proc. */
const MICROS_PER_TICK = 10_000;

/** Each group starts with the variant that the others are compared with. */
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

function group(
  bytes: number,
  window: number,
  others: [Variant["way"], Variant["layout"]][],
): [Row, ...Row[]] {
  const row = (way: Variant["way"], layout: Variant["layout"]): Row => ({
    way,
    layout,
    bytes,
    window,
    rounds: [],
  });
  return [row("BullMQ", "one server"), ...others.map((other) => row(...other))];
}

function median(values: number[]): number {
  return Float64Array.from(values).sort()[values.length >> 1] ?? NaN;
}

/** User and system time of all threads, and of children that have ended. */
function cpuMicros(programs: Program[]): number {
  const ticks = programs.flatMap(({ child }) => {
    const stat = readFileSync(`/proc/${String(child.pid)}/stat`, "utf8");
    return stat.slice(stat.lastIndexOf(")")).split(" ").slice(12, 16);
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

/** The median, half the range, and how many times better that is than the peer's. */
function cell(column: keyof Figures, row: Row, peer: Row): string {
  const values = row.rounds.map((figures) => figures[column]);
  const own = median(values);
  const spread = (50 * (Math.max(...values) - Math.min(...values))) / own;
  const text = `${own.toLocaleString("en", { maximumSignificantDigits: 3 })} ±${spread.toFixed(0)}%`;
  const ratio = own / median(peer.rounds.map((figures) => figures[column]));
  return row === peer ? text : `${text} (${(column === "rate" ? ratio : 1 / ratio).toFixed(1)} ×)`;
}

function printTable(rows: [Row, ...Row[]]): void {
  const [peer] = rows;
  const names = { BullMQ: "BullMQ", call: "`call`", submit: "`submit`, `result`" };
  console.log(`| ${peer.bytes} B, ${peer.window} at a time | ${Object.values(COLUMNS).join(" | ")} |`);
  console.log("|---|--:|--:|--:|--:|");
  for (const row of rows) {
    const title = names[row.way] + (row.layout === "one server" ? "" : `, ${row.layout}`);
    const cells = Object.keys(COLUMNS).map((column) => cell(column as keyof Figures, row, peer));
    console.log(`| ${title} | ${cells.join(" | ")} |`);
  }
  console.log();
}

function versionOf(program: string): string {
  return /\d+\.\d+\.\d+/.exec(execFileSync(program, ["--version"], { encoding: "utf8" }))?.[0] ?? "?";
}

assert.ok(ROUNDS >= 1 && MILLIS > 0, "RINGBOLT_BENCH_ROUNDS and RINGBOLT_BENCH_SECONDS must be above 0");
const cores = allowedCores();
assert.ok(cores.length >= 2, "the benchmark needs two cores");
const versions = [
  `ringbolt ${versionOf(setting("RINGBOLT_SERVER_PROGRAM"))}`,
  `BullMQ ${(createRequire(import.meta.url)("bullmq/package.json") as { version: string }).version}`,
  `Redis ${versionOf("redis-server")}`,
  `Node.js ${process.versions.node}`,
];
execFileSync("taskset", ["--all-tasks", "--pid", "--cpu-list", String(cores.at(-1)), String(process.pid)]);

const order = GROUPS.flat();
// The first runs of each way give the compiler of Node.js its time.
for (const row of order.slice(0, 3)) await run(row, cores);
for (let round = 1; round <= ROUNDS; round++) {
  console.error(`round ${round} of ${ROUNDS}`);
  for (const row of order) row.rounds.push(await run(row, cores));
  order.reverse();
}
GROUPS.forEach(printTable);
console.log(`Rounds: ${ROUNDS} of ${MILLIS / 1000} s. ${versions.join(", ")}.`);
console.log(`${cpus()[0]?.model ?? "?"}, ${cores.length} cores.`);
