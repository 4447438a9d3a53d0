"""The job that a handler gets, and what becomes of the handler's result or exception."""

from contextlib import AbstractContextManager, nullcontext, suppress
from datetime import datetime
from functools import cached_property, partial
from typing import Any, Unpack

from .. import _native, _tracing
from .._convert import causes, describe, failed_tasks, printable, stack, text_of, verdict_of
from .._lifetime import LOG
from .._requests import Submission
from .._values import decode, duration, encode, unix_time
from ..errors import (
    CodecError,
    Decline,
    InvalidError,
    RateLimited,
    RejectTask,
    RetryTask,
    TaskCanceledError,
    TimedOutError,
)
from ..types import ChildOptions, CutReason, Payload, Signal, Suspension, TaskStatus, Value, Woken
from ._runner import Runner
from ._task import Task, submit_traced

NO_CHECKPOINT = "cannot store the checkpoint: "


class Job:
    """One attempt at a step of a task. `attempt` counts from 1, and `deadline` is a time.time().

    `timeout` is how many seconds the attempt may run. `headers` has the first value of each submitted header.
    """

    def __init__(self, runner: Runner, job: _native.Job) -> None:
        self._runner = runner
        self._job = job
        self._is_suspending = False
        # The last error that a later attempt would get too, and the start of the task's reason.
        self._incurable: tuple[Exception | None, str] = (None, "")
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
        """Stores the `state` of later attempts, in place of the last.

        A state that is too large raises InvalidError. Unless the handler catches that, the task is rejected.
        """
        try:
            await self._runner.run(self._job.checkpoint(encode(state)))
        except (TypeError, InvalidError) as error:
            # Another attempt would pay for the same work, and end here again.
            self._incurable = (error, NO_CHECKPOINT)
            raise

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
        With a note, a wait for a signal is a question, which only its answer ends.
        """
        try:
            suspension = Suspension(encode(state), signal, children, timeout, unix_time("until", until), note)
        except (TypeError, InvalidError) as error:
            self._incurable = (error, "cannot suspend: ")
            raise
        self._is_suspending = True
        return suspension

    async def spawn(
        self, capability: str, data: Value = None, *, name: str | None = None, **options: Unpack[ChildOptions]
    ) -> Task:
        """Submits a child, which is canceled if this task is canceled or fails.

        Another attempt at this step finds the child again by its `name`, or else by its capability, input
        and key. The child inherits the tenant, the priority and the trace.

        If the handler spawns a child, checkpoints, and spawns an equal one, the task fails: an attempt that
        resumes there would take the first for the second. Give such children names.
        """
        send = partial(self._job.spawn, name, capability, encode(data))
        submission = Submission(**options)
        child = await submit_traced(self._runner, capability, submission, send, inherited=self.headers)
        return Task(self._runner, child)

    async def children(self) -> list[TaskStatus]:
        """Returns the children that the latest suspension for children covered, in the order of spawning.

        To fail because of some, name them: `raise RejectTask("no sources", children=failed)`. A retry of this
        task repeats only those.
        """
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

    def _fail(self, error: BaseException) -> _native.Operation[object]:
        """Reading an exception runs the program's code, and the job needs an outcome even if that fails."""
        try:
            return self._outcome_of(error)
        except BaseException as unreadable:  # noqa: BLE001
            reason = f"{describe(error)} (cannot read it: {describe(unreadable)})"
            LOG.warning("attempt %d of task %r failed: %s", self.attempt, self.id, reason)
            return self._job.fail(reason, "", None, [])

    def _outcome_of(self, error: BaseException) -> _native.Operation[object]:
        job, children, verdict = self._job, failed_tasks(error), verdict_of(error)
        if isinstance(verdict, RejectTask):
            return job.reject(text_of(verdict), stack(error), children)
        if isinstance(verdict, RetryTask):
            return job.fail(text_of(verdict), stack(error), verdict.delay, children)
        if isinstance(verdict, Decline):
            return job.decline()
        if isinstance(verdict, RateLimited):
            return job.pause(text_of(verdict), verdict.duration, bool(verdict.tenant_only))
        if not (isinstance(error, TaskCanceledError) and job.is_canceled()):
            LOG.warning("attempt %d of task %r failed", self.attempt, self.id, exc_info=error)
        incurable, prefix = self._incurable
        for cause in causes(error):
            if cause is incurable:
                reason = prefix + str(cause).removeprefix(prefix)
                return job.reject(printable(reason), stack(error), children)
            if self._is_unparsed_signal(cause):
                return job.reject(printable(str(cause)), stack(error), children)
        return job.fail(describe(error), stack(error), None, children)

    def _is_unparsed_signal(self, error: BaseException) -> bool:
        """Each attempt would get the same signal, whereas the retry of a rejected task asks again."""
        if isinstance(error, CodecError) and self.received:
            try:
                self.received.json()
            except CodecError as own:
                return own.args == error.args
        return False
