"""Lists tasks, and retries, cancels or deletes those that a filter selects."""

import asyncio
import json
import re
import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import replace

from .._fields import token
from .._requests import Deletion, Filter
from ..errors import Error, InvalidError
from ..types import TaskChanges, TaskStatus
from . import records
from .deletion import run_deletion
from .link import Link
from .requests import PRECONDITION_FAILED, Request, api_error, ask, has_status, is_transient, parse
from .task import Task

PAGE_TASKS_MAX = 1000
REQUESTS_IN_FLIGHT = 64
# The tasks of one deletion, and the most bytes that each takes in its list.
LISTED_MAX = 4096
LISTED_BYTES = 256
# An id that is used again can make a task its own ancestor.
ANCESTORS_MAX = 256
# The start of a stack frame of Rust, JavaScript, Java or Python.
FRAME = re.compile(r'[0-9]{1,3}: |at |File "')


async def select(link: Link, filter: Filter, limit: int = sys.maxsize) -> list[TaskStatus]:
    """Returns the latest tasks that match, oldest first."""
    if filter.error == "":
        raise InvalidError("the error to select tasks by is empty")
    since = filter.since_time or 0
    error = (filter.error or "").lower()
    fields = {
        "Task-State": "failed" if error and filter.state is None else filter.state,
        "Task-Last-Error": "true" if error else None,
        "Task-Tenant": token("tenant", filter.tenant),
        "Task-Parent": token("id", filter.parent),
        "Nats-Task-Id-Prefix": token("id prefix", filter.id_prefix),
        "Task-Limit": PAGE_TASKS_MAX if since or error or filter.id_prefix else min(limit, PAGE_TASKS_MAX),
    }
    found: list[TaskStatus] = []
    while len(found) < limit:
        page = parse(await ask(link, Request("list", filter.capability, fields)))
        for task in map(records.status, page.get("tasks", ())):
            # A server ignores a Nats- header that it does not know. A deletion must take no other tasks.
            has_prefix = task.id.startswith(filter.id_prefix or "")
            if has_prefix and _has_error(task, error) and (task.finished or task.submitted or 0) >= since:
                found.append(replace(task, errors=()) if task.errors else task)
        if page.get("cursor") is None:
            break
        fields["Task-Cursor"] = page["cursor"]
    return found[:limit][::-1]


async def retry_all(link: Link, filter: Filter) -> TaskChanges:
    async def retry(listed: TaskStatus) -> bool:
        # A parent that no longer waits for a child may have done its work in another way.
        fields = {
            "Task-Generation": listed.generation,
            "Task-Only-Awaited": "true" if listed.parent else None,
        }
        status = await Task(link, listed.id, listed.capability).change("retry", fields)
        return status.generation == listed.generation + 1

    _check_selects(filter)
    if filter.state not in (None, "failed", "canceled"):
        raise InvalidError("only failed and canceled tasks can be retried")
    found = await select(link, filter._replace(state=filter.state or "failed"))
    changes = await _change_each(_rounds(found), retry)
    for task in found:
        if (
            task.parent
            and task.id in changes.refused
            and has_status(changes.refused[task.id], PRECONDITION_FAILED)
        ):
            changes.skipped[task.id] = str(changes.refused.pop(task.id))
    return changes


async def cancel_all(link: Link, filter: Filter) -> TaskChanges:
    async def cancel(listed: TaskStatus) -> bool:
        fields = {"Task-Generation": listed.generation}
        return (await Task(link, listed.id, listed.capability).change("cancel", fields)).state == "canceled"

    _check_selects(filter)
    if filter.state in records.FINAL_STATES:
        raise InvalidError(f"{filter.state} tasks have ended, and cannot be canceled")
    if filter.state is not None:
        found = await select(link, filter)
    else:
        # In this order, a task that starts meanwhile is in at least one list.
        submitted = await select(link, filter._replace(state="submitted"))
        found = await select(link, filter._replace(state="working")) + submitted
    # The last goes first, so that no freed slot starts another.
    return await _change_each(_rounds(found[::-1]), cancel)


