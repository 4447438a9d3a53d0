// TypeScript, Python and Rust workers serve each other's tasks through failures.
//
// Each worker has one slot, and each failure happens while all three are in the middle of a job.

import assert from "node:assert/strict";
import { Fleet, LANGUAGES } from "./support/fleet.js";
import type { Scope } from "./support/processes.js";
import { leaderOf, Server, startCluster } from "./support/servers.js";
import { eventually, test } from "./support/waiting.js";

/** Three of these tasks run, and three are queued. */
const BACKLOG = [...LANGUAGES, ...LANGUAGES];

async function startFleet(scope: Scope, servers: [Server, ...Server[]]): Promise<Fleet> {
  const { bus } = await servers[0].connect();
  const fleet = new Fleet(scope, servers, bus);
  await fleet.start(...LANGUAGES);
  return fleet;
}

function interrupt(fleet: Fleet): void {
  for (const language of LANGUAGES) fleet.worker(language).child.kill("SIGINT");
}

async function awaitCleanExit(fleet: Fleet): Promise<void> {
  for (const language of LANGUAGES) {
    await fleet.worker(language).output();
    assert.doesNotMatch(fleet.worker(language).stderr, /Traceback|panicked|^ +at /m);
  }
}

/** Ctrl-C makes every worker leave the registry, finish its job, and exit with status 0. */
async function interruptBusyWorkers(fleet: Fleet): Promise<void> {
  const batch = await fleet.occupy(LANGUAGES);
  interrupt(fleet);
  await eventually(async () => (await fleet.bus.agents.find({ all: ["shared"] })).total === 0);
  assert.deepEqual(new Set(await fleet.release(batch)), new Set(LANGUAGES));
  await awaitCleanExit(fleet);
  await eventually(async () => (await fleet.bus.agents.list()).length === 0);
}

test("each worker serves each submitter, and the others take over when it is killed", async (t) => {
  const fleet = await startFleet(t, [await Server.start(t)]);
  for (const language of LANGUAGES) {
    const own = await fleet.occupy([language, language, language]);
    assert.deepEqual(new Set(await fleet.finish(own)), new Set(LANGUAGES));

    const batch = await fleet.occupy(LANGUAGES);
    await fleet.worker(language).kill();
    assert.ok(!(await fleet.release(batch)).includes(language));
    await fleet.start(language);
    await fleet.finish(batch);
  }
  await interruptBusyWorkers(fleet);
});

test("tasks and agents survive a restart, and Ctrl-C works without a server", async (t) => {
  const server = await Server.start(t);
  const fleet = await startFleet(t, [server]);
  const batch = await fleet.occupy(BACKLOG);
  await server.kill();
  await server.start();
  await fleet.awaitRegistrations();
  await fleet.finish(batch);
  await interruptBusyWorkers(fleet);

  await fleet.start(...LANGUAGES);
  await server.kill();
  interrupt(fleet);
  await awaitCleanExit(fleet);
});

test("tasks and agents survive the loss of the queue's leader and of the records' leader", async (t) => {
  const nodes = await startCluster(t);
  const fleet = await startFleet(t, nodes);
  for (const stream of ["GROUP_task-shared", "TASKS"]) {
    const batch = await fleet.occupy(BACKLOG);
    const leader = await leaderOf(fleet.bus, nodes, stream);
    await leader.kill();
    await fleet.release(batch);
    assert.notEqual(await leaderOf(fleet.bus, nodes, stream), leader);
    await fleet.awaitRegistrations();
    await fleet.finish(batch);
    await leader.start();
    // The commands that follow may connect to this node.
    await leaderOf((await leader.connect()).bus, nodes, stream);
  }
  await interruptBusyWorkers(fleet);
});
