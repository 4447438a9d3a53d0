"""The tasks of an account: submitting, limits, schedules and starting workers."""

from .._fields import check_text, choice, count, millis, token
from .._requests import Deletion, Filter, Limits, Recurrence, Submission
from ..errors import InvalidError, RefusedError
from ..types import Deleted, Overlap, Payload, QueueSettings, Schedule, TaskChanges, TaskStatus
from . import records, selection, storage
from .deletion import delete
from .link import Link
from .requests import Request, ask, keep_asking, longest_wait, parse
from .runtime import operation
from .task import Task, outcome, submission
from .worker import Worker

# The attempts, wait, backoff and timeout of a queue.
QueueFields = tuple[int | None, float | None, tuple[float, float] | None, float | None]


class Tasks:
    def __init__(self, link: Link) -> None:
        self.link = link

    @operation
    async def submit(self, capability: str, data: Payload, options: Submission) -> Task:
        task = Task(self.link, options.id, capability)
        answer = await ask(
            self.link, submission("submit", capability, data, options, {"Task-Id": task.token})
        )
        # A random id can only exist because the request was repeated.
        if options.id is not None:
            task.on_submitted(answer)
        return task

    @operation
    async def call(self, capability: str, data: Payload, options: Submission) -> bytes:
        task = Task(self.link, options.id, capability)
        request = submission(
            "call", capability, data, options, {"Task-Id": task.token}, longest_wait(self.link)
        )
        may_wait = True
        while (result := outcome(await keep_asking(self.link, request))) is None:
            # Only a user without the permission to wait has to send the input again.
            if may_wait:
                try:
                    return await task.await_result()
                except RefusedError:
                    may_wait = False
        return result

    def task(self, id: str, capability: str | None) -> Task:
        return Task(self.link, check_text("id", id), capability)

    @operation
    async def get(self, id: str, capability: str | None) -> Task:
        task = self.task(id, capability)
        await task.read_status()
        return task

    @operation
    async def list_tasks(self, limit: int, filter: Filter) -> list[TaskStatus]:
        count("limit", limit)
        return await selection.select(self.link, filter, limit)

    @operation
    async def retry_all(self, filter: Filter) -> TaskChanges:
        return await selection.retry_all(self.link, filter)

    @operation
    async def cancel_all(self, filter: Filter) -> TaskChanges:
        return await selection.cancel_all(self.link, filter)

    @operation
    async def delete_all(self, filter: Filter, deletion: Deletion) -> TaskChanges:
        return await selection.delete_all(self.link, filter, deletion)

    @operation
    async def delete_tenant(self, tenant: str, capability: str | None, deletion: Deletion) -> Deleted:
        target = {"Task-Tenant": token("tenant", check_text("tenant", tenant))}
        return await delete(self.link, capability, target, deletion)

    @operation
    async def configure(self, capability: str, limits: Limits) -> QueueSettings:
        for_tenants = {
            "Task-Tenant-Rate": _rate(limits.tenant_rate),
            "Task-Tenant-Concurrency": count("tenant_concurrency", limits.tenant_concurrency),
            "Task-Tenant-Tasks": count("tenant_tasks", limits.tenant_tasks),
        }
        only_reads = set(limits._replace(tenant=None)) == {None}
        if limits.tenant is not None and not only_reads and set(for_tenants.values()) == {None}:
            raise InvalidError(f"tenant {limits.tenant!r} is named without a limit for tenants")
        fields = {
            "Task-Rate": _rate(limits.rate),
            "Task-Concurrency": count("concurrency", limits.concurrency),
            "Task-Pause": millis(limits.pause),
            "Task-Tenant": token("tenant", limits.tenant),
            "Task-Keep": None if limits.keep is None else str(limits.keep).lower(),
            **for_tenants,
        }
        # Reading the settings, or ending a pause, must not create the queue of a misspelled capability.
        if only_reads or set(limits._replace(pause=limits.pause or None)) == {None}:
            fields["Task-Create"] = "false"
        return records.settings(parse(await ask(self.link, Request("configure", capability, fields))))

    @operation
    async def schedule(
        self, capability: str, recurrence: Recurrence, data: Payload, options: Submission
    ) -> Schedule:
        if (options.id, options.delay, options.start) != (None, None, None):
            raise InvalidError("a schedule takes no id, delay or start")
        overlap = choice("overlap", recurrence.overlap, Overlap)
        fields = {
            "Task-Schedule": token("schedule", recurrence.name),
            "Task-Cron": recurrence.cron,
            "Task-Time-Zone": recurrence.time_zone,
            "Task-Overlap": None if overlap == "allow" else overlap,
        }
        request = submission("schedule", capability, data, options, fields)
        return records.schedule(parse(await ask(self.link, request)))

    @operation
    async def unschedule(self, capability: str, name: str) -> bool:
        request = Request("unschedule", capability, {"Task-Schedule": token("schedule", name)})
        return bool(parse(await ask(self.link, request))["removed"])

    @operation
    async def schedules(self, capability: str | None) -> list[Schedule]:
        found: list[Schedule] = []
        cursor = None
        while True:
            page = parse(await ask(self.link, Request("schedules", capability, {"Task-Cursor": cursor})))
            found += map(records.schedule, page["schedules"])
            if (cursor := page.get("cursor")) is None:
                return found

    @operation
    async def worker(self, capability: str, name: str | None, concurrency: int, queue: QueueFields) -> Worker:
        attempts, wait, backoff, timeout = queue
        worker = Worker(self.link, capability, capability if name is None else name, concurrency)
        fields = {
            "Task-Attempts": count("attempts", attempts, 1, 100),
            "Task-Ack-Wait": millis(wait),
            "Task-Backoff": backoff and "..".join(str(millis(seconds)) for seconds in backoff),
            "Task-Timeout": millis(timeout),
        }
        try:
            await ask(self.link, Request("configure", capability, fields))
        except RefusedError:
            # A worker that changes nothing needs no permission to configure.
            if set(fields.values()) != {None}:
                raise
        await worker.start()
        return worker

    @operation
    async def setup(self, replicas: int | None, max_age: float | None) -> None:
        await storage.setup(self.link, storage.changes(replicas, max_age))

    @operation
    async def setup_output(self, replicas: int | None, max_age: float | None, max_bytes: int | None) -> None:
        await storage.setup_output(self.link, storage.changes(replicas, max_age, max_bytes))


def _rate(text: str | None) -> str | None:
    if text is not None and text != "0" and "/" not in text:
        raise InvalidError(f"a rate looks like 10/1s, 100/1m or 500/24h, not {text!r}")
    return text
