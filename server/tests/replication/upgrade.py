"""Upgrades a cluster of three nodes one node at a time under load, and rolls one node back on the way.

Usage: upgrade.py RELEASED_SERVER CURRENT_SERVER LINEARIZABILITY_CHECKER
"""

import asyncio
import base64
import itertools
import json
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from loopback import HOST, NUMBERS, PATIENCE, Node, eventually, workspace
from nats.aio.client import Client
from nats.aio.msg import Msg

sys.path.append(str(Path(__file__).resolve().parent / "faults"))
import verdict
import workload

STREAMS = ["ORDERS", "KV_state", "TASKS", "GROUP_task-load", *workload.STREAMS]
MQTT_PORT = 11883
RESULT = {"Ringbolt-Ack": "result"}
# The index of the node that restarts, and its build from then on.
STEPS = [(0, "current"), (1, "current"), (1, "released"), (1, "current"), (2, "current")]


class Agent(Node):
    """A node whose client is also an agent with the node's name as its capability."""

    async def start(self) -> None:
        await super().start()
        await self.client.subscribe(f"echo.{self.name}", cb=self.answer)
        await self.client.subscribe(f"$REG.agent.{self.name}.>", cb=self.answer)
        await self.ask("$REG.register", name=self.name, inbox=self.name, caps=[self.name])

    async def answer(self, message: Msg) -> None:
        await message.respond(self.name.encode())


async def send(client: Client, subject: str, payload: bytes, headers: dict[str, str]) -> Msg:
    answer = await client.request(subject, payload, 5, headers=headers)
    assert "Status" not in (answer.headers or {}), answer
    return answer


class Tasks:
    """Each run has a result of its own, so a task that ends a second time changes its result."""

    def __init__(self) -> None:
        self.numbers = itertools.count()
        # The first result that a caller has seen, by id.
        self.results: dict[str, bytes] = {}
        # The tasks that have ended, by the node of their caller.
        self.progress: Counter[str] = Counter()

    async def set_up(self, client: Client) -> None:
        """A worker that loses its node uses up an attempt."""
        options = {"Task-Attempts": "100", "Task-Ack-Wait": "2s", "Task-Backoff": "100ms..1s"}
        await eventually(send, client, "$TASKAPI.configure.load", b"", options)

    async def work(self, client: Client) -> None:
        async def run(job: Msg) -> None:
            if job.reply:
                # The task runs again if its result is lost.
                with suppress(*workload.FAILURES):
                    await client.publish(job.reply, b"%b %d" % (job.data, next(self.numbers)), headers=RESULT)

        await client.subscribe("$TASK.job.load", "task-load;ack;durable;task;slots=2", cb=run)

    async def call(self, node: str, client: Client, load: workload.Workload) -> None:
        """A task is not submitted again once it is accepted, so a lost one fails the wait."""
        while load.is_writing:
            id = f"{node}-{next(self.numbers)}"
            await eventually(send, client, "$TASKAPI.submit.load", id.encode(), {"Task-Id": id})
            self.results[id] = await eventually(self.result, client, id)
            self.progress[node] += 1
            await asyncio.sleep(0.1)

    async def result(self, client: Client, id: str) -> bytes:
        answer = await send(client, "$TASKAPI.wait.load", b"", {"Task-Id": id, "Task-Wait": "3s"})
        assert (answer.headers or {})["Task-State"] == "completed", (id, answer)
        return answer.data

    async def verify(self, leader: Node) -> None:
        async def is_queue_empty() -> None:
            state = (await leader.ask("$JS.API.STREAM.INFO.GROUP_task-load"))["state"]
            assert state["messages"] == 0, state

        await lead_everything(leader)
        await eventually(is_queue_empty)
        for id, first in self.results.items():
            last = await eventually(self.result, leader.client, id)
            assert last == first, f"{id} has ended with {first!r} and with {last!r}"
            assert first.split()[0] == id.encode(), f"{id} has the result {first!r}"


