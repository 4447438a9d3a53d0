"""A task without a server. It keeps the server's rules for steps, attempts, signals and children."""

import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Unpack, cast

from .. import _native, aio, blocking
from .._fields import check_capability, check_text, count, pairs, payload, submission_fields, token
from .._requests import Submission
from .._values import decode, encode
from ..aio import _runner as aio_runner
from ..blocking import _runner as blocking_runner
from ..errors import ApiError, InvalidError, StaleAnswerError
from ..types import (
    FailedAttempt,
    Question,
    Signal,
    SubmitOptions,
    Suspension,
    TaskState,
    TaskStatus,
    Value,
    Waiting,
    Woken,
)
from ._backend import Backend, Place, Run
from ._runners import AsyncRunner, BlockingRunner

PRECONDITION_FAILED = 412


class FakeTask:
    """A task whose attempts the test starts one by one. No time passes for it, and nothing runs by itself.

    It takes the options of Tasks.submit(), the `attempts` of its queue, and the server's `bytes_max` for a
    message. `output` has the chunks that remain valid, `runs` all attempts, and `children` all spawned tasks.

    It has no queue, so delays, deadlines, timeouts, keys and limits have no effect. The handler must suspend
    for an unfinished child, and cannot wait for its result.
    """

    def __init__(
        self,
        data: Value = None,
        *,
        capability: str = "test",
        attempts: int = 5,
        bytes_max: int = 1 << 20,
        **options: Unpack[SubmitOptions],
    ) -> None:
        self.options = Submission(**options).checked()
        submission_fields(self.options)
        token("id", self.options.id)
        count("attempts", attempts, 1, 100)
        count("bytes_max", bytes_max, 1)
        self.id = self.options.id or "task"
        self.capability = check_capability(capability)
        self.data = payload(encode(data))
        self.key = self.options.key
        self.tenant = self.options.tenant
        self.headers = dict(reversed(pairs(self.options.headers)))
        self.deadline = None if self.options.deadline is None else time.time() + self.options.deadline
        self.parent: FakeTask | None = None
        self.output: list[bytes] = []
        self.runs: list[Run] = []
        self.children: list[FakeTask] = []
        self._attempts = attempts
        self._bytes_max = bytes_max
        self._place = Place()
        self._running: Backend | None = None
        self._waiting: Waiting | None = None
        self._errors: list[FailedAttempt] = []
        self._signals: list[Signal] = []
        self._signal_count = 0
        # The children of the latest wait for children, and how many have ended such a wait.
        self._covered: list[FakeTask] | None = None
        self._joined = 0
        self._final: TaskState | None = None
        self._result: bytes | None = None
        self._reason: str | None = None
        self._error: str | None = None

    def run(self, handler: blocking_runner.Handler[blocking.Job]) -> Run:
        """Calls a blocking handler for the next attempt. The task must not be waiting or have ended."""
        with self._attempt() as backend:
            job = blocking.Job(cast(blocking_runner.Runner, BlockingRunner()), cast(_native.Job, backend))
            with _failing(job, backend.run):
                job._conclude(blocking_runner.call_handler(handler, job))
        return backend.run

    async def run_async(self, handler: aio_runner.Handler[aio.Job]) -> Run:
        """Like run(), for an asyncio handler."""
        with self._attempt() as backend:
            job = aio.Job(cast(aio_runner.Runner, AsyncRunner()), cast(_native.Job, backend))
            with _failing(job, backend.run):
                job._conclude(await aio_runner.call_handler(handler, job))
        return backend.run

    def json(self) -> Any:
        """Parses the input."""
        return decode("input", self.data)

    def state_json(self) -> Any:
        """Parses the state of the last checkpoint or suspension."""
        return decode("state", self._place.state)

    def status(self) -> TaskStatus:
        latest = self.runs[-1] if self.runs else None
        return TaskStatus(
            id=self.id,
            capability=self.capability,
            state=self._final or ("working" if latest else "submitted"),
            attempt=latest.attempt if latest else 0,
            worker=None,
            submitted=None,
            deadline=self.deadline,
            finished=None,
            result=self._result,
            reason=self._reason,
            error=self._error,
            errors=tuple(self._errors),
            step=self._place.step,
            tenant=self.tenant,
            parent=self.parent.id if self.parent else None,
            children=len(self.children),
            waiting=self._waiting,
            signals=tuple(signal.name for signal in self._signals),
        )

    def result(self) -> bytes:
        """Like Task.result(), but raises InvalidError instead of waiting."""
        if self._final is None:
            raise InvalidError(f"the fake task {self.id!r} has not ended; call its run() or complete() first")
        if self._result is None:
            # This raises the error of the final state.
            self.status().json()
        return self._result or b""

    def question(self) -> Question | None:
        """Returns None unless the task waits for a signal."""
        waiting = self._waiting
        if waiting is None or waiting.question is None or waiting.signal is None:
            return None
        return Question(waiting.question, waiting.signal, waiting.note, self._place.step)

    def answer(self, question: Question | str, data: Value = None) -> None:
        """Like Task.answer(). The next run gets the signal."""
        current = self.question()
        if current is None or question not in (current, current.token):
            raise StaleAnswerError("the task does not wait for this answer", PRECONDITION_FAILED)
        self._place.received = self._new_signal("signal" if current.signal == "*" else current.signal, data)
        self._wake("signal")

    def signal(self, name: str = "signal", data: Value = None) -> None:
        """Like Task.signal(): it wakes the task now, or when a suspension without a note asks for it."""
        self._check_unfinished()
        if self._waiting and self._waiting.note and self._waiting.signal in ("*", name):
            advice = "use `answer` with the question's token instead of a signal"
            raise ApiError(f"the task asks a question: {advice}", PRECONDITION_FAILED)
        self._signals.append(self._new_signal(name, data))
        self._wake_if_due()

    def time_out(self) -> None:
        """Wakes the task as the `timeout` or `until` of its suspension does."""
        if self._waiting is None or self._waiting.until is None:
            raise InvalidError(f"the fake task {self.id!r} does not wait for a time")
        self._wake("time")

    def complete(self, result: Value = None) -> None:
        """Ends a child without running a handler. A parent that waits for children wakes after the last."""
        self._check_unfinished()
        self._result = payload(encode(result))
        self._end("completed")

    def fail(self, error: str, reason: str = "rejected") -> None:
        """Like complete(), without a result."""
        self._check_unfinished()
        self._reason, self._error = reason, error
        self._end("failed")

    def cancel(self) -> None:
        """Cancels the task and its children, unless it has ended. A running handler sees `job.canceled`."""
        if self._final is None:
            self._end("canceled")

    @contextmanager
    def _attempt(self) -> Iterator[Backend]:
        if self._final or self._running:
            raise InvalidError(
                f"the fake task {self.id!r} cannot run, because it is {self._final or 'running'}"
            )
        if self._waiting:
            raise InvalidError(f"the fake task {self.id!r} cannot run before it is woken: {self._waiting}")
        del self.output[self._place.kept :]
        self._running = backend = Backend(self, self._place, self._bytes_max)
        self.runs.append(backend.run)
        try:
            yield backend
        finally:
            self._running = None
        self._settle(backend.run)

    def _settle(self, run: Run) -> None:
        if run.outcome == "completed":
            self.complete(run.result)
        elif run.suspension:
            self._suspend(run.suspension)
        elif run.outcome in ("failed", "rejected"):
            error = run.reason or ""
            self._errors.append(FailedAttempt(1, run.attempt, None, None, run.outcome, error, None, run.step))
            self._place.attempt += 1
            if run.outcome == "rejected":
                self.fail(error)
            elif run.attempt >= self._attempts:
                self.fail(error, "exhausted")

    def _suspend(self, wake: Suspension) -> None:
        self._place = Place(step=self._place.step + 1, state=payload(wake.state), kept=len(self.output))
        self._waiting = Waiting(
            signal=wake.signal,
            children=wake.children,
            until=wake.until if wake.timeout is None else time.time() + wake.timeout,
            note=wake.note or None,
            question=wake.signal and f"{self._place.step}-{secrets.token_hex(4)}",
        )
        if wake.children:
            self._covered = self.children[self._joined :]
        self._wake_if_due()

    def _new_signal(self, name: str, data: Value) -> Signal:
        signal = Signal(check_text("signal", name), self._signal_count + 1, payload(encode(data)))
        self._signal_count += 1
        return signal

    def _wake_if_due(self) -> None:
        if self._waiting is None:
            return
        for signal in self._signals:
            if self._waiting.signal in ("*", signal.name) and not self._waiting.note:
                self._signals.remove(signal)
                self._place.received = signal
                self._wake("signal")
                return
        if self._waiting.children and all(child._final for child in self.children):
            self._joined = len(self.children)
            self._wake("children")

    def _wake(self, cause: Woken) -> None:
        self._waiting = None
        self._place.woken = cause

    def _end(self, state: TaskState) -> None:
        self._final = state
        self._waiting = None
        if self._running:
            self._running.cancel()
        if state != "completed":
            for child in self.children:
                child.cancel()
        if self.parent:
            self.parent._wake_if_due()

    def _check_unfinished(self) -> None:
        if self._final:
            raise ApiError(f"the fake task {self.id!r} is {self._final}", PRECONDITION_FAILED)

    def _add_child(self, capability: str, data: bytes, options: Submission) -> tuple["FakeTask", bool]:
        """Also returns whether the child existed."""
        for child in self.children:
            if child.id == options.id:
                return child, True
        given = options._replace(tenant=options.tenant or self.tenant)._asdict()
        child = FakeTask(
            data, capability=capability, attempts=self._attempts, bytes_max=self._bytes_max, **given
        )
        child.parent = self
        self.children.append(child)
        return child, False

    def _covered_children(self) -> list["FakeTask"]:
        return self.children if self._covered is None else self._covered


@contextmanager
def _failing(job: aio.Job | blocking.Job, run: Run) -> Iterator[None]:
    """Ends the attempt as a worker does. Ctrl-C and the outcomes of pytest are no Exception, and pass."""
    try:
        yield
    except Exception as error:  # noqa: BLE001
        job._fail(error)
        run.error = None if run.outcome == "declined" else error
