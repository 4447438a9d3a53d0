"""Tasks, and the workers that run them."""

import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from typing import Self

from .. import _native
from .._convert import describe, printable, stack
from .._lifetime import is_interrupt
from ..errors import Error, RejectTask, RetryTask, TimedOutError
from ..types import Headers, Payload, Priority, TaskState, TaskStatus, TaskUpdate
from ._runner import Activity, Handler, Runner

LOG = logging.getLogger("ringbolt")

# How often an interrupted worker checks that it is still connected.
CHECK_SECONDS = 0.1
# How long after its timeout a handler may still return by itself.
GRACE_SECONDS = 1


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

    async def result(self, timeout: float | None = None) -> bytes:
        """Waits for the final state. Raises TaskFailedError or TaskCanceledError if it has no result."""
        return await self._runner.run(self._task.result(timeout))

    async def progress(self) -> AsyncIterator[TaskUpdate]:
        """Yields the current state, and then each change and report until the task has ended."""
        watch = await self._runner.run(self._task.watch())
        while update := await self._runner.run(watch.next()):
            yield TaskUpdate(*update)

    async def cancel(self) -> TaskStatus:
        """Cancels the task unless it has ended, and returns its final status."""
        return await self._runner.run(self._task.cancel())

    async def retry(self, *, deadline: float | None = None) -> TaskStatus:
        """Starts a failed or canceled task again, with its id and its input.

        An unfinished task is unchanged, and a completed one raises ApiError.
        """
        return await self._runner.run(self._task.retry(deadline))


class Job:
    """One attempt at a task. `attempt` counts from 1, and `deadline` is on the clock of time.time().

    `timeout` is how many seconds the attempt may run. `headers` has the first value of each submitted header.
    """

    def __init__(self, runner: Runner, job: _native.Job) -> None:
        self._runner = runner
        self._job = job
        self.id = job.id()
        self.key = job.key()
        self.data = job.data()
        self.attempt = job.attempt()
        self.deadline = job.deadline()
        self.timeout = job.timeout()
        self.headers: dict[str, str] = {}
        for name, value in job.headers():
            self.headers.setdefault(name, value)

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


class Worker:
    """Runs a handler for each job, in the background. Close it before its client."""

    def __init__(self, runner: Runner, worker: _native.Worker, handler: Handler[Job]) -> None:
        self._runner = runner
        self._worker = worker
        self._handler = handler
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
            async with self._runner.time_limit(attempt.timeout and attempt.timeout + GRACE_SECONDS):
                result = await self._handler(attempt)
            outcome = _complete(job, result)
        except RejectTask as rejection:
            outcome = job.reject(printable(str(rejection)), stack(rejection))
        except RetryTask as retry:
            outcome = job.fail(printable(str(retry)), stack(retry), retry.delay)
        except BaseException as error:
            LOG.warning("attempt %d of task %r failed", job.attempt(), job.id(), exc_info=True)
            outcome = job.fail(describe(error), stack(error), None)
            if is_interrupt(error):
                timeout = self._runner.connection.grace
        try:
            await self._runner.run(outcome, timeout)
        except Error as error:
            LOG.warning("the outcome of task %r was not stored: %s", job.id(), error)


def _complete(job: _native.Job, result: Payload | None) -> _native.Operation[object]:
    """Rejects the task if the result is no payload, because another run would only return the same."""
    try:
        return job.complete(b"" if result is None else result)
    except (TypeError, ValueError) as error:
        LOG.warning("cannot send the result of task %r: %s", job.id(), error)
        return job.reject(describe(error), "")


class Tasks:
    """Submits tasks by capability, finds them by id, and runs workers."""

    def __init__(self, runner: Runner, tasks: _native.Tasks) -> None:
        self._runner = runner
        self._tasks = tasks

    async def submit(
        self,
        capability: str,
        data: Payload = b"",
        *,
        id: str | None = None,
        key: str | None = None,
        priority: Priority = "normal",
        deadline: float | None = None,
        attempt_timeout: float | None = None,
        headers: Headers | None = None,
    ) -> Task:
        """Returns once the task is stored. Submitting an `id` again returns the same task.

        Tasks with the same `key` run one at a time, in order. `deadline` is in seconds from now.
        An attempt fails after `attempt_timeout` seconds. The handler gets the `headers`, such as traceparent.
        """
        options = (id, key, priority, deadline, attempt_timeout, headers)
        return Task(self._runner, await self._runner.run(self._tasks.submit(capability, data, options)))

    async def call(
        self,
        capability: str,
        data: Payload = b"",
        *,
        id: str | None = None,
        key: str | None = None,
        priority: Priority = "normal",
        deadline: float | None = None,
        attempt_timeout: float | None = None,
        headers: Headers | None = None,
        timeout: float | None = None,
    ) -> bytes:
        """Submits a task and waits for its result, with one request. `timeout` ends only the waiting."""
        options = (id, key, priority, deadline, attempt_timeout, headers)
        return await self._runner.run(self._tasks.call(capability, data, options), timeout)

    async def get(self, id: str, *, capability: str | None = None) -> Task:
        """Raises NotFoundError if there is no such task, or if its records have aged out.

        With a `capability`, this needs only the permissions for that capability.
        """
        return Task(self._runner, await self._runner.run(self._tasks.get(id, capability)))

    async def list_tasks(
        self, limit: int = 20, *, state: TaskState | None = None, capability: str | None = None
    ) -> list[TaskStatus]:
        """Returns the tasks that were submitted last, oldest first, without their `result` and `errors`."""
        return await self._runner.run(self._tasks.list_tasks(limit, state, capability))

    async def work(
        self,
        capability: str,
        handler: Handler[Job],
        *,
        concurrency: int = 1,
        name: str | None = None,
        attempts: int | None = None,
        wait: float | None = None,
        backoff: float | tuple[float, float] | None = None,
        attempt_timeout: float | None = None,
    ) -> Worker:
        """Starts a worker, and returns once it has joined the queue.

        The handler returns the result. An exception fails the attempt, and RejectTask fails the task.
        The last four options apply to the whole queue: the `attempts` per task, the seconds to `wait` for a
        silent worker, the seconds between attempts (fixed, or a range in which they double), and the seconds
        after which an attempt fails (0 for no limit).
        """
        if not callable(handler):
            raise TypeError(f"the handler must be callable, not {type(handler).__name__}")
        if isinstance(backoff, int | float):
            backoff = (backoff, backoff)
        queue = (attempts, wait, backoff, attempt_timeout)
        worker = await self._runner.run(self._tasks.worker(capability, name, concurrency, queue))
        return Worker(self._runner, worker, handler)

    async def setup(self, *, replicas: int | None = None, max_age: float | None = None) -> None:
        """Chooses on how many nodes the account's tasks are stored, and how long results are kept."""
        await self._runner.run(self._tasks.setup(replicas, max_age))