class Load:
    """The clients of the fault test, and those of tasks. Each stays with one node over its restarts."""

    def __init__(self) -> None:
        self.record = workload.Workload(seed=0)
        self.tasks = Tasks()
        self.writers: list[asyncio.Task[None]] = []
        self.readers: list[asyncio.Task[None]] = []
        self.clients: list[Client] = []

    async def start(self, nodes: list[Node], tasks: asyncio.TaskGroup) -> None:
        await eventually(workload.create, nodes[0].client, len(nodes))
        await self.tasks.set_up(nodes[0].client)
        for node in nodes:
            client = await workload.connect(node.url)
            self.clients.append(client)
            bucket = await eventually(client.jetstream(timeout=workload.TIMEOUT).key_value, "B")
            self.writers.append(tasks.create_task(self.record.use_bucket(node.name, bucket)))
            self.writers.append(tasks.create_task(self.record.publish(node.name, client)))
            self.readers.append(tasks.create_task(self.record.consume(node.name, client)))
            await self.tasks.work(client)
            self.writers.append(tasks.create_task(self.tasks.call(node.name, client, self.record)))

    async def is_served(self, nodes: list[Node]) -> None:
        """Waits until each kind of call has succeeded several more times through each of these nodes."""
        before, ended = self.record.progress.copy(), self.tasks.progress.copy()

        async def progress() -> None:
            assert not (stuck := self.record.stuck([node.name for node in nodes], before)), stuck
            for node in nodes:
                assert self.tasks.progress[node.name] >= ended[node.name] + 5, f"{node.name} ends no tasks"

        await eventually(progress)

    async def finish(self, nodes: list[Node]) -> list[workload.Contents]:
        """Returns the contents of the load's streams, on which all replicas must agree."""

        async def is_consumed() -> None:
            assert await workload.is_consumed(nodes[0].client), "the consumer has unfinished messages"

        self.record.is_writing = False
        await asyncio.wait_for(asyncio.gather(*self.writers), PATIENCE)
        await eventually(is_consumed)
        for reader in self.readers:
            reader.cancel()
        copies = []
        for node in nodes:
            copies.append([await eventually(self.read_replica, node, name) for name in workload.STREAMS])
            await eventually(is_consumed)
            assert copies[-1] == copies[0], f"the replicas of {node.name} and {nodes[0].name} differ"
            await self.tasks.verify(node)
        # A client that is reconnecting can outlast its cancellation, and the program would never end.
        for client in self.clients:
            await client.close()
        return copies[0]

    async def read_replica(self, node: Node, stream: str) -> workload.Contents:
        await node.lead(stream)
        contents = await workload.read_all(node.client, stream)
        assert (await node.replicas(stream))["leader"] == node.name
        return contents


class Orders:
    """Order N has the sequence N and the payload N. The key `count` holds the number of orders."""

    def __init__(self) -> None:
        self.count = 0
        self.revision = 0
        self.archives: list[str] = []

    async def set_up(self, node: Node) -> None:
        await node.create("ORDERS", subjects=["orders"], num_replicas=3, duplicate_window=3600 * 10**9)
        await node.create("KV_state", subjects=["$KV.state.>"], num_replicas=3, max_msgs_per_subject=1)
        config = {"durable_name": "packer", "ack_policy": "explicit", "ack_wait": 2 * 10**9}
        await node.ask("$JS.API.CONSUMER.CREATE.ORDERS.packer", stream_name="ORDERS", config=config)

    async def order(self, node: Node) -> None:
        """Publishes, consumes and counts one order through this node."""
        self.count += 1
        payload, streams = b"%d" % self.count, node.client.jetstream(timeout=5)
        headers = {"Nats-Msg-Id": str(self.count)}
        assert (
            await eventually(lambda: streams.publish("orders", payload, headers=headers))
        ).seq == self.count
        headers["Nats-Expected-Last-Subject-Sequence"] = str(self.revision)
        stored = await eventually(lambda: streams.publish("$KV.state.count", payload, headers=headers))
        self.revision = stored.seq
        message = await eventually(self.pull, node)
        assert message.data == payload, f"order {message.data!r} was delivered in place of {self.count}"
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
        await eventually(self.has_orders, node, name, self.count)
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
            await eventually(self.has_orders, leader, stream, self.count)
        for sequence in range(1, self.count + 1):
            assert (await eventually(streams.get_msg, "ORDERS", sequence)).data == b"%d" % sequence
        entry = await eventually(streams.get_msg, "KV_state", self.revision)
        assert entry.data == b"%d" % self.count
        consumer = await eventually(leader.ask, "$JS.API.CONSUMER.INFO.ORDERS.packer")
        assert consumer["ack_floor"]["stream_seq"] == self.count, consumer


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


