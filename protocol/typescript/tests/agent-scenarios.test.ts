// The rules of an agent's handler in protocol/scenarios/agents. The README there describes the format.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { type Priority, Reject } from "ringbolt";
import { setting } from "./support/processes.js";
import { start } from "./support/servers.js";
import { eventually, Gate, sleep, test } from "./support/waiting.js";

type Step =
  | { do: "call"; input: string }
  | { do: "fail"; input: string; code: number; text: string }
  | { do: "send"; input: string; priority: Priority; deadline?: number }
  | { do: "started"; inputs: string[] }
  | { do: "watch"; event: string }
  | { do: "sleep"; time: number }
  | { do: "release" | "restart" };

interface Scenario {
  rule: string;
  concurrency: number;
  steps: Step[];
}

const path = join(setting("RINGBOLT_CHECKOUT"), "protocol/scenarios/agents/rules.json");
const scenarios = JSON.parse(readFileSync(path, "utf8")) as Scenario[];
assert.ok(scenarios.length > 0);

for (const { rule, concurrency, steps } of scenarios) {
  test(rule, async (t) => {
    const { server, bus, errors } = await start(t);
    const started: string[] = [];
    const release = new Gate();
    await bus.agents.register(
      { name: "a", caps: ["scenario"] },
      async (call) => {
        const input = call.string();
        started.push(input);
        if (input === "hold") await release.passed;
        if (input === "throw") throw new Error("out of\norder");
        if (input === "reject") throw new Reject("bad input");
        return input === "large" ? new Uint8Array(20_000_000) : input;
      },
      { concurrency },
    );
    const changes = bus.agents.watch()[Symbol.asyncIterator]();

    for (const step of steps) {
      switch (step.do) {
        case "call":
          assert.equal((await bus.agents.call("scenario", step.input)).string(), step.input);
          break;
        case "fail": {
          const expected = { code: "agent_failed", status: step.code, message: new RegExp(step.text) };
          await assert.rejects(bus.agents.call("scenario", step.input), expected);
          break;
        }
        case "send":
          bus.publish("$REG.call.scenario", step.input, { priority: step.priority, deadline: step.deadline });
          await bus.agents.list();
          break;
        case "started":
          await eventually(() => started.length >= step.inputs.length);
          assert.deepEqual(started, step.inputs);
          break;
        case "watch": {
          const change = await changes.next();
          assert.equal(!change.done && change.value.event, step.event);
          break;
        }
        case "sleep":
          await sleep(step.time);
          break;
        case "release":
          release.open();
          break;
        case "restart":
          await server.kill();
          await server.start();
          break;
        default:
          assert.fail(`unknown step ${JSON.stringify(step)}`);
      }
    }
    // Only the agent's own faults are reported.
    assert.equal(errors.length, steps.filter((step) => step.do === "fail" && step.code === 500).length);
  });
}
