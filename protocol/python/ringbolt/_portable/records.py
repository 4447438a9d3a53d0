"""Converts the server's JSON to the dataclasses of ringbolt.types."""

from base64 import b64decode
from typing import Any

from .._fields import parse_time
from ..types import (
    Attempt,
    Blocked,
    FailedAttempt,
    Inspection,
    Pause,
    QueueSettings,
    Schedule,
    TakenSignal,
    TaskStatus,
    TenantLimits,
    Waiting,
    WaitsFor,
)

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
        result=_bytes(task.get("result")),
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
        blocked=None if task.get("blocked") is None else _blocked(task["blocked"]),
        deleted=task.get("deleted", False),
        waits_for=None if task.get("waits_for") is None else _waits_for(task["waits_for"]),
    )


def inspection(task: Document) -> Inspection:
    return Inspection(
        status=status(task),
        input=_bytes(task.get("input")),
        input_compression=task.get("input_compression"),
        headers=task.get("headers", {}),
        key=task.get("key"),
        checkpoint=_bytes(task.get("checkpoint")),
        taken=tuple(map(_taken_signal, task.get("taken", ()))),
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
        keep=queue.get("keep", False),
        pauses=tuple(map(_pause, queue.get("pauses", ()))),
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
        overlap=found.get("overlap", "allow"),
    )


def _bytes(text: str | None) -> bytes | None:
    return None if text is None else b64decode(text)


def _blocked(cause: Document) -> Blocked:
    return Blocked(cause.get("key"), cause["holder"], cause.get("deadlock", False))


def _taken_signal(signal: Document) -> TakenSignal:
    return TakenSignal(
        name=signal["name"],
        number=signal["number"],
        step=signal["step"],
        data=_bytes(signal.get("data")),
        question=signal.get("question"),
        time=parse_time(signal.get("time")),
        user=signal.get("user"),
    )


def _waits_for(answer: Document) -> WaitsFor:
    until = parse_time(answer.get("until"))
    return WaitsFor(answer["cause"], answer["text"], answer.get("scope"), until, answer.get("similar"))


def _pause(pause: Document) -> Pause:
    until = parse_time(pause.get("until"))
    return Pause(until, pause["scope"], pause.get("tenant"), pause.get("task"), pause.get("error"))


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
    return Waiting(
        signal=condition.get("signal"),
        children=condition.get("children", False),
        until=parse_time(condition.get("until")),
        note=condition.get("note"),
        question=condition.get("question"),
        since=parse_time(condition.get("since")),
    )


def _tenant(limits: Document) -> TenantLimits:
    return TenantLimits(limits.get("rate"), limits.get("concurrency"), limits.get("tasks"))
