"""What a handler can read from its job and do with it."""

import asyncio
from base64 import b64decode
from functools import partial
from itertools import accumulate
from typing import cast
from urllib.parse import unquote

from .._children import NEEDS_NAME, ChildNames, child_id, inherit
from .._fields import RESERVED_HEADERS, encode, millis, payload, suspension_fields
from .._requests import Submission
from ..errors import Error, InvalidError, RefusedError
from ..types import Payload, Priority, Signal, Suspension, TaskStatus
from . import records
from .delivery import DECLINED, HANDED_BACK, RESULT, Delivery, Outcome, failure, rejection
from .message import Message, header_block, ordinal
from .requests import PRECONDITION_FAILED, Request, has_status, parse
from .runtime import Operation, operation
from .task import Task, submission
from .turns import Turns
from .writer import Writer

# The server takes no longer list of children.
CAUSE_BYTES_MAX = 4096


class Job:
    def __init__(self, delivery: Delivery) -> None:
        self.link = delivery.link
        self._delivery = delivery
        self._message = delivery.message
        self._resumed: records.Document = {}
        self._writer: Writer | None = None
        self._names: ChildNames | None = None
        # Replaces the handler's outcome.
        self._verdict: Outcome | None = None
        self._turns = Turns()
        # The failed children of the last list.
        self._failed: set[str] = set()

    async def resume(self) -> None:
        try:
            self._resumed = parse(await self._delivery.ask("resume", {}))
            self._delivery.kept = self._resumed.get("kept", 0)
        except RefusedError:
            # A worker that cannot resume cannot have stored a checkpoint either.
            if self.step() > 1:
                raise

    def id(self) -> str:
        return unquote(self._delivery.token)

    def key(self) -> str | None:
        return self._text("Task-Key")

    def tenant(self) -> str | None:
        return self._text("Task-Tenant")

    def parent(self) -> str | None:
        return self._text("Task-Parent")

    def capability(self) -> str:
        return self._delivery.owner.capability

    def data(self) -> bytes:
        return self._message.data

    def attempt(self) -> int:
        return self._delivery.attempt

    def step(self) -> int:
        return ordinal(self._message, "Task-Step")

    def generation(self) -> int:
        return ordinal(self._message, "Task-Generation")

    def deadline(self) -> float | None:
        return self._message.deadline

    def timeout(self) -> float | None:
        return self._delivery.timeout

    def headers(self) -> list[tuple[str, str]]:
        return [
            pair for pair in self._message.header_list if not pair[0].lower().startswith(RESERVED_HEADERS)
        ]

    def state(self) -> bytes | None:
        return b64decode(self._resumed.get("state") or "") or None

    def woken(self) -> str | None:
        return self._resumed.get("woken")

    def received(self) -> Signal | None:
        signal = self._resumed.get("signal")
        return (
            Signal(signal["name"], signal["number"], b64decode(signal.get("data") or "")) if signal else None
        )

    def output_cut(self) -> str | None:
        return self._writer.cut if self._writer else None

    def is_canceled(self) -> bool:
        return self._delivery.tell_canceled()

    @operation
    async def canceled(self) -> None:
        await self._delivery.canceled.wait()
        self._delivery.tell_canceled()

    def progress(self, data: Payload) -> None:
        block = header_block({"Task-Attempt": self.attempt(), "Task-Capability": self.capability()})
        report = payload(data)
        if len(report) > (room := self.link.info["max_payload"] - len(block)):
            raise InvalidError(f"a report has at most {room} bytes, not {len(report)}")
        self.link.call(partial(self._report, report, block))

    def try_write(self, data: Payload) -> bool:
        return not self.link.has_thread and self._output().try_write(payload(data))

    @operation
    async def write(self, data: Payload) -> None:
        chunk = payload(data)
        while not self._output().try_write(chunk):
            await self._output().flush()

    @operation
    async def flush(self) -> None:
        await self._output().flush()

    @operation
    async def checkpoint(self, state: Payload) -> None:
        data = payload(state)
        if self._names:
            self._names.on_checkpoint()
        writer = self._output()
        written = writer.written
        async with self._turns.take():
            await writer.flush()
            # The state does not cover the chunks that were written while this call has waited.
            kept = self._delivery.kept + min(writer.stored, written)
            await self._delivery.ask("checkpoint", {"Nats-Task-Kept": kept}, data)

    @operation
    async def spawn(self, name: str | None, capability: str, data: Payload, options: Submission) -> Task:
        options = inherit(options, self.headers(), cast(Priority, self._message.priority))
        if name is None:
            self._names = self._names or ChildNames()
            name = self._names.next(capability, options.key, payload(data))
        if name is None:
            self._verdict = rejection(NEEDS_NAME)
            raise InvalidError(NEEDS_NAME)
        child = Task(self.link, child_id(self.id(), self.step(), name), capability)
        fields = {
            "Task-Id": child.token,
            "Task-Parent": self._delivery.token,
            "Task-Parent-Capability": self.capability(),
            "Nats-Task-Names-Cause": "true",
        }
        child_input = payload(data)

        async def submit(after: str | None) -> Message:
            def request(run: str | None) -> Request:
                more = {"Nats-Task-Parent-Run": run, "Task-After": after}
                return submission("submit", capability, child_input, options, {**fields, **more})

            return await self._delivery.ask_in_run(request)

        with self._turns.join() as turn:
            if options.key is not None:
                # The server checks only that the child before exists, which it may from an earlier attempt.
                await turn.until_first()
            after = await turn.enter_batch(child.token, len(child_input))
            try:
                answer = await submit(after)
            except Error as error:
                if not after or not has_status(error, PRECONDITION_FAILED):
                    raise
                # The child before has not arrived.
                await turn.until_first()
                answer = await submit(None)
        # The server chooses another id if a task of another capability has this one.
        child = Task(self.link, unquote(answer.headers["Task-Id"]), capability)
        child.on_submitted(answer)
        return child

    @operation
    async def children(self) -> list[TaskStatus]:
        found: list[TaskStatus] = []
        cursor = None
        while True:
            page = parse(await self._delivery.ask("children", {"Task-Cursor": cursor}))
            found += map(records.status, page.get("tasks", ()))
            if (cursor := page.get("cursor")) is None:
                self._failed = {child.id for child in found if child.state == "failed" and not child.deleted}
                return found

    def complete(self, data: Payload) -> Operation[None]:
        return self._end(Outcome(True, payload(data), RESULT))

    def suspend(self, state: Payload, wake: Suspension) -> Operation[None]:
        fields = {"Ringbolt-Ack": "result", **suspension_fields(wake)}
        return self._end(Outcome(True, payload(state), header_block(fields)))

    def fail(self, reason: str, detail: str, delay: float | None, children: list[str]) -> Operation[None]:
        return self._end(failure(reason, detail, delay)._replace(cause=self._cause(children)))

    def reject(self, reason: str, detail: str, children: list[str]) -> Operation[None]:
        return self._end(rejection(reason, detail)._replace(cause=self._cause(children)))

    def pause(self, reason: str, duration: float, tenant_only: bool) -> Operation[None]:
        fields = {"Task-Pause": millis(duration, 1), "Task-Pause-Scope": "tenant" if tenant_only else None}
        return self._end(failure(reason)._replace(block=header_block(fields)))

    def decline(self) -> Operation[None]:
        return self._end(DECLINED)

    @operation
    async def hand_back(self) -> None:
        self._delivery.interrupt()
        await self._delivery.owner.finish(self._delivery, HANDED_BACK)

    def _end(self, outcome: Outcome) -> Operation[None]:
        self._delivery.has_handler_ended = True
        return self._settle(outcome)

    @operation
    async def _settle(self, outcome: Outcome) -> None:
        if outcome.is_success and self._delivery.kept and not self._verdict:
            self._output().begin()
        try:
            if self._writer or self._turns.is_busy():
                async with self._turns.take():
                    await self._output().flush()
        except Error as error:
            if outcome.is_success:
                outcome = failure(f"cannot store the output: {error}")
        except asyncio.CancelledError:
            self.link.spawn(self._delivery.owner.give_up(self._delivery, HANDED_BACK))
            raise
        await self._delivery.owner.finish(self._delivery, self._verdict or outcome)

    def _cause(self, children: list[str]) -> str | None:
        """Names as many children as fit, or with * all failed ones of the last wait."""
        tokens = sorted(map(encode, set(children)))
        fitting = sum(size <= CAUSE_BYTES_MAX for size in accumulate(len(token) + 1 for token in tokens))
        if fitting < len(tokens) and self._failed and self._failed.issubset(children):
            return "*"
        return " ".join(tokens[:fitting]) or None

    def _text(self, header: str) -> str | None:
        encoded = self._message.headers.get(header)
        return encoded and unquote(encoded)

    def _output(self) -> Writer:
        self._writer = self._writer or Writer(self._delivery)
        return self._writer

    def _report(self, report: bytes, block: bytes) -> None:
        session = self.link.session
        if session and not session.is_congested:
            session.send(f"$TASK.event.{self._delivery.token}.progress", report, block)