async def complete_job(submitter: Node, worker: Node) -> None:
    """A keyed job of a durable group stores its result in a stream."""
    await submitter.create("RESULTS", subjects=["results.*"], num_replicas=3)
    subject, streams = f"results.{time.monotonic_ns()}", submitter.client.jetstream(timeout=5)
    headers = {"Nats-Msg-Id": subject, "Key": "k", "Ringbolt-Result": subject}
    async with await worker.connect() as client:
        member = await client.subscribe("keyed", "keyed;ack;durable;ordered=header:Key;replicas=3")
        await eventually(lambda: streams.publish("keyed", subject.encode(), headers=headers))
        job = await member.next_msg(PATIENCE)
        await eventually(lambda: client.request(job.reply, job.data, 5, headers=RESULT))
    assert (await eventually(streams.get_last_msg, "RESULTS", subject)).data == subject.encode()


async def resume_task(submitter: Node, worker: Node) -> None:
    """A task writes output, asks a question and completes. It is inspected on the way, and then deleted."""
    own = {"Task-Id": str(time.monotonic_ns())}

    async def ask(node: Node, verb: str, payload: bytes, headers: dict[str, str]) -> bytes:
        return (await eventually(send, node.client, f"$TASKAPI.{verb}.steps", payload, own | headers)).data

    await ask(submitter, "submit", b"input", {})
    async with await worker.connect() as client:
        member = await client.subscribe("$TASK.job.steps", "task-steps;ack;durable;task;slots=1")
        job = await member.next_msg(PATIENCE)
        await ask(worker, "write", b"draft", {"Task-Run": (job.headers or {})["Task-Run"], "Task-Chunk": "0"})
        await eventually(send, client, job.reply, b"", RESULT | {"Task-Suspend": "true", "Task-Signal": "*"})
        await ask(submitter, "wait", b"", {"Task-Until": "signal"})
        status = json.loads(await ask(submitter, "inspect", b"", {}))
        assert base64.b64decode(status["input"]) == b"input", status
        answer = {"Task-Signal-Id": "1", "Task-Question": status["waiting"]["question"]}
        await ask(submitter, "signal", b"", answer)
        job = await member.next_msg(PATIENCE)
        await eventually(send, client, job.reply, (job.headers or {})["Task-Step"].encode(), RESULT)
    assert await ask(submitter, "wait", b"", {}) == b"2"
    assert await ask(submitter, "output", b"", {}) == b"draft"

    async def delete() -> None:
        assert "cursor" not in json.loads(await ask(worker, "delete", b"", {}))
        gone = await submitter.client.request("$TASKAPI.get.steps", b"", 5, headers=own)
        assert (gone.headers or {}).get("Status") == "404", gone

    await eventually(delete)


async def move_session(first: Node, second: Node) -> None:
    """An MQTT session gets a message while it is offline, and resumes on another node."""
    name = str(time.monotonic_ns())

    async def mosquitto(node: Node, command: str) -> bytes:
        arguments = f"mosquitto_{command} -h {HOST} -p {MQTT_PORT + node.number} -t {name} -q 2".split()
        return await asyncio.to_thread(subprocess.check_output, arguments, timeout=PATIENCE)

    await mosquitto(first, f"sub -c -i {name} -E")
    await mosquitto(first, "pub -m queued")
    assert await mosquitto(second, f"sub -c -i {name} -C 1") == b"queued\n"


