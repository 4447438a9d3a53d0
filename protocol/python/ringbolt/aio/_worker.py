"""Workers, and the jobs that their handlers get."""

import logging
from contextlib import AbstractContextManager, nullcontext, suppress
from datetime import datetime
from functools import cached_property, partial
from typing import Any, Self, Unpack

from .. import _native, _tracing
from .._convert import describe, printable, stack
from .._lifetime import is_interrupt
from .._requests import Submission
from .._values import decode, duration, encode, unix_time
from ..errors import CodecError, Error, RateLimited, RejectTask, RetryTask, TaskCanceledError, TimedOutError
from ..types import ChildOptions, CutReason, Payload, Signal, Suspension, TaskStatus, Value, Woken
from ._runner import Activity, Handler, Runner
from ._task import Task, submit_traced

LOG = logging.getLogger("ringbolt")

# How often an interrupted worker checks that it is still connected.
CHECK_SECONDS = 0.1
# How long after its timeout a handler may still return by itself.
GRACE_SECONDS = 1


class Job:
    """One attempt at a step of a task. `attempt` counts from 1, and `deadline` is on the clock of time.time().

    `timeout` is how many seconds the attempt may run. `headers` has the first value of each submitted header.
    """

    def __init__(self, runner: Runner, job: _native.Job) -> None:
        self._runner = runner
        self._job = job
        self._is_suspending = False
        self.id = job.id()
        self.key = job.key()
        self.data = job.data()
        self.attempt = job.attempt()
        self.deadline = job.deadline()
        self.timeout = job.timeout()
        self.headers: dict[str, str] = {}
        for name, value in job.headers():
            self.headers.setdefault(name, value)

    @cached_property
    def step(self) -> int:
        """Counts from 1, and rises with each suspension."""
        return self._job.step()

    @cached_property
    def generation(self) -> int:
        """Counts from 1, and rises each time that the task is retried under its id."""
        return self._job.generation()

    @cached_property
    def tenant(self) -> str | None:
        return self._job.tenant()

    @cached_property
    def parent(self) -> str | None:
        """The id of the task that has spawned this one."""
        return self._job.parent()

    @cached_property
    def state(self) -> bytes | None:
        """What the last checkpoint or suspension before this attempt has stored."""
        return self._job.state()

    @cached_property
    def woken(self) -> Woken | None:
        """What has ended the suspension before this step."""
        return self._job.woken()

    @cached_property
    def received(self) -> Signal | None:
        """The signal that has woken the task. All attempts at a step get the same one."""
        return self._job.received()

    @property
    def output_cut(self) -> CutReason | None:
        """Why the server stores no more output of this attempt."""
        return self._job.output_cut()

    @property
    def canceled(self) -> bool:
        """Whether the handler should return, because its outcome no longer counts."""
        return self._job.is_canceled()

    async def wait_canceled(self, timeout: float | None = None) -> bool:
        """Waits until the job is canceled or the time has passed, and returns `canceled`."""
        with suppress(TimedOutError):
            await self._runner.run(self._job.canceled(), timeout)
        return self.canceled

    def progress(self, report: Payload) -> None:
        """Sends a report to those who are watching the task now. It never waits."""
        self._job.progress(report)

    def json(self) -> Any:
        """Parses the input. Raises RejectTask if it is not JSON, because no other attempt would help."""
        try:
            return decode("input", self.data)
        except CodecError as error:
            raise RejectTask(str(error)) from error

    def state_json(self) -> Any:
        """Parses the state, or returns None if there is none."""
        return decode("state", self.state)

    async def write(self, chunk: Value) -> None:
        """Adds a chunk to the task's stored output. It waits only while the job's buffer is full."""
        data = encode(chunk)
        if not self._job.try_write(data):
            await self._runner.run(self._job.write(data))

    async def flush(self) -> None:
        """Waits until the output so far is stored. A checkpoint and the end of the handler do that too."""
        await self._runner.run(self._job.flush())

    async def checkpoint(self, state: Value) -> None:
        """Stores the `state` of later attempts, in place of the last."""
        await self._runner.run(self._job.checkpoint(encode(state)))

    def suspend(
        self,
        state: Value = None,
        *,
        signal: str | None = None,
        children: bool = False,
        timeout: float | None = None,
        until: datetime | float | None = None,
        note: str | None = None,
    ) -> Suspension:
        """Return this from the handler to store `state` and free the slot.

        The handler is called again for the next step at the first of these: a `signal` of this name ("*" for
        any), the end of all `children`, `timeout` seconds, or the time `until`. The status shows the `note`.
        """
        suspension = Suspension(encode(state), signal, children, timeout, unix_time("until", until), note)
        self._is_suspending = True
        return suspension

    async def spawn(
        self, capability: str, data: Value = None, *, name: str | None = None, **options: Unpack[ChildOptions]
    ) -> Task:
        """Submits a child, which is canceled if this task is canceled or fails.

        Another attempt at this step finds the child again by its `name`, or else by its capability, input
        and key. Equal children on both sides of a checkpoint need names, or the task fails. The child
        inherits the tenant, the priority and the trace.
        """
        send = partial(self._job.spawn, name, capability, encode(data))
        submission = Submission(**options)
        child = await submit_traced(self._runner, capability, submission, send, inherited=self.headers)
        return Task(self._runner, child)

    async def children(self) -> list[TaskStatus]:
        """Returns the children that the latest suspension for children covered, in the order of spawning."""
        return await self._runner.run(self._job.children())

    def _span(self) -> AbstractContextManager[None]:
        if not _tracing.is_enabled():
            return nullcontext()
        return _tracing.run_span(self._job.capability(), self.id, self.step, self.attempt, self.headers)

    def _conclude(self, result: Value | Suspension) -> _native.Operation[object]:
        """Rejects the task if the result cannot be sent, because another run would only return the same."""
        try:
            if isinstance(result, Suspension):
                duration("timeout", result.timeout)
                return self._job.suspend(result.state, result)
            if self._is_suspending:
                raise TypeError("the handler must return the value of job.suspend()")
            return self._job.complete(encode(result))
        except (TypeError, ValueError) as error:
            LOG.warning("cannot send the result of task %r: %s", self.id, error)
            raise RejectTask(describe(error)) from error


