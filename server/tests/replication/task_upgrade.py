"""Upgrades three nodes from 0.3.0 in turn, while the clients of both versions serve each other's tasks.

Submitters and workers have exactly the permissions that the guide of 0.3.0 lists.
"""

import argparse
import asyncio
import itertools
import json
import signal
from asyncio.subprocess import Process
from collections import Counter
from pathlib import Path

from loopback import HOST, NUMBERS, PATIENCE, Node, eventually, workspace
from task_peers import Command, Order, Peer, Python, TypeScript

VERSIONS = ("released", "current")
# The index of the node that restarts, and its build from then on.
STEPS = [(0, "current"), (1, "current"), (1, "released"), (1, "current"), (2, "current")]
NATIVE_PORT = 17700
# The command starts several processes for each task, which must leave the servers some CPU time.
TASKS_PER_SECOND_MAX = 25
# Each peer works for the capability of its own name, and all of them for this one.
SHARED = "shared"
# This capability has no worker until the end, and the worker of the next holds its job until then.
PARKED = "parked"
HELD = "held"


def access_file(capabilities: list[str]) -> str:
    def user(name: str, publish: list[str], subscribe: list[str]) -> object:
        permissions = {
            "publish": [
                "$JS.API.STREAM.INFO.TASKS",
                "$JS.API.STREAM.MSG.GET.TASKS",
                "$TASK.state.>",
                *publish,
            ],
            "subscribe": ["_INBOX.>", "$TASK.event.>", *subscribe],
        }
        return {"user": name, "password": name, "permissions": permissions}

    jobs = [f"$TASK.job.{capability}" for capability in capabilities]
    gets = [f"$JS.API.STREAM.MSG.GET.GROUP_task-{capability}" for capability in capabilities]
    users = [{"user": "admin", "password": "admin"}, user("submitter", jobs + gets, jobs)]
    for capability in capabilities:
        queue = f"GROUP_task-{capability}"
        infos = [f"$JS.API.STREAM.INFO.{queue}", f"$JS.API.CONSUMER.INFO.{queue}.members"]
        publish = ["$TASK.event.*.progress", *infos, "$REG.>"]
        users.append(user(f"worker-{capability}", publish, [f"$TASK.job.{capability}", "$REG.agent.>"]))
    return f"authorization {json.dumps({'users': users}, indent=2)}\n"


class Fleet:
    """Every peer submits to the worker of every peer, without a pause for the upgrade."""

    def __init__(self, peers: list[Peer]) -> None:
        self.peers = peers
        self.names = [peer.name for peer in peers]
        self.pairings = list(itertools.product(peers, [*self.names, SHARED]))
        self.progress: Counter[tuple[Peer, str]] = Counter()
        self.workers: dict[tuple[Peer, str], Process] = {}
        self.loops: list[asyncio.Task[None]] = []
        self.outcomes: dict[str, str] = {}
        self.is_submitting = True

    async def start(self, group: asyncio.TaskGroup) -> None:
        for peer in self.peers:
            await peer.open(group)
            for capability in (peer.name, SHARED):
                self.workers[peer, capability] = await peer.work(capability)
        self.loops = [group.create_task(self.submit(*pairing)) for pairing in self.pairings]

    async def submit(self, peer: Peer, capability: str) -> None:
        while self.is_submitting:
            number = self.progress[peer, capability]
            name = f"{peer.name}.{capability}.é{number}"
            data = "bad" if number % 7 == 6 else f"input-{number}"
            key = peer.name if number % 2 else ""
            assert await peer.ask(Order("submit", name, capability, data, key)) == name
            outcome = await peer.ask(Order("result", name))
            workers = self.names if capability == SHARED else [capability]
            expected = ["failed"] if data == "bad" else [f"{worker} {name} {data}" for worker in workers]
            assert outcome in expected, (name, outcome)
            self.outcomes[name] = outcome
            self.progress[peer, capability] += 1
            await asyncio.sleep(len(self.pairings) / TASKS_PER_SECOND_MAX)

    async def is_served(self) -> None:
        """Waits until each pairing has begun and ended a task with a key, and one without."""
        before = self.progress.copy()
        while any(self.progress[pairing] < before[pairing] + 3 for pairing in self.pairings):
            for (peer, capability), worker in self.workers.items():
                assert worker.returncode is None, f"the worker of {peer.name} for {capability} has exited"
            await asyncio.sleep(0.1)

    async def restart_workers(self) -> None:
        for (peer, capability), worker in self.workers.items():
            worker.send_signal(signal.SIGINT)
            assert await asyncio.wait_for(worker.wait(), PATIENCE) == 0, (peer.name, capability)
            self.workers[peer, capability] = await peer.work(capability)

    async def finish(self, reader: Peer) -> None:
        self.is_submitting = False
        await asyncio.gather(*self.loops)
        for name, outcome in self.outcomes.items():
            assert await reader.ask(Order("result", name)) == outcome, f"the outcome of {name} has changed"


