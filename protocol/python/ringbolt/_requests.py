"""The options of requests about tasks, as a transport reads them. They do not need the extension module."""

from datetime import datetime
from typing import NamedTuple, Self

from ._values import duration, flag, lifetime, unix_time
from .types import Headers, ListedState, Overlap, Priority


class Submission(NamedTuple):
    id: str | None = None
    key: str | None = None
    priority: Priority | None = None
    deadline: float | None = None
    attempt_timeout: float | None = None
    headers: Headers | None = None
    tenant: str | None = None
    delay: float | None = None
    start: datetime | float | None = None

    @property
    def start_time(self) -> float | None:
        return unix_time("start", self.start)

    def checked(self) -> Self:
        duration("attempt_timeout", self.attempt_timeout)
        duration("delay", self.delay)
        return self if self.deadline is None else self._replace(deadline=lifetime(self.deadline))


class Filter(NamedTuple):
    state: ListedState | None = None
    capability: str | None = None
    tenant: str | None = None
    parent: str | None = None
    error: str | None = None
    since: datetime | float | None = None
    id_prefix: str | None = None

    @property
    def since_time(self) -> float | None:
        return unix_time("since", self.since)


class Limits(NamedTuple):
    rate: str | None
    concurrency: int | None
    pause: float | None
    tenant: str | None
    tenant_rate: str | None
    tenant_concurrency: int | None
    tenant_tasks: int | None
    keep: bool | None


class Recurrence(NamedTuple):
    name: str
    cron: str
    time_zone: str | None
    overlap: Overlap


class Deletion(NamedTuple):
    cancel: bool
    timeout: float | None
    erase: bool = False

    def checked(self) -> Self:
        flag("cancel", self.cancel)
        flag("erase", self.erase)
        duration("timeout", self.timeout)
        return self
