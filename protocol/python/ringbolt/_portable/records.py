"""Converts the server's JSON to the dataclasses of ringbolt.types."""

from base64 import b64decode
from typing import Any

from ..types import Attempt, FailedAttempt, QueueSettings, Schedule, TaskStatus, TenantLimits, Waiting
from .fields import parse_time

Document = dict[str, Any]

FINAL_STATES = ("completed", "failed", "canceled")


def status(task: Document) -> TaskStatus:
    return TaskStatus(
        id=task["id"],
        capability=task.get("capability"),
        state=task["state"],
        attempt=task.get("attempt", 0),
        worker=task.get("worker"),
        submitted=parse_time(task.get("submitted")),
        deadline=parse_time(task.get("deadline")),
        finished=parse_time(task.get("finished")),
        result=None if task.get("result") is None else b64decode(task["result"]),
        reason=task.get("reason"),
        error=task.get("error") or None,
        generation=task.get("generation", 1),
        errors=tuple(map(_failed_attempt, task.get("errors", ()))),
        attempts=tuple(map(_attempt, task.get("attempts", ()))),
        step=task.get("step", 1),
        tenant=task.get("tenant"),
        parent=task.get("parent"),
        children=task.get("children", 0),
        waiting=None if task.get("waiting") is None else _waiting(task["waiting"]),
        signals=tuple(task.get("signals", ())),
    )


def settings(queue: Document) -> QueueSettings:
    return QueueSettings(
        attempts=queue["attempts"],
        backoff=queue.get("backoff"),
        wait=queue["ack_wait"] / 1e9,
        attempt_timeout=queue["timeout"] / 1e9 if queue.get("timeout") else None,
        rate=queue.get("rate"),
        concurrency=queue.get("concurrency"),
        paused_until=parse_time(queue.get("paused_until")),
        tenant=_tenant(queue.get("tenant", {})),
        tenants={name: _tenant(limits) for name, limits in queue.get("tenants", {}).items()},
    )


def schedule(found: Document) -> Schedule:
    due = parse_time(found.get("next"))
    return Schedule(
        name=found["name"],
        capability=found["capability"],
        cron=found["cron"],
        time_zone=found.get("time_zone"),
        next=due,
        tenant=found.get("tenant"),
        author=found.get("author"),
        stopped=found.get("stopped"),
    )


def _attempt(run: Document) -> Attempt:
    return Attempt(run.get("step", 1), run["attempt"], run.get("worker"), parse_time(run.get("time")))


def _failed_attempt(run: Document) -> FailedAttempt:
    return FailedAttempt(
        generation=run.get("generation", 1),
        attempt=run.get("attempt", 0),
        worker=run.get("worker"),
        time=parse_time(run.get("time")),
        cause=run.get("cause", ""),
        error=run.get("error", ""),
        detail=run.get("detail"),
        step=run.get("step", 1),
    )


def _waiting(condition: Document) -> Waiting:
    until = parse_time(condition.get("until"))
    return Waiting(condition.get("signal"), condition.get("children", False), until, condition.get("note"))


def _tenant(limits: Document) -> TenantLimits:
    return TenantLimits(limits.get("rate"), limits.get("concurrency"), limits.get("tasks"))