async def delete_all(link: Link, filter: Filter, deletion: Deletion) -> TaskChanges:
    _check_selects(filter)
    # If one list cannot take all, those that could start go before those whose end would start them.
    tasks = (await select(link, filter))[::-1]
    tasks.sort(key=lambda task: (task.state in records.FINAL_STATES, task.state != "submitted"))
    # A user's permission to delete may name a capability.
    capabilities = {task.capability for task in tasks}
    capability = filter.capability or (capabilities.pop() if len(capabilities) == 1 else None)
    count = max(1, min(LISTED_MAX, link.info["max_payload"] // LISTED_BYTES))
    if deletion.cancel:
        _check_no_family_is_split(tasks, count)
    refused: dict[str, Error] = {}
    unreachable = []
    for start in range(0, max(len(tasks), deletion.erase), count):
        listed = [{"id": task.id, "generation": task.generation} for task in tasks[start : start + count]]
        data = json.dumps(listed, ensure_ascii=False, separators=(",", ":")).encode()
        # An erasure is slow, and covers all earlier deletions. So only the last list asks for one.
        erase = deletion.erase and start + count >= len(tasks)
        try:
            report = await run_deletion(link, capability, {}, data, deletion._replace(erase=erase))
        except Error as error:
            if deletion.erase:
                raise
            refused |= {task.id: error for task in tasks[start:]}
            break
        for refusal in report.get("refused", ()):
            refused[refusal["id"]] = api_error(refusal["description"], refusal["code"])
        unreachable = report.get("unreachable", [])
    changed = [task.id for task in tasks if task.id not in refused]
    return TaskChanges(changed, [], refused, unreachable=unreachable)


def _check_no_family_is_split(tasks: list[TaskStatus], limit: int) -> None:
    """A child's deletion would wake a parent in a later list."""
    unfinished = [task for task in tasks if task.state not in records.FINAL_STATES]
    has_family = any(task.children for task in unfinished) and any(task.parent for task in unfinished)
    if has_family and len(unfinished) > limit:
        raise InvalidError(
            f"{len(unfinished)} unfinished tasks, with parents and children, are more than the {limit} that "
            "one deletion takes: cancel the selection first, or delete the tenant"
        )


def _rounds(found: list[TaskStatus]) -> list[list[TaskStatus]]:
    """Puts parents before their children, whose end would wake them, and blocked tasks before both."""
    tasks = {task.id: task for task in found}
    rounds = defaultdict(list)
    for task in tasks.values():
        ancestor, depth = task, 0
        while ancestor.parent in tasks and depth < ANCESTORS_MAX:
            ancestor = tasks[ancestor.parent]
            depth += 1
        rounds[-1 if depth == 0 and task.blocked else depth].append(task)
    return [rounds[depth] for depth in sorted(rounds)]


def _has_error(task: TaskStatus, part: str) -> bool:
    """`part` is in lower case. An error from before a retry or a suspension is no longer the task's."""
    texts = [": ".join(text for text in (task.reason, task.error) if text)]
    for last in task.errors[-1:]:
        if (last.generation, last.step) == (task.generation, task.step):
            texts += last.error, _without_frames(last.detail or "")
    return any(part in text.lower() for text in texts)


def _without_frames(detail: str) -> str:
    """In a stack frame, a word such as `timeout` would select unrelated tasks."""
    kept = []
    frame_indent = None
    for line in detail.splitlines():
        text = line.lstrip(" \t|")
        indent = len(line) - len(text)
        if indent and FRAME.match(text):
            frame_indent = indent
        elif frame_indent is None or indent <= frame_indent:
            frame_indent = None
            kept.append(text)
    return " ".join(kept)


def _check_selects(filter: Filter) -> None:
    if filter == Filter():
        raise InvalidError("select the tasks by state, capability, tenant, parent, id prefix, error or time")


async def _change_each(
    rounds: list[list[TaskStatus]], change: Callable[[TaskStatus], Awaitable[bool]]
) -> TaskChanges:
    async def attempt(task: TaskStatus) -> bool | Error:
        try:
            # In an outage, each further group would wait for the same timeout.
            return outage or await change(task)
        except Error as error:
            return error

    changes = TaskChanges([], [], {})
    outage: Error | None = None
    for tasks in rounds:
        for start in range(0, len(tasks), REQUESTS_IN_FLIGHT):
            group = tasks[start : start + REQUESTS_IN_FLIGHT]
            answers = await asyncio.gather(*map(attempt, group))
            for task, answer in zip(group, answers, strict=True):
                if isinstance(answer, Error):
                    changes.refused[task.id] = answer
                else:
                    (changes.changed if answer else changes.unchanged).append(task.id)
            if all(isinstance(answer, Error) and is_transient(answer) for answer in answers):
                outage = changes.refused[group[0].id]
    return changes
