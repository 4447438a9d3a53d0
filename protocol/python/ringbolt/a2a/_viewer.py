"""Turns the stored status and output of a task into A2A's snapshots and events."""

import asyncio
import codecs
from collections.abc import AsyncGenerator
from contextlib import suppress

from a2a.types import a2a_pb2 as proto

from .. import aio
from ..errors import ApiError, TimedOutError, UncertainError
from ..types import OutputChunk, OutputEvent, OutputStart, TaskStatus
from ._mapping import context_of, is_settled, result_artifact, status_of, task_of

Update = proto.TaskArtifactUpdateEvent | proto.TaskStatusUpdateEvent

# No request waits for the start of a task, so a queued one is polled, at intervals that double.
POLL_SECONDS = 0.25
POLL_SECONDS_MAX = 30


class Viewer:
    """The output of each step is one artifact, which a new attempt at the step replaces."""

    def __init__(self, task: aio.Task, status: TaskStatus) -> None:
        self._task = task
        self._status = status
        self._context = context_of(task.id)
        self._cursor: str | None = None
        self._run = OutputStart(1, 1, 1)
        self._appends = False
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

    async def follow(self) -> AsyncGenerator[proto.Task | Update]:
        """Yields a snapshot, and then the updates until the task is settled."""
        yield await self.snapshot()
        if is_settled(self._status):
            yield self._status_update()
            return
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
            for future in settled, reading:
                if not future.cancel() and not future.cancelled():
                    future.exception()
        async for update in self._stored():
            yield update
        if self._status.result:
            yield self._artifact_update(result_artifact(self._status.result), is_last=True)
        yield self._status_update()

    async def _has_started(self) -> bool:
        # The two waits outlast an outage, and report any other error.
        with suppress(TimedOutError, UncertainError, ApiError):
            self._status = await self._task.status()
        return self._status.state == "working" and not is_settled(self._status)

    async def _stored(self) -> AsyncGenerator[proto.TaskArtifactUpdateEvent]:
        with suppress(TimedOutError):
            async for event in self._task.output(self._cursor, timeout=0):
                if update := self._convert(event):
                    yield update

    def _convert(self, event: OutputEvent) -> proto.TaskArtifactUpdateEvent | None:
        if isinstance(event, OutputStart):
            self._run = event
            self._appends = False
            self._decoder.reset()
            return None
        artifact = proto.Artifact(artifact_id=f"output-{self._run.step}", name="output")
        if isinstance(event, OutputChunk):
            self._cursor = event.cursor
            artifact.parts.add(text=self._decoder.decode(event.data))
        else:
            artifact.parts.add(text="")
            artifact.metadata["cut"] = event.reason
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
