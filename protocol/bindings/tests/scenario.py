"""Plays the handler and the caller of a file in protocol/scenarios, whose README has the format.

Each operation is a method, so an unknown operation or member is an error. The methods are coroutines for
both flavors. With the blocking client they never suspend, and `finish` runs them without an event loop.
"""

import asyncio
import dataclasses
import inspect
import json
import threading
import time
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from signal import SIGCONT, SIGSTOP
from typing import Any

import pytest
import ringbolt
from conftest import Listener, Server
from ringbolt import OutputStart, Question, TaskStatus, aio
from ringbolt.testing import FakeTask

CAPABILITY = "scenario"
WAIT_SECONDS = 60
KINDS = {
    ringbolt.InvalidError: "invalid",
    ringbolt.TimedOutError: "timeout",
    ringbolt.StaleAnswerError: "stale",
    ringbolt.NotFoundError: "not_found",
}


async def get(value: Any) -> Any:
    """The result of a call in either flavor."""
    return await value if inspect.isawaitable(value) else value


def finish(coroutine: Coroutine[None, None, Any]) -> Any:
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("a blocking scenario has suspended")


def seconds(milliseconds: int | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000


def operation(player: object, op: str, **members: object) -> Callable[[], Coroutine[None, None, Any]]:
    method = getattr(player, f"op_{op}", None)
    assert method, f"{type(player).__name__} has no operation {op}"
    try:
        inspect.signature(method).bind(**members)
    except TypeError as error:
        raise AssertionError(f"{op}: {error}") from None
    return lambda: method(**members)


def plain(value: Any) -> Any:
    """An answer of the client as JSON."""
    if dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    match value:
        case dict():
            return {name: plain(member) for name, member in value.items()}
        case list() | tuple():
            return list(map(plain, value))
        case float():
            is_time = value > 1e9
            return round((value - time.time()) / 3600 if is_time else value * 1000)
        case bytes():
            return value.decode()
        case Exception():
            return str(value)
    return value


def fits(found: Any, pattern: Any) -> bool:
    if isinstance(pattern, list):
        return isinstance(found, list) and len(found) == len(pattern) and all(map(fits, found, pattern))
    if isinstance(pattern, dict) and isinstance(found, list | dict):
        members = found if isinstance(found, dict) else {str(index): own for index, own in enumerate(found)}
        members = {**members, "length": len(found)}
        return all(name in members and fits(members[name], own) for name, own in pattern.items())
    if isinstance(pattern, str) and pattern.startswith("~"):
        return isinstance(found, str) and pattern[1:] in found
    return found == pattern


def answer_script(hub: Listener, script: list[dict]) -> None:
    """Checks the requests after its last answer, so that a wrong one leaves no caller waiting."""
    seen = []
    for step in script:
        assert step.keys() <= {"expect", "status", "body"}, step
        subject, reply, headers, payload = hub.next()
        id = headers.get("Task-Id")
        request = {"subject": subject, "body": json.loads(payload) if payload[:1] == b"[" else None, "id": id}
        request |= {"same_id": bool(id and seen and seen[-1]["id"] == id), "erase": headers.get("Task-Erase")}
        request |= {"cursor": headers.get("Task-Cursor"), "id_prefix": headers.get("Nats-Task-Id-Prefix")}
        seen.append(request)
        status = f" {step['status']} Scripted" if "status" in step else ""
        hub.answer(reply, f"NATS/1.0{status}\r\nTask-State: completed\r\n\r\n", json.dumps(step["body"]))
    assert fits(seen, [step["expect"] for step in script]), seen


def submission(task: str | None = None, input: str | None = None, **members: Any) -> dict[str, Any]:
    """The arguments of `submit`, `call` and `schedule`."""
    for member, name in ("deadline", "deadline"), ("delay", "delay"), ("timeout", "attempt_timeout"):
        if member in members:
            members[name] = seconds(members.pop(member))
    return {"capability": CAPABILITY, "data": input or task or "", **members} | ({"id": task} if task else {})


def check_end(status: TaskStatus, **end: Any) -> None:
    found = plain(status) | {"causes": [failure.cause for failure in status.errors]}
    assert fits(found, end | ({"error": f"~{end['error']}"} if "error" in end else {})), (end, status)
    if status.deleted:
        assert status.result is None, status
        pytest.raises(ringbolt.NotFoundError, status.json)


class Stage:
    """What the caller and the handlers of a scenario share."""

    def __init__(self, runs: dict[str, list[list[dict]]], flavor: str) -> None:
        self.is_async = flavor == "aio"
        self.handler = self._handle if self.is_async else lambda job: finish(self._handle(job))
        self.marks: set[str] = set()
        self._runs = {name: deque(own) for name, own in runs.items()}
        # A worker would take an unmet expectation for a failed attempt.
        self._unmet: list[AssertionError] = []

    def play(self, script: Coroutine[None, None, None]) -> None:
        try:
            asyncio.run(script) if self.is_async else finish(script)
        finally:
            if self._unmet:
                raise self._unmet[0]
        assert not any(self._runs.values()), f"these runs were not played: {self._runs}"

    async def sleep(self, duration: float) -> None:
        await asyncio.sleep(duration) if self.is_async else time.sleep(duration)  # noqa: ASYNC251

    async def until(self, check: Callable[[], Any], awaited: str) -> Any:
        deadline = time.monotonic() + WAIT_SECONDS
        while not (found := await get(check())):
            assert time.monotonic() < deadline and not self._unmet, f"still waiting for {awaited}"
            await self.sleep(0.01)
        return found

    async def _handle(self, job: aio.Job) -> object:
        try:
            runs = self._runs.get(job.data.decode())
            assert runs, f"no run is left for {job.data}"
            run = runs.popleft()
            if run[0]["op"] != "job":
                run = [{"op": "job"}, *run]
            *steps, last = [operation(Handler(self, job), **step) for step in run]
            for step in steps:
                await step()
            return await last()
        except AssertionError as error:
            self._unmet.append(error)
            raise ringbolt.RejectTask(str(error)) from error


class Player:
    def __init__(self, stage: Stage) -> None:
        self.stage = stage

    async def op_mark(self, name: str) -> None:
        self.stage.marks.add(name)

    async def op_await(self, name: str) -> None:
        await self.stage.until(lambda: name in self.stage.marks, f"the mark {name}")


class Handler(Player):
    def __init__(self, stage: Stage, job: aio.Job) -> None:
        super().__init__(stage)
        self.job = job

    async def op_job(self, **expected: object) -> None:
        job = self.job
        facts = {"step": job.step, "attempt": job.attempt, "woken": job.woken}
        if job.state is not None:
            facts["state"] = job.state.decode()
        if job.received:
            facts |= {"signal": job.received.name, "data": job.received.data.decode()}
        seen = {name: value for name, value in facts.items() if value is not None}
        assert seen == {"step": 1, "attempt": 1, **expected}, f"the handler has seen {seen}, not {expected}"

    async def op_write(self, text: str) -> None:
        await get(self.job.write(text))

    async def op_checkpoint(self, text: str = "", bytes: int = 0) -> None:
        await get(self.job.checkpoint(text or "x" * bytes))

    async def op_spawn(
        self,
        input: str,
        name: str | None = None,
        id: str | None = None,
        existed: bool | None = None,
        capability: str = CAPABILITY,
        count: int = 1,
    ) -> None:
        for _ in range(count):
            child = await get(self.job.spawn(capability, input, name=name))
            assert id in (None, child.id) and existed in (None, child.existed), (child.id, child.existed)

    async def op_children(self, ends: list[dict]) -> None:
        children = await get(self.job.children())
        assert len(children) == len(ends), children
        for child, end in zip(children, ends, strict=True):
            check_end(child, **end)

    async def op_sleep(self, time: int) -> None:
        await self.stage.sleep(seconds(time))

    async def op_return(self, text: str = "", bytes: int = 0) -> str:
        return text or "x" * bytes

    async def op_fail(self, error: str, delay: int | None = None) -> None:
        raise RuntimeError(error) if delay is None else ringbolt.RetryTask(error, seconds(delay))

    async def op_reject(self, error: str) -> None:
        raise ringbolt.RejectTask(error)

    async def op_pause(self, time: int, tenant_only: bool = False) -> None:
        raise ringbolt.RateLimited(seconds(time), tenant_only=tenant_only)

    async def op_decline(self) -> None:
        raise ringbolt.Decline

    async def op_suspend(
        self,
        text: str = "",
        bytes: int = 0,
        signal: str | None = None,
        children: bool = False,
        timeout: int | None = None,
        note: str | None = None,
    ) -> ringbolt.Suspension:
        state = text or "x" * bytes
        return self.job.suspend(state, signal=signal, children=children, timeout=seconds(timeout), note=note)

    async def op_hang(self) -> str:
        await self.op_mark("hanging")
        try:
            assert await get(self.job.wait_canceled(WAIT_SECONDS)), "the handler was not interrupted"
        finally:
            await self.op_mark("stopped")
        return "stale"


class Caller(Player):
    """The operations that are the same for a real task and a fake one."""

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self.questions: dict[str, Question | str | None] = {}

    async def perform(self, steps: list[dict]) -> None:
        for step in steps:
            await self._play(**step)

    async def _play(self, fails: str | None = None, **step: Any) -> None:
        patterns = {name: step.pop(name) for name in ("expect", "until") if name in step}
        perform, deadline = operation(self, **step), time.monotonic() + WAIT_SECONDS
        if fails:
            kind, _, part = fails.partition(": ")
            with pytest.raises(ringbolt.Error) as raised:
                await perform()
            error = raised.value
            assert (KINDS.get(type(error)) or str(error.code)) == kind and part in str(error), (step, error)
            assert kind != "stale" or error.code == 412
            return
        found = plain(await perform())
        while "until" in patterns and not fits(found, patterns["until"]) and time.monotonic() < deadline:
            await self.stage.sleep(0.01)
            found = plain(await perform())
        assert all(fits(found, pattern) for pattern in patterns.values()), (step, patterns, found)

    async def find(self, id: str) -> Any:
        raise NotImplementedError

    async def next_question(self, id: str, timeout: float) -> Question | None:
        raise NotImplementedError

    async def op_question(
        self, task: str, name: str = "", timeout: int = WAIT_SECONDS * 1000, **expected: Any
    ) -> None:
        self.questions[name] = question = await self.next_question(task, seconds(timeout))
        assert plain(question) == ({"token": question.token, "note": None, **expected} if expected else None)

    async def op_answer(self, task: str, question: str, text: str, **options: str) -> TaskStatus:
        return await get((await self.find(task)).answer(self.questions[question], text, **options))

    async def op_signal(self, task: str, name: str, text: str, **options: str) -> TaskStatus:
        return await get((await self.find(task)).signal(name, text, **options))


class RealCaller(Caller):
    def __init__(self, stage: Stage, server: Server) -> None:
        super().__init__(stage)
        self.server = server
        self.worker: aio.Worker | None = None
        self.submitted: dict[str, aio.Task] = {}

    async def perform(self, steps: list[dict]) -> None:
        connect = aio.connect if self.stage.is_async else ringbolt.connect
        client = await get(
            connect(self.server.stable, reconnect_delay_max=0.05, request_timeout=WAIT_SECONDS)
        )
        self.tasks: aio.Tasks = client.tasks
        try:
            await super().perform(steps)
            if self.worker:
                await self.op_close(WAIT_SECONDS * 1000)
        finally:
            await get(client.close())

    async def find(self, id: str) -> aio.Task:
        return await get(self.tasks.get(id))

    async def next_question(self, id: str, timeout: float) -> Question | None:
        return await get((await self.find(id)).question(timeout))

    async def op_work(self, attempts: int = 5, concurrency: int = 1, lease: int | None = None) -> None:
        options = {"attempts": attempts, "concurrency": concurrency, "wait": seconds(lease), "backoff": 0.01}
        self.worker = await get(self.tasks.work(CAPABILITY, self.stage.handler, **options))

    async def op_close(self, timeout: int) -> None:
        await get(self.worker.close(seconds(timeout)))
        self.worker = None

    async def op_submit(self, count: int = 1, **members: Any) -> dict:
        for _ in range(count):
            task = await get(self.tasks.submit(**submission(**members)))
            self.submitted[task.id] = task
        return {"existed": task.existed, "existing_state": task.existing_state}

    async def op_call(self, **members: Any) -> bytes:
        return await get(self.tasks.call(**submission(**members)))

    async def op_ends(self, task: str, **end: Any) -> None:
        found = await self.find(task)
        with suppress(ringbolt.TaskFailedError, ringbolt.TaskCanceledError):
            await get(found.result(WAIT_SECONDS))
        check_end(await get(found.status()), **end)

    async def op_status(self, task: str) -> TaskStatus:
        return await get((await self.find(task)).status())

    async def op_cancel(self, task: str) -> TaskStatus:
        return await get((await self.find(task)).cancel())

    async def op_retry(self, task: str) -> TaskStatus:
        return await get((await self.find(task)).retry())

    async def op_inspect(self, task: str) -> object:
        return await get((await self.find(task)).inspect())

    async def op_list(self, name: str | None = None, **selection: Any) -> list[TaskStatus]:
        listed = await get(self.tasks.list_tasks(**selection))
        if name:
            self.questions[name] = listed[0].waiting.question
        return listed

    async def op_retry_all(self, **selection: str) -> object:
        return await get(self.tasks.retry_all(**selection))

    async def op_cancel_all(self, **selection: str) -> object:
        return await get(self.tasks.cancel_all(**selection))

    async def op_delete_all(self, **options: Any) -> object:
        return await get(self.tasks.delete_all(**options))

    async def op_delete(self, task: str, **options: bool) -> dict:
        # A deleted task cannot be found again.
        deleted = await get((self.submitted.get(task) or await self.find(task)).delete(**options))
        return {"deleted": deleted, "unreachable": deleted.unreachable}

    async def op_delete_tenant(self, **options: Any) -> dict:
        deleted = await get(self.tasks.delete_tenant(**options))
        return {"deleted": deleted, "unreachable": deleted.unreachable}

    async def op_configure(self, pause: int | None = None, **limits: Any) -> object:
        return await get(self.tasks.configure(CAPABILITY, pause=seconds(pause), **limits))

    async def op_schedule(self, **members: Any) -> object:
        return await get(self.tasks.schedule(**submission(**members)))

    async def op_unschedule(self, name: str) -> bool:
        return await get(self.tasks.unschedule(CAPABILITY, name))

    async def op_schedules(self, capability: str | None = None) -> object:
        return await get(self.tasks.schedules(capability))

    async def op_output(self, task: str, runs: list[dict], text: str) -> None:
        output = (await self.find(task)).output(timeout=WAIT_SECONDS)
        seen = []
        for event in [event async for event in output] if self.stage.is_async else output:
            if isinstance(event, OutputStart):
                seen.append({"step": event.step, "attempt": event.attempt, "kept": event.kept, "chunks": []})
            else:
                seen[-1]["chunks"].append(event.text)
        assert seen == runs, seen

    async def op_kill(self) -> None:
        self.server.kill()

    async def op_start(self) -> None:
        self.server.start()

    async def op_freeze(self, time: int) -> None:
        self.server.process.send_signal(SIGSTOP)
        threading.Timer(seconds(time), self.server.process.send_signal, [SIGCONT]).start()


class FakeCaller(Caller):
    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self.attempts = 5
        self.tasks: dict[str, FakeTask] = {}

    async def find(self, id: str) -> FakeTask:
        return self.tasks[id]

    async def next_question(self, id: str, timeout: float) -> Question | None:
        await self._advance(self.tasks[id], stops_to_ask=True)
        return self.tasks[id].question()

    async def op_work(self, attempts: int = 5) -> None:
        self.attempts = attempts

    async def op_submit(self, task: str, key: str | None = None, tenant: str | None = None) -> None:
        options = {"id": task, "key": key, "tenant": tenant}
        self.tasks[task] = FakeTask(task, capability=CAPABILITY, attempts=self.attempts, **options)

    async def op_ends(self, task: str, **end: Any) -> None:
        await self._advance(self.tasks[task], stops_to_ask=False)
        check_end(self.tasks[task].status(), **end)

    async def op_output(self, task: str, runs: list[dict], text: str) -> None:
        found = self.tasks[task]
        written = [(run.step, run.attempt, list(map(bytes.decode, run.writes))) for run in found.runs]
        expected = [(run["step"], run["attempt"], run["chunks"]) for run in runs]
        assert [run for run in written if run[2]] == [run for run in expected if run[2]], written
        assert b"".join(found.output).decode() == text, found.output

    async def _advance(self, task: FakeTask, stops_to_ask: bool) -> None:
        while (status := task.status()).state in ("submitted", "working"):
            if status.waiting is None:
                await get((task.run_async if self.stage.is_async else task.run)(self.stage.handler))
            elif status.waiting.children:
                for child in task.children:
                    self.tasks[child.id] = child
                    await self._advance(child, stops_to_ask=False)
            elif status.waiting.signal and stops_to_ask:
                return
            else:
                task.time_out()
