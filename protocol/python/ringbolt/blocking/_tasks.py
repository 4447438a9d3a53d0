# Generated from aio/_tasks.py by unasync.py. Do not edit.
"""Submits, lists, limits and schedules tasks, and starts workers."""

import secrets
import time
from datetime import datetime
from functools import partial
from typing import Any, Literal, Unpack
from weakref import WeakSet

from .. import _native
from .._requests import Deletion, Filter, Limits, Recurrence, Submission
from .._values import HANDLER_STOP_SECONDS, decode, duration, encode, flag
from ..errors import InvalidError, TimedOutError
from ..types import (
    Deleted,
    Headers,
    Overlap,
    Priority,
    QueueSettings,
    Schedule,
    ScheduleOptions,
    SubmitOptions,
    TaskChanges,
    TaskFilter,
    TaskStatus,
    Value,
)
from ._job import Job
from ._runner import Handler, Runner
from ._task import Task, submit_traced
from ._worker import Worker


class Tasks:
    """Submits tasks by capability, finds them by id, and runs workers."""

    def __init__(self, runner: Runner, tasks: _native.Tasks) -> None:
        self._runner = runner
        self._tasks = tasks
        self._workers: WeakSet[Worker] = WeakSet()

    def submit(
        self,
        capability: str,
        data: Value = b"",
        *,
        id: str | None = None,
        key: str | None = None,
        priority: Priority = "normal",
        deadline: float | None = None,
        attempt_timeout: float | None = None,
        headers: Headers | None = None,
        tenant: str | None = None,
        delay: float | None = None,
        start: datetime | float | None = None,
    ) -> Task:
        """Returns once the task is stored. Submitting an `id` again returns the same task.

        With another input, capability or tenant, the `id` raises ApiError with the code 409.
        Tasks with the same `key` run one at a time, in order. `deadline` is in seconds from now.
        An attempt fails after `attempt_timeout` seconds. The handler gets the `headers`, such as traceparent.
        Each `tenant` gets a fair share of the workers. The task waits for `delay` seconds, or until `start`.
        """
        submission = Submission(id, key, priority, deadline, attempt_timeout, headers, tenant, delay, start)
        send = partial(self._tasks.submit, capability, encode(data))
        return Task(self._runner, submit_traced(self._runner, capability, submission, send))

    def call(
        self,
        capability: str,
        data: Value = b"",
        *,
        timeout: float | None = None,
        **options: Unpack[SubmitOptions],
    ) -> bytes:
        """Submits a task and waits for its result, with one request.

        `timeout` ends only the waiting, and its error says why the task does not run, as for Task.result().
        """
        send = partial(self._tasks.call, capability, encode(data))
        if timeout and options.get("id") is None:
            options["id"] = secrets.token_hex(12)
        submission = Submission(**options)
        try:
            return submit_traced(self._runner, capability, submission, send, timeout=timeout)
        except TimedOutError as error:
            if submission.id is not None:
                Task(self._runner, self._tasks.task(submission.id, capability))._explain(error, timeout)
            raise

    def call_json(
        self,
        capability: str,
        data: Value = b"",
        *,
        timeout: float | None = None,
        **options: Unpack[SubmitOptions],
    ) -> Any:
        """Like call(), but parses the result. An empty one is None."""
        return decode("result", self.call(capability, data, timeout=timeout, **options))

    def get(self, id: str, *, capability: str | None = None) -> Task:
        """Raises NotFoundError if there is no such task, or if its records have aged out.

        With a `capability`, this needs only the permissions for that capability.
        """
        return Task(self._runner, self._runner.run(self._tasks.get(id, capability)))

    def list_tasks(self, limit: int = 20, **selection: Unpack[TaskFilter]) -> list[TaskStatus]:
        """Returns the tasks that were submitted last, oldest first, without their `result` and `errors`."""
        return self._runner.run(self._tasks.list_tasks(limit, Filter(**selection)))

    def retry_all(self, **selection: Unpack[TaskFilter]) -> TaskChanges:
        """Retries the selected tasks. The selection must not be empty, and its default state is "failed".

        A child is `skipped` unless its parent waits for it, which may have had the work done otherwise.
        """
        return self._runner.run(self._tasks.retry_all(Filter(**selection)))

    def cancel_all(self, **selection: Unpack[TaskFilter]) -> TaskChanges:
        """Cancels the selected tasks. The selection must not be empty."""
        return self._runner.run(self._tasks.cancel_all(Filter(**selection)))

    def delete_all(
        self, *, cancel: bool = False, erase: bool = False, **selection: Unpack[TaskFilter]
    ) -> TaskChanges:
        """Deletes each selected task as Task.delete() does. The selection must not be empty.

        With `erase`, it erases once at the end, also if no task matches or some were refused.
        """
        deletion = Deletion(cancel, None, erase).checked()
        # Otherwise a tenant that the caller has failed to look up would select the tasks of all tenants.
        for name, value in selection.items():
            if value is None:
                raise InvalidError(f"cannot select tasks to delete by {name}=None; give a value or omit it")
        return self._runner.run(self._tasks.delete_all(Filter(**selection), deletion))

    def delete_tenant(
        self,
        tenant: str,
        *,
        cancel: bool = False,
        erase: bool = False,
        capability: str | None = None,
        timeout: float | None = None,
    ) -> Deleted:
        """Like Task.delete(), for all tasks of a tenant. It also removes its schedules, limits and pauses."""
        deletion = Deletion(cancel, timeout, erase).checked()
        return self._runner.run(self._tasks.delete_tenant(tenant, capability, deletion))

    def configure(
        self,
        capability: str,
        *,
        rate: str | Literal[0] | None = None,
        concurrency: int | None = None,
        pause: float | None = None,
        tenant: str | None = None,
        tenant_rate: str | Literal[0] | None = None,
        tenant_concurrency: int | None = None,
        tenant_tasks: int | None = None,
        keep: bool | None = None,
    ) -> QueueSettings:
        """Changes limits that hold for all workers together. None keeps a limit, and 0 removes it.

        A `rate` such as "100/1m" counts starts, and nothing starts for `pause` seconds. The limits for
        tenants apply to each, or only to the named `tenant`. `tenant_tasks` counts unfinished tasks.
        With `keep`, completed tasks keep what Task.inspect() returns. The answer lists only some of many
        tenants, so name a `tenant` by itself to read its limits.
        """
        rate = None if rate is None else str(rate)
        tenant_rate = None if tenant_rate is None else str(tenant_rate)
        duration("pause", pause)
        if keep is not None:
            flag("keep", keep)
        limits = Limits(rate, concurrency, pause, tenant, tenant_rate, tenant_concurrency, tenant_tasks, keep)
        return self._runner.run(self._tasks.configure(capability, limits))

    def schedule(
        self,
        capability: str,
        data: Value = b"",
        *,
        name: str,
        cron: str,
        time_zone: str | None = None,
        overlap: Overlap = "allow",
        **options: Unpack[ScheduleOptions],
    ) -> Schedule:
        """Creates or replaces a schedule that submits a task at each time, such as "0 9 * * *".

        With the `overlap` "skip", it leaves out a time at which one of its earlier tasks is unfinished.
        """
        recurrence = Recurrence(name, cron, time_zone, overlap)
        operation = self._tasks.schedule(
            capability, recurrence, encode(data), Submission(**options).checked()
        )
        return self._runner.run(operation)

    def unschedule(self, capability: str, name: str) -> bool:
        """Removes a schedule, and returns whether it existed."""
        return self._runner.run(self._tasks.unschedule(capability, name))

    def schedules(self, capability: str | None = None) -> list[Schedule]:
        return self._runner.run(self._tasks.schedules(capability))

    def work(
        self,
        capability: str,
        handler: Handler[Job],
        *,
        concurrency: int = 1,
        name: str | None = None,
        interrupt: bool = False,
        attempts: int | None = None,
        wait: float | None = None,
        backoff: float | tuple[float, float] | None = None,
        attempt_timeout: float | None = None,
    ) -> Worker:
        """Starts a worker, and returns once it has joined the queue.

        The handler returns the result. An exception fails the attempt, and RejectTask fails the task.
        With `interrupt`, which needs asyncio, a canceled job's handler gets asyncio.CancelledError.
        The last four options apply to the whole queue: the `attempts` per task, the seconds to `wait` for a
        silent worker, the seconds between attempts (fixed, or a range in which they double), and the seconds
        after which an attempt fails (0 for no limit).
        """
        if not callable(handler):
            raise TypeError(f"the handler must be callable, not {type(handler).__name__}")
        if interrupt and self._runner.has_thread:
            raise InvalidError("a thread cannot be interrupted; use ringbolt.aio, or check job.canceled")
        if isinstance(backoff, int | float):
            backoff = (backoff, backoff)
        for seconds in backoff or ():
            duration("backoff", seconds)
        queue = (attempts, duration("wait", wait), backoff, duration("attempt_timeout", attempt_timeout))
        worker = self._runner.run(self._tasks.worker(capability, name, concurrency, queue))
        started = Worker(self._runner, worker, handler, concurrency, interrupt)
        self._workers.add(started)
        return started

    def setup(self, *, replicas: int | None = None, max_age: float | None = None) -> None:
        """Chooses on how many nodes the account's tasks are stored, and how long results are kept."""
        self._runner.run(self._tasks.setup(replicas, max_age))

    def setup_output(
        self, *, replicas: int | None = None, max_age: float | None = None, max_bytes: int | None = None
    ) -> None:
        """Like setup(), for the output of the account's tasks."""
        self._runner.run(self._tasks.setup_output(replicas, max_age, max_bytes))

    def _hand_back_jobs(self) -> None:
        """Stops the handlers for a client that closes after an interrupt, which would fail their attempts."""
        # A thread cannot be interrupted.
        workers = [] if self._runner.has_thread else list(self._workers)
        for worker in workers:
            worker._cancel_handlers()
        deadline = time.monotonic() + HANDLER_STOP_SECONDS
        for worker in workers:
            worker._join_while_connected(deadline)
            worker._hand_back_started()
