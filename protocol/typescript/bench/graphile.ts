// graphile-worker on its own PostgreSQL. It has no results, so its handler stores them in a table.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { chownSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type AddJobsJobSpec, Logger, makeWorkerUtils, run } from "graphile-worker";
import pg from "pg";
import { Program, type Scope } from "../tests/support/processes.js";
import { eventually } from "../tests/support/waiting.js";

/** The ids of so many results fit one notification. */
const BATCH_MAX = 256;
const STORE_RESULTS = `
  with stored as (insert into results select * from unnest($1::text[], $2::text[]) returning id)
  select pg_notify('results', string_agg(id, ',')) from stored`;
const READ_RESULTS = "select id, result from results where id = any($1::text[])";

interface Stored {
  id: string;
  result: string;
}

export interface Graphile {
  postgres: Program;
  /** Submits a job, and returns its stored result. */
  call: (id: string, input: string) => Promise<string>;
}

export function postgresProgram(name: string): string {
  return join(execFileSync("pg_config", ["--bindir"], { encoding: "utf8" }).trim(), name);
}

/** It listens only on a Unix socket in its own directory. PostgreSQL refuses to run as root. */
async function startPostgres(scope: Scope, cores: number[]): Promise<{ postgres: Program; host: string }> {
  const host = mkdtempSync(join(tmpdir(), "postgres-"));
  scope.after(() => rmSync(host, { recursive: true }));
  const prefix = ["-c", cores.join()];
  if (process.getuid?.() === 0) {
    const idOf = (flag: string): number =>
      Number(execFileSync("id", [flag, "postgres"], { encoding: "utf8" }));
    chownSync(host, idOf("-u"), idOf("-g"));
    prefix.push("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups");
  }
  const start = (name: string, ...args: string[]): Program =>
    new Program(scope, "taskset", [...prefix, postgresProgram(name), "-D", "data", ...args], host);
  await start("initdb", "--username=bench", "--auth=trust", "--no-locale", "--encoding=UTF8").output();
  const postgres = start(
    "postgres",
    "-k",
    host,
    "--listen_addresses=",
    "--fsync=on",
    "--synchronous_commit=on",
  );
  await eventually(() => postgres.hasEnded || postgres.stderr.includes("ready to accept connections"));
  assert.ok(!postgres.hasEnded, postgres.stderr);
  scope.after(async () => {
    // This waits for the sessions that are closing, and ends the other processes too.
    postgres.child.kill("SIGTERM");
    await postgres.output();
  });
  return { postgres, host };
}

/** Collects the items of one turn of the event loop for one statement. */
function batched<T>(send: (items: T[]) => Promise<unknown>): (item: T) => Promise<unknown> {
  let open: { items: T[]; sent: Promise<unknown> } | undefined;
  return (item) => {
    if (!open || open.items.length === BATCH_MAX) {
      const items: T[] = [];
      const sent = new Promise(setImmediate).then(() => {
        if (open?.items === items) open = undefined;
        return send(items);
      });
      open = { items, sent };
    }
    open.items.push(item);
    return open.sent;
  };
}

export async function startGraphile(scope: Scope, cores: number[], slots: number): Promise<Graphile> {
  const { postgres, host } = await startPostgres(scope, cores);
  const settings = { host, port: 5432, user: "bench", database: "postgres" };
  const newPool = (): pg.Pool => {
    const pool = new pg.Pool(settings).on("error", assert.ifError);
    scope.after(() => pool.end());
    return pool.on("connect", (client) => client.on("error", assert.ifError));
  };
  const [ofSubmitter, ofWorker] = [newPool(), newPool()];
  const logger = new Logger(() => (level: string, message: string) => {
    if (level === "error") console.error(message);
  });
  const utils = await makeWorkerUtils({ pgPool: ofSubmitter, logger });
  scope.after(() => utils.release());
  await utils.migrate();
  await ofWorker.query("create table results (id text primary key, result text not null)");

  const store = batched((rows: Stored[]) => {
    const values = [rows.map(({ id }) => id), rows.map(({ result }) => result)];
    return ofWorker.query({ name: "store", text: STORE_RESULTS, values });
  });
  const runner = await run({
    pgPool: ofWorker,
    logger,
    noHandleSignals: true,
    concurrency: slots,
    parsedCronItems: [],
    preset: { worker: { localQueue: { size: BATCH_MAX }, completeJobBatchDelay: 10 } },
    taskList: {
      echo: async (payload) => {
        const { id, input } = payload as { id: string; input: string };
        await store({ id, result: input });
      },
    },
  });
  scope.after(() => runner.stop());

  const waiting = new Map<string, (result: string) => void>();
  const listener = new pg.Client(settings);
  await listener.connect();
  scope.after(() => listener.end());
  listener.on("notification", ({ payload = "" }) => {
    const query = { name: "read", text: READ_RESULTS, values: [payload.split(",")] };
    ofSubmitter.query<Stored>(query).then(({ rows }) => {
      for (const { id, result } of rows) waiting.get(id)?.(result);
    }, assert.ifError);
  });
  await listener.query("listen results");
  const add = batched((jobs: AddJobsJobSpec[]) => utils.addJobs(jobs));
  return {
    postgres,
    call: async (id, input) => {
      const stored = new Promise<string>((resolve) => waiting.set(id, resolve));
      await add({ identifier: "echo", payload: { id, input }, jobKey: id });
      return stored.finally(() => waiting.delete(id));
    },
  };
}
