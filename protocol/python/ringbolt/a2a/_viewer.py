"""Turns the stored status and output of a task into A2A's snapshots and events."""

import asyncio
import codecs
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from typing import Any

from a2a.types import a2a_pb2 as proto

from .. import aio
from ..errors import ApiError, NotFoundError, TimedOutError, UncertainError
from ..types import CutReason, OutputChunk, OutputEvent, OutputStart, TaskStatus
from ._mapping import context_of, has_ended, is_settled, result_artifact, status_of, task_of

Update = proto.TaskArtifactUpdateEvent | proto.TaskStatusUpdateEvent

# No request waits for the start of a task or for an answer, so these are polled, at intervals that double.
POLL_SECONDS = 0.25
POLL_SECONDS_MAX = 5


class Viewer:
    """The output of each step is one artifact, which a new attempt replaces with the part that it keeps."""

    def __init__(self, task: aio.Task, status: TaskStatus) -> None:
        self._task = task
        self._status = status
        self._context = context_of(task.id)
        self._cursor: str | None = None
        self._run = OutputStart(1, 1, 1)
        self._appends = False
        # The chunks of the current step, and how many of them precede its first cut, with the cut's reason.
        self._chunks: list[bytes] = []
        self._cut: tuple[int, CutReason] | None = None
        # It outlasts the reads, each of which would lose the start of a split character.
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")

    async def snapshot(self) -> proto.Task:
        """The status was read first, so the output is complete if the task is settled."""
        artifacts: dict[str, tuple[proto.Artifact, list[str]]] = {}
        async for update in self._stored():
            if not update.append:
                artifacts[update.artifact.artifact_id] = update.artifact, []
            artifact, texts = artifacts[update.artifact.artifact_id]
            texts.append(update.artifact.parts[0].text)
            if update.append:
                artifact.metadata.MergeFrom(update.artifact.metadata)
        task = task_of(self._status)
        for artifact, texts in artifacts.values():
            artifact.parts[0].text = "".join(texts)
            task.artifacts.append(artifact)
        if self._status.result:
            task.artifacts.append(result_artifact(self._status.result))
        return task

    async def follow(self, past_questions: bool = False) -> AsyncGenerator[proto.Task | Update]:
        """Yields a snapshot, and then the updates until the task is settled, or until it has ended."""
        yield await self.snapshot()
        if is_settled(self._status):
            yield self._status_update()
        while not (has_ended if past_questions else is_settled)(self._status):
            if is_settled(self._status):
                await self._await_answer()
                if not is_settled(self._status):
                    yield self._status_update()
            async with aclosing(self._until_settled()) as updates:
                async for update in updates:
                    yield update

    async def _await_answer(self) -> None:
        """Returns once the open question has closed. Output or the task's end saves waiting for a poll."""
        asked = self._status.generation, self._status.step, self._status.waiting
        reading = asyncio.ensure_future(anext(self._task.output(self._cursor), None))
        interval = POLL_SECONDS
        try:
            while asked == (self._status.generation, self._status.step, self._status.waiting):
                if reading.done():
                    reading.result()
                    await asyncio.sleep(interval)
                else:
                    await asyncio.wait([reading], timeout=interval)
                interval = min(2 * interval, POLL_SECONDS_MAX)
                await self._poll()
        finally:
            _abandon(reading)

    async def _until_settled(self) -> AsyncGenerator[Update]:
        events = self._task.output(self._cursor)
        settled = asyncio.create_task(self._task.wait_for_signal())
        reading = asyncio.ensure_future(anext(events, None))
        interval = POLL_SECONDS
        try:
            while not settled.done():
                timeout = interval if self._status.state == "submitted" else None
                await asyncio.wait([settled, reading], timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
                interval = min(2 * interval, POLL_SECONDS_MAX)
                if timeout and not settled.done() and await self._has_started():
                    yield self._status_update()
                if reading.done():
                    if (event := reading.result()) is None:
                        break
                    reading = asyncio.ensure_future(anext(events, None))
                    if update := self._convert(event):
                        yield update
            self._status = await settled
        finally:
            _abandon(settled)
            _abandon(reading)
        async for update in self._stored():
            yield update
        if self._status.result:
            yield self._artifact_update(result_artifact(self._status.result), is_last=True)
        yield self._status_update()

    async def _poll(self) -> None:
        """A stream outlasts an outage, but not the deletion of its task."""
        try:
            self._status = await self._task.status()
        except (TimedOutError, UncertainError, ApiError) as error:
            if isinstance(error, NotFoundError):
                raise

    async def _has_started(self) -> bool:
        await self._poll()
        return self._status.state == "working" and not is_settled(self._status)

    async def _stored(self) -> AsyncGenerator[proto.TaskArtifactUpdateEvent]:
        with suppress(TimedOutError):
            async for event in self._task.output(self._cursor, timeout=0):
                if update := self._convert(event):
                    yield update

    def _convert(self, event: OutputEvent) -> proto.TaskArtifactUpdateEvent | None:
        if isinstance(event, OutputStart):
            return self._start(event)
        if isinstance(event, OutputChunk):
            self._cursor = event.cursor
            self._chunks.append(event.data)
            return self._output(event.data)
        self._cut = self._cut or (len(self._chunks), event.reason)
        return self._output(b"", event.reason)

    def _start(self, run: OutputStart) -> proto.TaskArtifactUpdateEvent | None:
        """A2A cannot shorten an artifact, so the chunks that a new attempt keeps are sent again."""
        replaces = self._appends and run.step == self._run.step
        kept = run.kept if replaces else 0
        del self._chunks[kept:]
        if self._cut and self._cut[0] >= kept:
            self._cut = None
        self._run = run
        self._appends = False
        self._decoder.reset()
        return self._output(b"".join(self._chunks), self._cut[1] if self._cut else None) if replaces else None

    def _output(self, data: bytes, cut: CutReason | None = None) -> proto.TaskArtifactUpdateEvent:
        artifact = proto.Artifact(artifact_id=f"output-{self._run.step}", name="output")
        artifact.parts.add(text=self._decoder.decode(data))
        if cut:
            artifact.metadata["cut"] = cut
        if not self._appends:
            artifact.metadata["attempt"] = self._run.attempt
        update = self._artifact_update(artifact)
        update.append = self._appends
        self._appends = True
        return update

    def _artifact_update(
        self, artifact: proto.Artifact, is_last: bool = False
    ) -> proto.TaskArtifactUpdateEvent:
        return proto.TaskArtifactUpdateEvent(
            task_id=self._task.id, context_id=self._context, artifact=artifact, last_chunk=is_last
        )

    def _status_update(self) -> proto.TaskStatusUpdateEvent:
        status = status_of(self._status)
        return proto.TaskStatusUpdateEvent(task_id=self._task.id, context_id=self._context, status=status)


def _abandon(future: asyncio.Future[Any]) -> None:
    if not future.cancel() and not future.cancelled():
        future.exception()
