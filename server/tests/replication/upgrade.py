"""Upgrades a cluster of three nodes one node at a time, and uses it in every mix of the two builds.

Usage: upgrade.py RELEASED_SERVER CURRENT_SERVER
"""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, TypeVar

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg

T = TypeVar("T")
PATIENCE = 120
TOKEN = "a-token-for-the-admin-api-test"
STREAMS = ["ORDERS", "KV_state"]
# No other test process uses this loopback address.
HOST = f"127.{os.getpid() >> 8 & 255}.{os.getpid() & 255}.252"


async def eventually(step: Callable[..., Awaitable[T]], *arguments: object) -> T:
    deadline = time.monotonic() + PATIENCE
    while True:
        try:
            return await step(*arguments)
        except (OSError, AssertionError, nats.errors.Error):
            if time.monotonic() > deadline:
                raise
            await asyncio.sleep(0.1)


async def ignore_error(_error: Exception) -> None:
    pass


class Node:
    """A server, and a client of it that is also an agent with the node's name as its capability."""

    client: Client
    process: subprocess.Popen[bytes] | None = None

    def __init__(self, program: Path, number: int) -> None:
        self.program, self.number, self.name = program, number, f"n{number}"

    async def start(self) -> None:
        routes = ",".join(f"{HOST}:{16222 + other}" for other in range(3))
        flags = (
            f"--name {self.name} --shards 2 --wait efficient --native off --streams-directory {self.name}"
            f" --nats {HOST}:{14222 + self.number} --admin {HOST}:{18222 + self.number}"
            f" --cluster {HOST}:{16222 + self.number} --cluster-name test --cluster-routes {routes}"
            " --cluster-election-timeout 1s --admin-token-file token"
        )
        await eventually(self.bind_ports)
        self.spawn(flags)
        self.client = await eventually(self.connect)
        await self.client.subscribe(f"echo.{self.name}", cb=self.answer)
        await self.client.subscribe(f"$REG.agent.{self.name}.>", cb=self.answer)
        await self.ask("$REG.register", name=self.name, inbox=self.name, caps=[self.name])

    def spawn(self, flags: str) -> None:
        with Path(f"{self.name}.log").open("a") as log:
            self.process = subprocess.Popen([self.program, *flags.split()], env={}, stdout=log, stderr=log)

    async def bind_ports(self) -> None:
        """The kernel releases the listeners of a ring shortly after its process has gone."""
        for first in (14222, 16222, 18222):
            listener = await asyncio.get_running_loop().create_server(
                asyncio.Protocol, HOST, first + self.number
            )
            listener.close()

    async def connect(self) -> Client:
        url = f"nats://{HOST}:{14222 + self.number}"
        return await nats.connect(url, allow_reconnect=False, reconnect_time_wait=0.1, error_cb=ignore_error)

    async def answer(self, message: Msg) -> None:
        await message.respond(self.name.encode())

    async def stop(self, how: signal.Signals) -> None:
        assert self.process and self.process.poll() is None, f"{self.name} has exited"
        counts = [
            line for line in self.http("GET", "/metrics").splitlines() if "invalid_frames_total{" in line
        ]
        assert counts and all(line.endswith(" 0") for line in counts), (self.name, counts)
        await self.client.close()
        self.process.send_signal(how)
        status = await asyncio.to_thread(self.process.wait, PATIENCE)
        assert how == signal.SIGKILL or status == 0, f"{self.name} exited with {status}"

    def http(self, method: str, path: str) -> str:
        connection = HTTPConnection(HOST, 18222 + self.number, timeout=30)
        connection.request(method, path, headers={"Ringbolt-Admin": "1", "Authorization": f"Bearer {TOKEN}"})
        return connection.getresponse().read().decode()

    async def ask(self, subject: str, /, **request: object) -> Any:
        payload = json.dumps(request).encode() if request else b""
        answer = json.loads((await self.client.request(subject, payload, 5)).data)
        assert "error" not in answer, (self.name, subject, answer)
        return answer

    async def replicas(self, stream: str) -> Any:
        """Fails unless the stream has three current replicas."""
        cluster = (await self.ask(f"$JS.API.STREAM.INFO.{stream}"))["cluster"]
        assert [peer["current"] for peer in cluster.get("replicas", [])] == [True, True], (stream, cluster)
        return cluster

    async def lead(self, stream: str) -> None:
        if (await self.replicas(stream))["leader"] != self.name:
            await self.ask(f"$JS.API.STREAM.LEADER.STEPDOWN.{stream}", placement={"preferred": self.name})
            assert (await self.replicas(stream))["leader"] == self.name

    async def lead_metadata(self) -> None:
        if json.loads(self.http("GET", "/cluster")).get("leader") != self.name:
            answer = self.http("POST", f"/cluster/step-down?preferred={self.name}")
            assert json.loads(self.http("GET", "/cluster")).get("leader") == self.name, answer

    async def create(self, name: str, **config: object) -> None:
        await eventually(lambda: self.ask(f"$JS.API.STREAM.CREATE.{name}", name=name, **config))


