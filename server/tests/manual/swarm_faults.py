"""Runs the swarm of docs/guides/agents.md on the nodes of docs/production.md, in the page's directory.

One of ten agents throws, and its node is killed. That is the hardest case, because the agent then registers
again, and every breaker starts anew. The arguments are the process ids of the nodes.
"""

import asyncio
import json
import os
import signal
import sys
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path
from subprocess import PIPE

from swarm import join

CALLS = 1000
BROKEN = "agent-0"
PYTHON_CALLER = """
import asyncio, json, os, sys, ringbolt, swarm

assert ringbolt._native.__file__.endswith(".py") == ("PYTHONPATH" in os.environ)

async def call(bus, patch):
    try:
        outcome = {"answer": await swarm.review(bus, patch)}
    except ringbolt.Error as error:
        outcome = {"error": str(error)}
    print(json.dumps({"patch": patch, **outcome}), flush=True)

async def main():
    async with await swarm.join() as bus, asyncio.TaskGroup() as calls:
        print("ready", flush=True)
        while patch := (await asyncio.to_thread(sys.stdin.readline)).strip():
            calls.create_task(call(bus, patch))

asyncio.run(main())
"""
TYPESCRIPT_CALLER = """
import { createInterface } from "node:readline";
import { RingboltError } from "ringbolt";
import { review } from "./swarm.js";

console.log("ready");
for await (const patch of createInterface(process.stdin)) {
  const failed = (error: unknown) => (error instanceof RingboltError ? { error: error.message } : {});
  void review(patch).then((answer) => ({ answer }), failed).then((outcome) => {
    console.log(JSON.stringify({ patch, ...outcome }));
  });
}
"""
# For each client, the command that runs a program, the extension of that program, and the environment.
CLIENTS = [
    ([sys.executable], "py", {}),
    (
        [sys.executable],
        "py",
        {"PYTHONPATH": "portable", "BUS": "127.0.0.1:4222,127.0.0.2:4222,127.0.0.3:4222"},
    ),
    (["node", "--import", "tsx"], "ts", {}),
]


async def start(stack, client, program, name):
    command, extension, environment = client
    with Path(f"{name}.log").open("w") as log:  # noqa: ASYNC230
        options = {"stdin": PIPE, "stdout": PIPE, "stderr": log, "env": os.environ | environment}
        process = await asyncio.create_subprocess_exec(*command, f"{program}.{extension}", name, **options)
    stack.push_async_callback(process.wait)
    stack.callback(lambda: process.returncode is None and process.kill())
    assert b"ready" in await process.stdout.readline(), Path(f"{name}.log").read_text()
    return process


async def make_calls(callers, midway=lambda: None):
    """Each caller keeps three calls running. Counts the answers by agent, and the errors by text."""
    numbers, answers, errors = iter(range(CALLS)), Counter(), Counter()

    def send(caller):
        number = next(numbers, None)
        if number == CALLS // 3:
            midway()
        if number is not None:
            caller.stdin.write(f"patch-{number}\n".encode())
        return number is not None

    async def drive(caller):
        running = sum(send(caller) for _ in range(3))
        while running:
            outcome = json.loads(await caller.stdout.readline())
            if "error" in outcome:
                errors[outcome["error"]] += 1
            else:
                answer = outcome["answer"]
                assert (answer["patch"], answer["verdict"]) == (outcome["patch"], "approved"), outcome
                answers[answer["agent"]] += 1
            running += send(caller) - 1

    await asyncio.gather(*map(drive, callers))
    print(f"answers: {dict(sorted(answers.items()))}\nerrors: {dict(errors)}", flush=True)
    assert answers.total() + errors.total() == CALLS
    return answers, errors


async def main():
    Path("caller.py").write_text(PYTHON_CALLER)
    Path("caller.ts").write_text(TYPESCRIPT_CALLER)
    Path(f"{BROKEN}.broken").touch()
    async with AsyncExitStack() as stack:
        for number in range(10):
            await start(stack, CLIENTS[number % 3], "agent", f"agent-{number}")
        callers = [await start(stack, client, "caller", f"caller-{n}") for n, client in enumerate(CLIENTS)]
        async with await join() as bus:
            [broken] = (await bus.registry.find(name=BROKEN))["agents"]
        node = int(sys.argv[int(broken["server"].removeprefix("bus-"))])

        answers, errors = await make_calls(callers, lambda: os.kill(node, signal.SIGKILL))
        # Its log also has the calls whose error was lost with the node.
        drawn = Path(f"{BROKEN}.log").read_text().count("\nRuntimeError: ")
        print(f"the broken agent got {drawn} of {CALLS} calls")
        assert BROKEN not in answers and errors["RuntimeError: the model is unreachable"] >= 3
        assert drawn < 0.03 * CALLS and answers.total() > 0.9 * CALLS

        # A breaker stays open for up to 30 s, and a round takes at least 5 s.
        Path(f"{BROKEN}.broken").unlink()
        for _ in range(8):
            answers, errors = await make_calls(callers)
            if answers[BROKEN] >= 0.07 * CALLS:
                break
        print(f"the recovered agent got {answers[BROKEN]} of {CALLS} calls")
        assert answers[BROKEN] >= 0.07 * CALLS and len(answers) == 10 and not errors

        # The missions run on the remaining nodes, with a worker of each wheel and a launch from each.
        await start(stack, CLIENTS[0], "mission", "north")
        await start(stack, CLIENTS[1], "mission", "south")
        for command, _, environment in CLIENTS[:2]:
            launch = await asyncio.create_subprocess_exec(
                *command, "launch.py", stdout=PIPE, env=os.environ | environment
            )
            output, _ = await launch.communicate()
            assert launch.returncode == 0 and output.count(b"approved and merged from its checkout") == 4, (
                output
            )


asyncio.run(main())