async def exercise(nodes: list[Node], orders: Orders, has_failovers: bool) -> None:
    """Makes each node the leader of everything, and uses the cluster through all nodes."""
    for leader in nodes:
        others = [node for node in nodes if node is not leader]
        await lead_everything(leader)
        for node in nodes:
            await orders.order(node)
        for node in others:
            await eventually(reach, leader, node)
            await hand_over(leader, node)
            await complete_job(leader, node)
            await move_session(leader, node)
            await resume_task(leader, node)
        await orders.archive(others[0])
        await orders.verify(leader)
        if has_failovers:
            await leader.stop(signal.SIGKILL)
            for node in others:
                await orders.order(node)
            await leader.start()


async def lead_everything(node: Node) -> None:
    await eventually(node.lead_metadata)
    for stream in STREAMS:
        await eventually(node.lead, stream)


async def create_without(absent: Node, leader: Node, stream: str) -> None:
    """This metadata leader creates a stream with three replicas while a node is down."""

    async def is_down() -> None:
        online = {node["name"]: node["online"] for node in (await leader.cluster())["nodes"]}
        assert not online[absent.name], f"{leader.name} does not list {absent.name} as down"

    async def create() -> None:
        await leader.lead_metadata()
        await leader.ask(f"$JS.API.STREAM.CREATE.{stream}", name=stream, num_replicas=3)

    await eventually(is_down)
    await eventually(leader.lead_metadata)
    await eventually(create, seconds=10)
    streams = leader.client.jetstream(timeout=5)
    await eventually(lambda: streams.publish(stream, stream.encode(), headers={"Nats-Msg-Id": stream}))


async def upgrade(nodes: list[Node], builds: dict[str, Path], load: Load) -> None:
    orders = Orders()
    await orders.set_up(nodes[0])
    await exercise(nodes, orders, has_failovers=False)
    for step, (index, build) in enumerate(STEPS, 1):
        node, others = nodes[index], nodes[:index] + nodes[index + 1 :]
        await lead_everything(node)
        await node.stop(signal.SIGTERM)
        await load.is_served(others)
        for other in others:
            await orders.order(other)
        # From the second step on, the first of the others is upgraded.
        stream = f"STEP_{step}"
        await create_without(node, others[0], stream)
        node.program = builds[build]
        await node.start()
        await eventually(node.is_healthy)
        await load.is_served(nodes)
        await eventually(node.lead, stream)
        assert (await eventually(node.client.jetstream().get_msg, stream, 1)).data == stream.encode()
        await exercise(nodes, orders, has_failovers=step < len(STEPS))
        print(
            f"{node.name} runs the {build} build, and all {orders.count} orders are on each node", flush=True
        )


async def run(nodes: list[Node], builds: dict[str, Path], checker: Path) -> None:
    load = Load()
    await asyncio.gather(*(node.start() for node in nodes))
    async with asyncio.TaskGroup() as tasks:
        await load.start(nodes, tasks)
        await upgrade(nodes, builds, load)
        log, bucket = await load.finish(nodes)
    for node in nodes:
        await node.stop(signal.SIGTERM)
    verdict.check_log(load.record, log)
    print(f"All {len(log)} acknowledged messages are stored once on each node, and were delivered")
    verdict.check_bucket(load.record.history, bucket, checker, Path.cwd())
    print(f"All {len(load.tasks.results)} accepted tasks have ended once, with the same result on each node")


def main() -> None:
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    released, current, checker = (Path(path).resolve(strict=True) for path in sys.argv[1:])
    nodes: list[Node] = [Agent(released, number, "--cluster-election-timeout 1s") for number in NUMBERS]
    for node in nodes:
        node.flags += f" --mqtt {HOST}:{MQTT_PORT + node.number}"
    with workspace(nodes, "ringbolt-upgrade-"):
        asyncio.run(run(nodes, {"released": released, "current": current}, checker))
    print("PASS")


if __name__ == "__main__":
    main()
