"""The nodes of a cluster of three on loopback, with their clients, and files in the current directory."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, TypeVar

import nats
from nats.aio.client import Client

T = TypeVar("T")
NUMBERS = (1, 2, 3)
PATIENCE = 120
TOKEN = "a-token-for-the-admin-api-test"
# No other test process uses this loopback address.
HOST = f"127.{os.getpid() >> 8 & 255}.{os.getpid() & 255}.252"


async def eventually(step: Callable[..., Awaitable[T]], *arguments: object, seconds: float = PATIENCE) -> T:
    deadline = time.monotonic() + seconds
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
    client: Client
    process: subprocess.Popen[bytes] | None = None

    def __init__(self, program: Path, number: int, flags: str = "", wrapper: Sequence[str] = ()) -> None:
        """The command `wrapper` receives the server's command as arguments, and must exec it."""
        self.program, self.number, self.flags, self.wrapper = program, number, flags, wrapper
        self.name, self.url = f"n{number}", f"nats://{HOST}:{14222 + number}"

    async def start(self) -> None:
        routes = ",".join(f"{HOST}:{16222 + other}" for other in NUMBERS)
        flags = (
            f"--name {self.name} --shards 2 --wait efficient --streams-directory {self.name}"
            f" --native off --nats {HOST}:{14222 + self.number} --admin {HOST}:{18222 + self.number}"
            f" --cluster {HOST}:{16222 + self.number} --cluster-name test --cluster-routes {routes}"
            f" --cluster-no-advertise yes --admin-token-file token {self.flags}"
        )
        await eventually(self.bind_ports)
        self.spawn(flags)
        self.client = await eventually(self.connect)

    def spawn(self, flags: str) -> None:
        command = [*self.wrapper, self.program, *flags.split()]
        with Path(f"{self.name}.log").open("a") as log:
            self.process = subprocess.Popen(command, env={}, stdout=log, stderr=log)

    async def bind_ports(self) -> None:
        """The kernel releases the listeners of a ring shortly after its process has gone."""
        for first in (14222, 16222, 18222):
            listener = await asyncio.get_running_loop().create_server(
                asyncio.Protocol, HOST, first + self.number
            )
            listener.close()

    async def connect(self) -> Client:
        return await nats.connect(
            self.url, allow_reconnect=False, reconnect_time_wait=0.1, error_cb=ignore_error
        )

    async def stop(self, how: signal.Signals) -> None:
        assert self.process and self.process.poll() is None, f"{self.name} has exited"
        assert await self.metric("cluster_invalid_frames_total") == 0, f"{self.name} received invalid frames"
        await self.client.close()
        self.process.send_signal(how)
        status = await asyncio.to_thread(self.process.wait, PATIENCE)
        assert how == signal.SIGKILL or status == 0, f"{self.name} exited with {status}"

    async def http(self, method: str, path: str) -> tuple[int, str]:
        def exchange() -> tuple[int, str]:
            connection = HTTPConnection(HOST, 18222 + self.number, timeout=30)
            headers = {"Ringbolt-Admin": "1", "Authorization": f"Bearer {TOKEN}"}
            connection.request(method, path, headers=headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

        return await asyncio.to_thread(exchange)

    async def metric(self, name: str) -> float:
        """The sum over all shards."""
        lines = (await self.http("GET", "/metrics"))[1].splitlines()
        values = [float(line.split()[-1]) for line in lines if line.startswith(f"ringbolt_{name}{{")]
        assert values, f"{self.name} has no metric {name}"
        return sum(values)

    async def cluster(self) -> Any:
        return json.loads((await self.http("GET", "/cluster"))[1])

    async def is_healthy(self) -> None:
        status, text = await self.http("GET", "/healthz")
        assert status == 200, (self.name, status, text)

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
        if (await self.cluster()).get("leader") != self.name:
            answer = await self.http("POST", f"/cluster/step-down?preferred={self.name}")
            assert (await self.cluster()).get("leader") == self.name, answer

    async def create(self, name: str, **config: object) -> None:
        await eventually(lambda: self.ask(f"$JS.API.STREAM.CREATE.{name}", name=name, **config))


@contextmanager
def workspace(nodes: Sequence[Node], prefix: str, parent: Path | None = None) -> Iterator[Path]:
    """Enters a new directory, and kills the nodes at the end."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    directory = Path(tempfile.mkdtemp(prefix=prefix, dir=parent)).resolve()
    print(f"A failed run keeps its stores and logs in {directory}", flush=True)
    os.chdir(directory)
    Path("token").write_text(TOKEN)
    try:
        yield directory
    finally:
        for node in nodes:
            if node.process:
                node.process.kill()
                node.process.wait()
    shutil.rmtree(directory)