class Stored:
    """Tasks in every state that stay as they are during the upgrade."""

    def __init__(self, peers: list[Peer]) -> None:
        self.peers = peers
        self.released, self.current = (peer for peer in peers if isinstance(peer, Command))
        self.statuses: dict[str, dict[str, object]] = {}
        self.outcomes: dict[str, str] = {}
        self.parked: list[str] = []

    async def hold(self) -> None:
        program = "touch held; while [ -e held ]; do sleep 0.5; done; cat"
        await self.released.spawn("admin", "work", HELD, "--attempts=100", "--command", program)
        await self.released.ask(Order("submit", HELD, HELD, "held input"))
        await eventually(asyncio.to_thread, Path("held").stat)

    async def add(self, step: int) -> None:
        await asyncio.gather(*(self.add_finished(peer, step) for peer in self.peers))
        for peer in self.peers:
            name = f"{peer.name}.parked.{step}"
            await peer.ask(Order("submit", name, PARKED, name, "one key"))
            self.parked.append(name)
            await self.note_status(name)

    async def add_finished(self, peer: Peer, step: int) -> None:
        cases = [("completed", SHARED, "x" * 50_000), ("failed", SHARED, "bad"), ("canceled", PARKED, "no")]
        for state, capability, data in cases:
            name = f"{peer.name}.{state}.{step}"
            await peer.ask(Order("submit", name, capability, data))
            if state == "canceled":
                other = self.peers[(self.peers.index(peer) + step) % len(self.peers)]
                assert await other.ask(Order("cancel", name)) == state
            self.outcomes[name] = await peer.ask(Order("result", name))
            await self.note_status(name)
            assert self.statuses[name]["state"] == state, self.statuses[name]

    async def note_status(self, name: str) -> None:
        self.statuses[name] = json.loads(await self.released.administer("get", name, "--json"))

    async def verify(self) -> None:
        for command, (name, before) in itertools.product(
            [self.released, self.current], self.statuses.items()
        ):
            after = json.loads(await command.administer("get", name, "--json"))
            assert {member: after.get(member) for member in before} == before, (command.name, before, after)
        for peer, (name, outcome) in itertools.product(self.peers, self.outcomes.items()):
            # Submitting an id again changes nothing.
            await peer.ask(Order("submit", name, str(self.statuses[name]["capability"]), "other input"))
            assert await peer.ask(Order("result", name)) == outcome, (peer.name, name)

    async def finish(self) -> None:
        Path("held").unlink()
        assert await self.current.ask(Order("result", HELD)) == "held input"
        program = 'echo "$TASK_ID" >>order; cat'
        await self.current.spawn(f"worker-{PARKED}", "work", PARKED, "--concurrency=4", "--command", program)
        for name in self.parked:
            assert await self.released.ask(Order("result", name)) == name
        assert Path("order").read_text().split() == self.parked, "the parked tasks did not run once, in order"


async def move_leaders(nodes: list[Node], fleet: Fleet) -> None:
    """Each node leads the records in turn, with the queues spread over all nodes."""
    for turn, node in enumerate(nodes):
        await eventually(node.lead, "TASKS")
        for index, capability in enumerate([*fleet.names, SHARED, PARKED]):
            await eventually(nodes[(index - turn) % len(nodes)].lead, f"GROUP_task-{capability}")
        await fleet.is_served()


async def restart(node: Node, how: signal.Signals, program: Path, fleet: Fleet) -> None:
    await eventually(node.lead, "TASKS")
    await node.stop(how)
    await fleet.is_served()
    node.program = program
    await node.start()
    await eventually(node.is_healthy)


async def is_empty(node: Node, capability: str) -> None:
    state = (await node.ask(f"$JS.API.STREAM.INFO.GROUP_task-{capability}"))["state"]
    assert state["messages"] == 0, f"the queue of {capability} has jobs without an unfinished task: {state}"