class Workload:
    """Order N has the sequence N and the payload N. The key `count` holds the number of orders."""

    def __init__(self) -> None:
        self.orders = 0
        self.revision = 0
        self.archives: list[str] = []

    async def set_up(self, node: Node) -> None:
        await node.create("ORDERS", subjects=["orders"], num_replicas=3, duplicate_window=3600 * 10**9)
        await node.create("KV_state", subjects=["$KV.state.>"], num_replicas=3, max_msgs_per_subject=1)
        config = {"durable_name": "packer", "ack_policy": "explicit", "ack_wait": 2 * 10**9}
        await node.ask("$JS.API.CONSUMER.CREATE.ORDERS.packer", stream_name="ORDERS", config=config)

    async def order(self, node: Node) -> None:
        """Publishes, consumes and counts one order through this node."""
        self.orders += 1
        payload, streams = b"%d" % self.orders, node.client.jetstream(timeout=5)
        headers = {"Nats-Msg-Id": str(self.orders)}
        assert (
            await eventually(lambda: streams.publish("orders", payload, headers=headers))
        ).seq == self.orders
        headers["Nats-Expected-Last-Subject-Sequence"] = str(self.revision)
        stored = await eventually(lambda: streams.publish("$KV.state.count", payload, headers=headers))
        self.revision = stored.seq
        message = await eventually(self.pull, node)
        assert message.data == payload, f"order {message.data!r} was delivered in place of {self.orders}"
        await eventually(node.client.request, message.reply, b"+ACK", 5)

    async def pull(self, node: Node) -> Msg:
        subject, request = "$JS.API.CONSUMER.MSG.NEXT.ORDERS.packer", b'{"expires":3000000000}'
        message = await node.client.request(subject, request, 5, old_style=True)
        assert message.reply, message.headers
        return message

    async def archive(self, node: Node) -> None:
        """Mirrors the orders with one replica, from which the other nodes then catch up."""
        name = f"ARCHIVE_{len(self.archives)}"
        self.archives.append(name)
        await node.create(name, mirror={"name": "ORDERS"})
        await eventually(node.ask, f"$JS.API.STREAM.INFO.{name}")
        await eventually(self.has_orders, node, name, self.orders)
        update = {"name": name, "mirror": {"name": "ORDERS"}, "num_replicas": 3}
        await eventually(lambda: node.ask(f"$JS.API.STREAM.UPDATE.{name}", **update))
        await eventually(node.replicas, name)

    async def has_orders(self, node: Node, stream: str, count: int) -> None:
        state = (await node.ask(f"$JS.API.STREAM.INFO.{stream}"))["state"]
        assert (state["messages"], state["last_seq"]) == (count, count), (stream, state)

    async def verify(self, leader: Node) -> None:
        """Reads the replicas of the node that leads the streams."""
        streams = leader.client.jetstream(timeout=30)
        for stream in ["ORDERS", *self.archives]:
            await eventually(self.has_orders, leader, stream, self.orders)
        for sequence in range(1, self.orders + 1):
            assert (await eventually(streams.get_msg, "ORDERS", sequence)).data == b"%d" % sequence
        entry = await eventually(streams.get_msg, "KV_state", self.revision)
        assert entry.data == b"%d" % self.orders
        consumer = await eventually(leader.ask, "$JS.API.CONSUMER.INFO.ORDERS.packer")
        assert consumer["ack_floor"]["stream_seq"] == self.orders, consumer


async def reach(sender: Node, receiver: Node) -> None:
    """Uses the route and the registry."""
    for subject in (f"echo.{receiver.name}", f"$REG.call.{receiver.name}"):
        assert (await sender.client.request(subject, b"", 5)).data == receiver.name.encode()
    assert (await sender.ask("$REG.find", all=[receiver.name]))["total"] == 1


async def hand_over(sender: Node, receiver: Node) -> None:
    """The message of an ack group moves to another node when the last local member leaves."""
    subject = f"jobs.{time.monotonic_ns()}"
    leaving = await sender.connect()
    first = await leaving.subscribe(subject, "workers;ack")
    await leaving.publish(subject, b"job")
    await first.next_msg(PATIENCE)
    second = await receiver.client.subscribe(subject, "workers;ack")
    await receiver.client.flush()
    await eventually(reach, receiver, sender)
    await leaving.close()
    message = await second.next_msg(PATIENCE)
    assert message.data == b"job"
    await message.respond(b"+ACK")
    await second.unsubscribe()


async def exercise(nodes: list[Node], workload: Workload, has_failovers: bool) -> None:
    """Makes each node the leader of everything, and uses the cluster through all nodes."""
    for leader in nodes:
        others = [node for node in nodes if node is not leader]
        await eventually(leader.lead_metadata)
        for stream in STREAMS:
            await eventually(leader.lead, stream)
        for node in nodes:
            await workload.order(node)
        for node in others:
            await eventually(reach, leader, node)
            await hand_over(leader, node)
        await workload.archive(others[0])
        await workload.verify(leader)
        if has_failovers:
            await leader.stop(signal.SIGKILL)
            for node in others:
                await workload.order(node)
            await leader.start()


async def upgrade(nodes: list[Node], current: Path) -> None:
    workload = Workload()
    await asyncio.gather(*(node.start() for node in nodes))
    await workload.set_up(nodes[0])
    await exercise(nodes, workload, has_failovers=False)
    for node in nodes:
        await node.stop(signal.SIGTERM)
        for other in nodes:
            if other is not node:
                await workload.order(other)
        node.program = current
        await node.start()
        await exercise(nodes, workload, has_failovers=node is not nodes[-1])
        print(f"{node.name} is upgraded, and all {workload.orders} orders are on each node", flush=True)
    for node in nodes:
        await node.stop(signal.SIGTERM)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    released, current = (Path(path).resolve() for path in sys.argv[1:])
    directory = tempfile.mkdtemp(prefix="ringbolt-upgrade-")
    print(f"A failed run keeps its stores and logs in {directory}", flush=True)
    os.chdir(directory)
    Path("token").write_text(TOKEN)
    nodes = [Node(released, number) for number in range(3)]
    try:
        asyncio.run(upgrade(nodes, current))
    finally:
        for node in nodes:
            if node.process:
                node.process.kill()
                node.process.wait()
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