class Worker:
    """Runs a handler for each job, in the background. Close it before its client."""

    def __init__(
        self, runner: Runner, worker: _native.Worker, handler: Handler[Job], interrupt: bool
    ) -> None:
        self._runner = runner
        self._worker = worker
        self._handler = handler
        self._interrupt = interrupt
        self._failure: Error | None = None
        self._activity = Activity(self._serve)

    async def wait(self) -> None:
        """Waits until the worker has ended. Raises the error that ended it, if any."""
        await self._activity.join()
        if self._failure is not None:
            raise self._failure

    async def close(self) -> None:
        """Takes no more jobs, and waits for the running ones."""
        self._worker.stop()
        await self.wait()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        if not any(map(is_interrupt, exception)):
            await self.close()
            return
        self._worker.stop()
        # Without a connection, the server gives the running jobs to other workers.
        while not self._activity.is_done and self._runner.connection.client.is_connected():
            await self._activity.join(CHECK_SECONDS)

    async def _serve(self) -> None:
        running: list[Activity] = []
        kept = 0
        try:
            while job := await self._runner.run(self._worker.next()):
                # Pruning only a list that has doubled keeps the cost per job constant.
                if len(running) > 2 * kept:
                    running = [activity for activity in running if not activity.is_done]
                    kept = len(running)
                running.append(Activity(partial(self._handle, job)))
        except Error as error:
            LOG.warning("a worker has ended: %s", error)
            self._failure = error
        finally:
            self._worker.stop()
        for activity in running:
            await activity.join()

    async def _handle(self, job: _native.Job) -> None:
        timeout = None
        try:
            attempt = Job(self._runner, job)
            with attempt._span():
                outcome = attempt._conclude(await self._call_handler(attempt))
        except RejectTask as rejection:
            outcome = job.reject(printable(str(rejection)), stack(rejection))
        except RetryTask as retry:
            outcome = job.fail(printable(str(retry)), stack(retry), retry.delay)
        except RateLimited as limit:
            outcome = job.pause(printable(str(limit)), limit.duration)
        except BaseException as error:
            if not (isinstance(error, TaskCanceledError) and job.is_canceled()):
                LOG.warning("attempt %d of task %r failed", job.attempt(), job.id(), exc_info=True)
            outcome = job.fail(describe(error), stack(error), None)
            if is_interrupt(error):
                timeout = self._runner.connection.grace
        try:
            await self._runner.run(outcome, timeout)
        except Error as error:
            LOG.warning("the outcome of task %r was not stored: %s", job.id(), error)

    async def _call_handler(self, job: Job) -> Value | Suspension:
        if job.timeout is None and not self._interrupt:
            return await self._handler(job)
        async with self._runner.time_limit(job.timeout and job.timeout + GRACE_SECONDS):
            if not self._interrupt:
                return await self._handler(job)
            async with self._runner.interrupt_on(job._job.canceled()):
                return await self._handler(job)
