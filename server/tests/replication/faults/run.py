"""Drive a cluster of real processes through faults, and check that it keeps its guarantees.

Needs root, nats-py, iproute2, nftables and a debug build of the server. Everything runs in new network, mount
and process namespaces. After a failure, the stores, logs and history are kept.
"""

import argparse
import asyncio
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, TypeVar

import verdict
from nats.aio.client import Client
from nats.js.errors import APIError
from nodes import Node, build_network, heal_network
from workload import (
    FAILURES,
    STREAMS,
    TIMEOUT,
    UNAVAILABLE,
    Contents,
    Workload,
    api,
    connect,
    create,
    is_consumed,
    read_all,
)

T = TypeVar("T")
FAULTS = ["kill", "kill_all", "kill_with_laggard", "pause", "partition", "cut_one_way", "corrupt", "wipe"]
PATIENCE = 90


class Run:
    def __init__(self, nodes: list[Node], seed: int) -> None:
        self.nodes, self.dice, self.workload = nodes, random.Random(seed), Workload(seed)
        self.clients: dict[Node, Client] = {}

    async def until(self, attempt: Callable[..., Awaitable[T | None]], *arguments: Any) -> T:
        deadline, failure = time.monotonic() + PATIENCE, None
        while time.monotonic() < deadline:
            for node in self.nodes:
                node.assert_alive()
            try:
                if result := await attempt(*arguments):
                    return result
            except FAILURES as error:
                failure = error
            await asyncio.sleep(0.1)
        raise AssertionError(f"timed out in {attempt.__name__}: {failure}")

    async def leader(self, stream: str) -> Node:
        """Fails unless every node has a current replica."""
        cluster = (await api(self.clients[self.nodes[0]], f"STREAM.INFO.{stream}"))["cluster"]
        if [replica["current"] for replica in cluster.get("replicas", [])] != [True] * (len(self.nodes) - 1):
            raise TimeoutError(f"{stream}: {cluster}")
        return next(node for node in self.nodes if node.name == cluster["leader"])

    async def serve(self, nodes: list[Node]) -> None:
        """Waits until each kind of call has succeeded several more times through each of these nodes."""
        before = self.workload.progress.copy()

        async def progress() -> bool:
            if stuck := self.workload.stuck([node.name for node in nodes], before):
                raise TimeoutError(stuck)
            return True

        await self.until(progress)

    async def kill(self, minority: list[Node], majority: list[Node]) -> None:
        for node in minority:
            node.kill()
        await self.serve(majority)

    async def kill_all(self, minority: list[Node], majority: list[Node]) -> None:
        """All lose power at once, and the former leader returns last."""
        for node in self.nodes:
            if node.process:
                node.signal(signal.SIGKILL)
        for node in self.nodes:
            node.kill()
        for node in majority:
            node.start()
        await self.serve(majority)

    async def kill_with_laggard(self, minority: list[Node], majority: list[Node]) -> None:
        """Only one node of the new quorum has the latest writes, and it has lost power."""
        await self.kill(minority, majority)
        await self.kill_all(majority[1:], minority + majority[:1])

    async def pause(self, minority: list[Node], majority: list[Node]) -> None:
        for node in minority:
            node.signal(signal.SIGSTOP)
        await self.serve(majority)
        for node in minority:
            node.signal(signal.SIGCONT)

    async def partition(self, minority: list[Node], majority: list[Node]) -> None:
        async def refusal(node: Node) -> bool:
            try:
                await self.clients[node].jetstream().publish("$KV.B.probe", os.urandom(8).hex().encode())
            except APIError as error:
                return error.err_code == UNAVAILABLE
            raise AssertionError(f"{node.name} acknowledged a write in a minority")

        for inside in minority:
            for outside in majority:
                inside.drop_packets_from(outside)
                outside.drop_packets_from(inside)
        await self.serve(majority)
        await asyncio.gather(*(self.until(refusal, node) for node in minority))

    async def cut_one_way(self, minority: list[Node], majority: list[Node]) -> None:
        for inside in minority:
            for outside in majority:
                inside.drop_packets_from(outside)
        await self.serve(majority)

    async def corrupt(self, minority: list[Node], majority: list[Node]) -> None:
        """The nodes first run on their damaged stores, and are then repaired as the runbook says."""
        for node in minority:
            node.kill()
            await asyncio.to_thread(node.corrupt, self.dice)
            node.start()
        await asyncio.sleep(3)
        await self.serve(majority)
        for node in minority:
            node.kill()
            assert await asyncio.to_thread(node.run("streams repair store").wait) == 0, "the repair failed"

    async def wipe(self, minority: list[Node], majority: list[Node]) -> None:
        await self.kill(minority, majority)
        for node in minority:
            node.wipe()

    async def inject(self, fault: str) -> None:
        """Each fault hits the largest minority, with the leader of one stream in it."""
        leader, started = await self.until(self.leader, self.dice.choice(STREAMS)), time.monotonic()
        order = sorted(self.nodes, key=lambda node: (node is not leader, self.dice.random()))
        minority, majority = order[: len(order) // 2], order[len(order) // 2 :]
        print(time.strftime("%X"), fault, *(node.name for node in minority), end=": ", flush=True)
        await getattr(self, fault)(minority, majority)
        print(f"{time.monotonic() - started:.1f} s", end=", ", flush=True)
        started = time.monotonic()
        heal_network()
        for node in self.nodes:
            if not node.process:
                node.start()
        await self.serve(self.nodes)
        for stream in STREAMS:
            await self.until(self.leader, stream)
        print(f"healed in {time.monotonic() - started:.1f} s", flush=True)

    async def is_consumed(self) -> bool:
        return await is_consumed(self.clients[self.nodes[0]])

    async def read_replica(self, node: Node, stream: str) -> Contents | None:
        """Only a leader serves consumers, so the replica must lead while it is read."""
        if await self.leader(stream) is not node:
            await api(
                self.clients[node], f"STREAM.LEADER.STEPDOWN.{stream}", placement={"preferred": node.name}
            )
            return None
        contents = await read_all(self.clients[node], stream)
        assert await self.is_consumed(), f"{node.name} lacks consumer progress"
        return contents if await self.leader(stream) is node else None

    async def agreed_contents(self, stream: str) -> Contents:
        copies = [await self.until(self.read_replica, node, stream) for node in self.nodes]
        assert all(copy == copies[0] for copy in copies), f"the replicas of {stream} differ"
        print(f"{len(copies)} replicas of {stream} agree on {len(copies[0])} messages")
        return copies[0]

    async def drive(self, faults: list[str]) -> list[Contents]:
        for node in self.nodes:
            node.start()
            self.clients[node] = await self.until(lambda host: asyncio.wait_for(connect(host), 5), node.host)
        await self.until(create, self.clients[self.nodes[0]], len(self.nodes))
        async with asyncio.TaskGroup() as tasks:
            writers, readers = [], []
            for node, client in list(self.clients.items()) * 2:
                bucket = await self.until(client.jetstream(timeout=TIMEOUT).key_value, "B")
                writers.append(tasks.create_task(self.workload.use_bucket(node.name, bucket)))
                writers.append(tasks.create_task(self.workload.publish(node.name, client)))
                readers.append(tasks.create_task(self.workload.consume(node.name, client)))
            await self.serve(self.nodes)
            for fault in self.dice.sample(faults, len(faults)):
                await self.inject(fault)
            self.workload.is_writing = False
            await asyncio.wait_for(asyncio.gather(*writers), PATIENCE)
            await self.until(self.is_consumed)
            for reader in readers:
                reader.cancel()
        return [await self.agreed_contents(stream) for stream in STREAMS]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", type=Path, help="a debug build of ringbolt-server")
    parser.add_argument("checker", type=Path, help="ringbolt-linearizability")
    parser.add_argument("--nodes", type=int, choices=[3, 5], default=3)
    parser.add_argument("--seed", type=int, default=0, help="selects the order of faults and their victims")
    parser.add_argument("--rounds", type=int, default=1, help="how often each fault occurs")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        # The kernel ends all servers when the first process of the namespace exits.
        unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        os.execvp("unshare", [*unshare, sys.executable, "-B", *sys.argv, "--inside"])
    build_network()
    directory, count = Path(tempfile.mkdtemp(prefix="ringbolt-faults-")), options.nodes
    print(f"{count} nodes in {directory}, seed {options.seed}", flush=True)
    nodes = [Node(options.server.resolve(), directory, number + 1, count) for number in range(count)]
    run = Run(nodes, options.seed)
    log, bucket = asyncio.run(run.drive(options.faults * options.rounds))
    for node in nodes:
        node.kill()
        assert "RINGBOLT_LOSE_UNSYNCED" in node.log(), "only a debug build drops unsynced writes"
        assert "panicked" not in node.log(), f"{node.name} panicked"
    print("bucket calls:", dict(Counter(call["outcome"] for call in run.workload.history)))
    verdict.check_log(run.workload, log)
    verdict.check_bucket(run.workload.history, bucket, options.checker.resolve(), directory)
    shutil.rmtree(directory)
    print("PASS")


if __name__ == "__main__":
    main()
