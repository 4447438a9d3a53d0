"""The real clients of a version as submitters and workers: the command, TypeScript and Python."""

import asyncio
import itertools
import json
import os
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from loopback import PATIENCE

HERE = Path(__file__).resolve().parent
SHELL_WORKER = 'data=$(cat); sleep 0.05; [ "$data" != bad ] || exit 65; printf %s "{name} $TASK_ID $data"'
# The command's exit statuses without a connection, and without an answer.
UNANSWERED = (3, 4)


@dataclass
class Order:
    verb: str
    id: str
    capability: str = ""
    data: str = ""
    key: str = ""


class Peer:
    """A user's password is its name."""

    def __init__(self, name: str, build: Path, servers: Sequence[str]) -> None:
        self.name = name
        self.build = build
        self.servers = ",".join(servers)
        self.environment = {"PATH": os.environ["PATH"]}
        self.processes: list[Process] = []

    def program(self, user: str) -> list[str | Path]:
        raise NotImplementedError

    async def attempt(self, order: Order) -> str:
        raise NotImplementedError

    async def open(self, group: asyncio.TaskGroup) -> None:
        pass

    async def work(self, capability: str) -> Process:
        return await self.spawn(f"worker-{capability}", capability, self.name)

    async def spawn(self, user: str, *arguments: str, errors: int | None = None) -> Process:
        command = [*self.program(user), *arguments]
        with await asyncio.to_thread(open, f"{self.name}.log", "a") as log:
            process = await asyncio.create_subprocess_exec(
                *command, env=self.environment, stdin=PIPE, stdout=PIPE, stderr=errors or log
            )
        self.processes = [other for other in [*self.processes, process] if other.returncode is None]
        return process

    async def ask(self, order: Order) -> str:
        """Repeats an order that got no answer, as the guide advises. Any other error fails the test."""
        with suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE):
                while (answer := await self.attempt(order)).startswith("unanswered"):
                    print(f"{self.name}: {order.verb} {order.id}: {answer}", flush=True)
                    await asyncio.sleep(0.2)
                assert not answer.startswith("error"), (self.name, order, answer)
                return answer
        raise AssertionError(f"{self.name} is stuck in {order}")

    async def kill(self) -> None:
        for process in self.processes:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()


class Command(Peer):
    def program(self, user: str) -> list[str | Path]:
        login = ["--server", self.servers, "--user", user, "--password", user]
        return [self.build / "ringbolt", *login, "--timeout=10s", "task"]

    async def work(self, capability: str) -> Process:
        flags = ["--name", self.name, "--concurrency=4", "--command", SHELL_WORKER.format(name=self.name)]
        return await self.spawn(f"worker-{capability}", "work", capability, *flags)

    async def run(self, user: str, *arguments: str) -> tuple[int | None, str]:
        process = await self.spawn(user, *arguments, errors=PIPE)
        output, errors = await process.communicate()
        return process.returncode, (errors if process.returncode else output).decode().strip()

    async def administer(self, *arguments: str) -> str:
        status, text = await self.run("admin", *arguments)
        assert status == 0, (self.name, arguments, text)
        return text

    async def attempt(self, order: Order) -> str:
        arguments = [order.id]
        if order.verb == "submit":
            key = ["--order-key", order.key] if order.key else []
            arguments = [order.capability, order.data, "--id", order.id, *key]
        status, text = await self.run("submitter", order.verb, *arguments)
        if status == 0:
            return text.lower() if order.verb == "cancel" else text
        if "the task failed" in text:
            return "failed"
        if "the task was canceled" in text:
            return "canceled"
        return f"{'unanswered' if status in UNANSWERED else 'error'}: {text}"


class Library(Peer):
    """Its submitter keeps one connection throughout."""

    async def open(self, group: asyncio.TaskGroup) -> None:
        self.submitter = await self.spawn("submitter")
        self.numbers = itertools.count()
        self.answers: dict[int, asyncio.Queue[str]] = {}
        group.create_task(self.read_answers())

    async def read_answers(self) -> None:
        async for line in self.submitter.stdout:
            number, answer = json.loads(line)
            self.answers.pop(number).put_nowait(answer)

    async def attempt(self, order: Order) -> str:
        assert self.submitter.returncode is None, f"the submitter of {self.name} has exited"
        number = next(self.numbers)
        self.answers[number] = asyncio.Queue()
        self.submitter.stdin.write(json.dumps({"number": number, **asdict(order)}).encode() + b"\n")
        return await self.answers[number].get()


class TypeScript(Library):
    def program(self, user: str) -> list[str | Path]:
        return ["node", HERE / "peer.mjs", self.build, self.servers, user]


class Python(Library):
    def program(self, user: str) -> list[str | Path]:
        return ["env", f"PYTHONPATH={self.build}", sys.executable, HERE / "peer.py", self.servers, user]
