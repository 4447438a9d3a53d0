"""A stored task, as its submitter and its viewers see it."""

from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any, TypeVar

from .. import _native, _tracing
from .._requests import Deletion, Submission
from .._values import decode, encode, lifetime
from ..errors import Error, TaskCanceledError, TaskFailedError, TimedOutError
from ..types import (
    Deleted,
    Headers,
    Inspection,
    OutputChunk,
    OutputEvent,
    Question,
    TaskStatus,
    TaskUpdate,
    Value,
)
from ._runner import Runner

T = TypeVar("T")


class Task:
    """A stored task. It reaches exactly one final state, but may run more than once.

    `existed` is true if `submit` found the id in use, in the `existing_state`, and so ignored the input.
    """

    def __init__(self, runner: Runner, task: _native.Task) -> None:
        self._runner = runner
        self._task = task
        self.id = task.id()
        self.existing_state = task.existing_state()
        self.existed = self.existing_state is not None

    async def status(self) -> TaskStatus:
        return await self._runner.run(self._task.status())

    async def inspect(self) -> Inspection:
        """Returns the input, the key, the state and the signals taken. It needs a permission of its own."""
        return await self._runner.run(self._task.inspect())

    async def result(self, timeout: float | None = None) -> bytes:
        """Waits for the final state. Raises TaskFailedError or TaskCanceledError if it has no result.

        After the `timeout`, it takes up to a second to learn why the task does not run, for TimedOutError.
        """
        try:
            return await self._runner.run(self._task.result(timeout))
        except TimedOutError as error:
            await self._explain(error, timeout)
            raise
        except (TaskFailedError, TaskCanceledError) as error:
            error._tasks = (self.id,)
            raise

    async def result_json(self, timeout: float | None = None) -> Any:
        """Like result(), but parses the result. An empty one is None."""
        return decode("result", await self.result(timeout))

    async def wait_for_signal(self, timeout: float | None = None) -> TaskStatus:
        """Waits until the task is suspended for a signal, which `waiting` then names, or has ended."""
        return await self._wait(self._task.wait_for_signal(), timeout)

    async def question(self, timeout: float | None = None) -> Question | None:
        """Waits until the task is suspended for a signal. Returns None if it has ended."""
        return await self._wait(self._task.question(), timeout)

    async def answer(
        self, question: Question | str, data: Value = None, *, id: str | None = None
    ) -> TaskStatus:
        """Sends the signal that a question waits for. Unlike signal(), it never reaches a later question.

        Raises StaleAnswerError if that wait is over, unless an answer with this `id` has ended it.
        """
        token = question.token if isinstance(question, Question) else question
        if not isinstance(token, str):
            raise TypeError(f"the question must be a Question or its token, not {type(token).__name__}")
        return await self._runner.run(self._task.answer(token, encode(data), id))

    async def signal(self, name: str = "signal", data: Value = None, *, id: str | None = None) -> TaskStatus:
        """Stores a signal, which wakes the task now or when a suspension asks for it.

        Sending an `id` again changes nothing. Raises ApiError if the task has ended, or asks a question: a
        wait with a note takes only answer().
        """
        return await self._runner.run(self._task.signal(name, encode(data), id))

    async def output(
        self, cursor: str | None = None, *, timeout: float | None = None
    ) -> AsyncIterator[OutputEvent]:
        """Yields the output from its start or after a chunk's `cursor`, until the task has ended.

        Raises TimedOutError if no more has been stored for `timeout` seconds.
        """
        output = self._task.output(cursor)
        while event := output.try_next() or await self._runner.run(output.next(timeout)):
            # A worker writes an empty chunk only to begin its run.
            if not isinstance(event, OutputChunk) or event.data:
                yield event

    async def progress(self) -> AsyncIterator[TaskUpdate]:
        """Yields the current state, and then each change and report until the task has ended."""
        watch = await self._runner.run(self._task.watch())
        while update := await self._runner.run(watch.next()):
            yield TaskUpdate(*update)

    async def cancel(self) -> TaskStatus:
        """Cancels the task and its children unless it has ended, and returns its final status."""
        return await self._runner.run(self._task.cancel())

    async def retry(self, *, deadline: float | None = None) -> TaskStatus:
        """Starts a failed or canceled task again, with its id, its input and its checkpoint.

        An unfinished task is unchanged, and a completed one raises ApiError.
        """
        return await self._runner.run(self._task.retry(lifetime(deadline)))

    async def delete(
        self, *, cancel: bool = False, erase: bool = False, timeout: float | None = None
    ) -> Deleted:
        """Removes the task and its descendants with all their data, and returns how many there were.

        Unfinished tasks raise ApiError, unless `cancel` is set. UncertainError follows the `timeout`, or by
        default five minutes without progress. The server may go on, and repeating the call is safe.

        With `erase`, every node then overwrites all that the account has deleted, which takes seconds to
        minutes. The number's `unreachable` names the nodes that are down. They erase when they return.
        """
        return await self._runner.run(self._task.delete(Deletion(cancel, timeout, erase).checked()))

    async def _wait(self, operation: _native.Operation[T], timeout: float | None) -> T:
        try:
            return await self._runner.run(operation, timeout)
        except TimedOutError as error:
            await self._explain(error, timeout)
            raise

    async def _explain(self, error: TimedOutError, timeout: float | None) -> None:
        """Adds why the task does not run. A timeout of 0 is a poll, which must stay cheap."""
        if timeout and self._runner.connection.client.is_connected():
            with suppress(Error):
                if cause := await self._runner.run(self._task.waits_for()):
                    error.args = (f"{error}: task {self.id!r} is not running: {cause}",)


async def submit_traced(
    runner: Runner,
    capability: str,
    submission: Submission,
    send: Callable[[Submission], _native.Operation[T]],
    *,
    timeout: float | None = None,
    inherited: Headers | None = None,
) -> T:
    """Sends a submission, within a span if the program uses OpenTelemetry."""
    submission = submission.checked()
    if not _tracing.is_enabled():
        return await runner.run(send(submission), timeout)
    with _tracing.submit_span(capability, submission.headers, inherited) as (span, headers):
        answer = await runner.run(send(submission._replace(headers=headers)), timeout)
        if id := answer.id() if isinstance(answer, _native.Task) else submission.id:
            span.set_attribute(_tracing.TASK_ID, id)
        return answer
