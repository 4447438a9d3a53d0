"""Workers, which run a handler for each job."""

import math
import sys
import time
from contextlib import suppress
from functools import partial
from typing import Self

from .. import _native
from .._lifetime import LOG, is_interrupt
from .._values import duration
from ..errors import Error, _Interrupted
from ..types import Suspension, Value
from ._job import Job
from ._runner import Activity, Handler, Interrupts, Runner, Slots, call_handler

# How often an interrupted worker checks that it is still connected.
CHECK_SECONDS = 0.1
# How long after its timeout a handler may still return by itself.
GRACE_SECONDS = 1
# With this timeout, a worker that stops hands back only the jobs that have not started.
DAY_SECONDS = 86_400


class Worker:
    """Runs a handler for each job, in the background. Close it before its client."""

    def __init__(
        self, runner: Runner, worker: _native.Worker, handler: Handler[Job], concurrency: int, interrupt: bool
    ) -> None:
        self._runner = runner
        self._worker = worker
        self._handler = handler
        self._interrupt = interrupt
        self._interrupts = Interrupts()
        self._slots = Slots(concurrency)
        self._failure: Error | None = None
        # A task that is cancelled before its first turn runs none of its code.
        self._unstarted: set[_native.Job] = set()
        self._started: set[_native.Job] = set()
        self._activity = Activity(self._serve)

    async def wait(self) -> None:
        """Waits until the worker has ended. Raises the error that ended it, if any."""
        await self._activity.join()
        if self._failure is not None:
            raise self._failure

    async def close(self, timeout: float | None = None) -> None:
        """Takes no more jobs, and waits until the handlers have returned.

        After `timeout` seconds, their jobs are `canceled`, and asyncio handlers get asyncio.CancelledError.
        Once such a handler has stopped, its job goes back to the queue without using an attempt.
        With a `timeout`, jobs that have not started go back at once.
        """
        if timeout is None:
            self._worker.stop()
        else:
            duration("timeout", timeout)
            self._worker.stop_within(timeout)
            await self._activity.join(timeout)
            self._interrupts.send()
        await self.wait()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        if not any(map(is_interrupt, exception)):
            await self.close()
            return
        self._worker.stop()
        await self._join_while_connected(math.inf)

    async def _join_while_connected(self, deadline: float) -> None:
        """Without a connection, the server gives the running jobs to other workers."""
        client = self._runner.connection.client
        while not self._activity.is_done and client.is_connected() and time.monotonic() < deadline:
            await self._activity.join(CHECK_SECONDS)

    def _cancel_handlers(self) -> None:
        # A second cancellation would cut their cleanup short.
        if not self._activity.is_done and not self._activity.is_cancelled:
            self._worker.stop_within(DAY_SECONDS)
            self._interrupts.send()

    async def _hand_back_started(self) -> None:
        """The close of the client would take these jobs from their handlers too, and use their attempts."""
        with suppress(Error):
            while self._started:
                await self._runner.run(self._started.pop().hand_back(), self._runner.connection.grace)

    async def _serve(self) -> None:
        running: list[Activity] = []
        try:
            with self._runner.standing_by():
                await self._take_jobs(running)
                for activity in running:
                    await activity.join()
        finally:
            if is_interrupt(sys.exception()):
                await self._wind_up(running)

    async def _wind_up(self, running: list[Activity]) -> None:
        """The end of asyncio.run() cancels all tasks, and runs the loop only until they have ended."""
        run, connection = self._runner.run, self._runner.connection
        self._worker.stop_within(DAY_SECONDS)
        for activity in running:
            await activity.join()
        with suppress(Error):
            while self._unstarted:
                await run(self._unstarted.pop().hand_back(), connection.grace)
            while job := await run(self._worker.next(), connection.grace):
                await run(job.hand_back(), connection.grace)

    async def _take_jobs(self, running: list[Activity]) -> None:
        kept = 0
        try:
            while job := await self._runner.run(self._worker.next()):
                # Pruning only a list that has doubled keeps the cost per job constant.
                if len(running) > 2 * kept:
                    running[:] = [activity for activity in running if not activity.is_done]
                    kept = len(running)
                self._unstarted.add(job)
                running.append(self._slots.start(partial(self._handle, job)))
        except Error as error:
            LOG.warning("a worker has ended: %s", error)
            self._failure = error
        finally:
            self._slots.close()
            self._worker.stop()

    async def _handle(self, backend: _native.Job) -> None:
        self._unstarted.discard(backend)
        self._started.add(backend)
        self._runner.note_progress()
        job = Job(self._runner, backend)
        timeout = None
        try:
            # The job may have waited for its slot's thread, and be with another worker by now.
            if backend.is_canceled():
                raise _Interrupted
            with job._span():
                with self._interrupts:
                    result = await self._call_handler(job)
                outcome = job._conclude(result)
        except _Interrupted:
            outcome = backend.hand_back()
        except BaseException as error:  # noqa: BLE001
            if self._is_program_ending(error):
                self._worker.stop_within(DAY_SECONDS)
                outcome = backend.hand_back()
            else:
                outcome = job._fail(error)
            if is_interrupt(error):
                timeout = self._runner.connection.grace
        self._started.discard(backend)
        try:
            await self._runner.run(outcome, timeout)
        except Error as error:
            LOG.warning("the outcome of task %r was not stored: %s", job.id, error)

    def _is_program_ending(self, error: BaseException) -> bool:
        """A cancellation of the handler alone is its own fault, and would come again with each delivery."""
        if self._runner.has_thread:
            return False
        return isinstance(error, KeyboardInterrupt) or (is_interrupt(error) and self._activity.is_cancelled)

    async def _call_handler(self, job: Job) -> Value | Suspension:
        if job.timeout is None and not self._interrupt:
            return await call_handler(self._handler, job)
        async with self._runner.time_limit(job.timeout and job.timeout + GRACE_SECONDS):
            if not self._interrupt:
                return await call_handler(self._handler, job)
            async with self._runner.interrupt_on(job._job.canceled()):
                return await call_handler(self._handler, job)
