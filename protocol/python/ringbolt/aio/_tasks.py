"""Tasks, and the workers that run them."""

import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from typing import Self

from .. import _native
from .._convert import describe, printable
from .._lifetime import is_interrupt
from ..errors import Error, RejectTask, TimedOutError
from ..types import Payload, Priority, TaskStatus, TaskUpdate
from ._runner import Activity, Handler, Runner

LOG = logging.getLogger("ringbolt")

# How often an interrupted worker checks that it is still connected.
CHECK_SECONDS = 0.1


class Task:
    """A stored task. It reaches exactly one final state, but may run more than once."""

    def __init__(self, runner: Runner, task: _native.Task) -> None:
        self._runner = runner
        self._task = task
        self.id = task.id()

    async def status(self) -> TaskStatus:
        return TaskStatus(*await self._runner.run(self._task.status()))

    async def result(self, timeout: float | None = None) -> bytes:
        """Waits for the final state. Raises TaskFailedError or TaskCanceledError if it has no result."""
        return await self._runner.run(self._task.result(), timeout)

    async def progress(self) -> AsyncIterator[TaskUpdate]:
        """Yields the current state, and then each change and report until the task has ended."""
        watch = await self._runner.run(self._task.watch())
        while update := await self._runner.run(watch.next()):
            yield TaskUpdate(*update)

    async def cancel(self) -> TaskStatus:
        """Cancels the task unless it has ended, and returns its final status."""
        return TaskStatus(*await self._runner.run(self._task.cancel()))


class Job:
    """One attempt at a task. `attempt` counts from 1, and `deadline` is on the clock of time.time()."""

    def __init__(self, runner: Runner, job: _native.Job) -> None:
        self._runner = runner
        self._job = job
        self.id = job.id()
        self.key = job.key()
        self.data = job.data()
        self.attempt = job.attempt()
        self.deadline = job.deadline()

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
        try:
            while job := await self._runner.run(self._worker.next()):
                running = [activity for activity in running if not activity.is_done]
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
            result = await self._handler(Job(self._runner, job))
            outcome = job.complete(b"" if result is None else result)
        except RejectTask as rejection:
            outcome = job.fail(printable(str(rejection)), True)
        except BaseException as error:
            LOG.warning("attempt %d of task %r failed", job.attempt(), job.id(), exc_info=True)
            outcome = job.fail(describe(error), False)
            if is_interrupt(error):
                timeout = self._runner.connection.grace
        try:
            await self._runner.run(outcome, timeout)
        except Error as error:
            LOG.warning("the outcome of task %r was not stored: %s", job.id(), error)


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
    ) -> Task:
        """Returns once the task is stored. Submitting an `id` again returns the same task.

        Tasks with the same `key` run one at a time, in order. `deadline` is in seconds from now.
        """
        operation = self._tasks.submit(capability, data, id, key, priority, deadline)
        return Task(self._runner, await self._runner.run(operation))

    async def get(self, id: str) -> Task:
        """Raises NotFoundError if there is no such task, or if its records have aged out."""
        return Task(self._runner, await self._runner.run(self._tasks.get(id)))

    async def list_tasks(self, limit: int = 20) -> list[TaskStatus]:
        """Returns the tasks that were submitted last, oldest first, without their results."""
        return [TaskStatus(*fields) for fields in await self._runner.run(self._tasks.list_tasks(limit))]

    async def work(
        self,
        capability: str,
        handler: Handler[Job],
        *,
        concurrency: int = 1,
        name: str | None = None,
        attempts: int | None = None,
        wait: float | None = None,
    ) -> Worker:
        """Starts a worker, and returns once it has joined the queue.

        The handler returns the result. An exception fails the attempt, and RejectTask fails the task.
        `attempts`, and the seconds that the server will `wait` for a silent worker, apply to the whole queue.
        """
        if not callable(handler):
            raise TypeError(f"the handler must be callable, not {type(handler).__name__}")
        worker = await self._runner.run(self._tasks.worker(capability, name, concurrency, attempts, wait))
        return Worker(self._runner, worker, handler)

    async def setup(self, *, replicas: int | None = None, max_age: float | None = None) -> None:
        """Chooses on how many nodes the account's tasks are stored, and how long results are kept."""
        await self._runner.run(self._tasks.setup(replicas, max_age))