async def refuses_requests(node: Node) -> None:
    """A current node names the version that a request needs, while another node is older."""
    run = {"Task-Id": HELD, "Task-Run": "0.1.1"}
    requests = {
        "submit": {"Task-Delay": "1h"},
        "signal": {"Task-Id": HELD},
        "resume": run,
        "checkpoint": run,
        "children": run,
        "write": run | {"Task-Chunk": "0"},
        "output": {"Task-Id": HELD},
        "configure": {"Task-Rate": "1/1s"},
        "schedule": {"Task-Schedule": "nightly", "Task-Cron": "@daily"},
        "unschedule": {"Task-Schedule": "nightly"},
        "schedules": {},
    }
    for verb, headers in requests.items():
        answer = await node.client.request(f"$TASKAPI.{verb}.{HELD}", b"", 30, headers=headers)
        assert json.loads(answer.data)["error"]["code"] == 501, (verb, answer)


async def upgrade(nodes: list[Node], builds: dict[str, Path], fleet: Fleet, group: asyncio.TaskGroup) -> None:
    stored = Stored(fleet.peers)
    capabilities = [*fleet.names, SHARED, PARKED, HELD]
    Path("access.conf").write_text(access_file(capabilities))
    await asyncio.gather(*(node.start() for node in nodes))
    # The permissions of the guide do not create streams.
    await eventually(stored.released.administer, "setup")
    for capability in capabilities:
        first = await eventually(
            stored.released.administer, "submit", capability, "", "--id", f"{capability}.0"
        )
        await stored.released.administer("cancel", first)
    await fleet.start(group)
    await fleet.is_served()
    await stored.hold()
    await stored.add(0)
    for step, (index, build) in enumerate(STEPS, 1):
        await restart(nodes[index], signal.SIGTERM, builds[build], fleet)
        await move_leaders(nodes, fleet)
        await stored.add(step)
        if step < len(STEPS):
            await refuses_requests(nodes[0])
        print(f"{nodes[index].name} runs the {build} build, after {len(fleet.outcomes)} tasks", flush=True)

    # A current worker that joined a mixed cluster has kept to the released steps until now.
    await fleet.restart_workers()
    await move_leaders(nodes, fleet)
    await restart(nodes[0], signal.SIGKILL, builds["current"], fleet)
    await fleet.is_served()
    current = fleet.peers[fleet.names.index("current-typescript")]
    await fleet.finish(current)
    await stored.verify()
    await stored.finish()
    # Only a task that was submitted with the server's own operation has the input for this.
    failed = f"{current.name}.failed.{len(STEPS)}"
    await stored.current.administer("retry", failed)
    assert await stored.released.ask(Order("result", failed)) == "failed"
    for capability in capabilities:
        await eventually(is_empty, nodes[0], capability)
    for node in nodes:
        assert "Violation" not in Path(f"{node.name}.log").read_text(), f"{node.name} has denied a client"
    print(f"{len(fleet.outcomes)} tasks of {len(fleet.pairings)} pairings have kept their first outcome")
    print(f"{len(stored.statuses)} stored tasks are whole")


async def run(nodes: list[Node], builds: dict[str, Path], peers: list[Peer]) -> None:
    async with asyncio.TaskGroup() as group:
        try:
            await upgrade(nodes, builds, Fleet(peers), group)
        finally:
            await asyncio.gather(*(peer.kill() for peer in peers))
    for node in nodes:
        await node.stop(signal.SIGTERM)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    pair = {
        "nargs": 2,
        "metavar": ("RELEASED", "CURRENT"),
        "type": lambda path: Path(path).resolve(strict=True),
    }
    parser.add_argument(
        "--programs", **pair, required=True, help="directories with the server and the command"
    )
    parser.add_argument("--typescript", **pair, required=True, help="directories with dist and node_modules")
    parser.add_argument("--python", **pair, default=[], help="directories where the wheels are installed")
    options = parser.parse_args()
    builds = {
        version: path / "ringbolt-server" for version, path in zip(VERSIONS, options.programs, strict=True)
    }
    flags = "--cluster-election-timeout 1s --access-file access.conf"
    nodes = [Node(builds["released"], number, flags) for number in NUMBERS]
    urls = [node.url for node in nodes]
    for node in nodes:
        node.native = f"{HOST}:{NATIVE_PORT + node.number}"
        node.url = node.url.replace("//", "//admin:admin@")
    peers: list[Peer] = []
    for kind, paths in [
        (Command, options.programs),
        (TypeScript, options.typescript),
        (Python, options.python),
    ]:
        servers = urls if kind is TypeScript else [node.native for node in nodes]
        for version, path in zip(VERSIONS, paths, strict=False):
            first = len(peers) % len(servers)
            peers.append(kind(f"{version}-{kind.__name__.lower()}", path, servers[first:] + servers[:first]))
    with workspace(nodes, "ringbolt-task-upgrade-"):
        asyncio.run(run(nodes, builds, peers))
    print("PASS")


if __name__ == "__main__":
    main()
