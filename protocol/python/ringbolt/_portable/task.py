"""A stored task: its submission, status, result, output and updates."""

import asyncio
import codecs
import math
import re
import secrets
import weakref
from collections import deque
from dataclasses import replace
from typing import cast
from urllib.parse import unquote

from .._fields import Fields, check_text, check_timeout, millis, pairs, payload, submission_fields, token
from .._requests import Deletion, Submission
from ..errors import (
    Error,
    InvalidError,
    RefusedError,
    StaleAnswerError,
    TaskCanceledError,
    TaskFailedError,
    TimedOutError,
    UncertainError,
)
from ..types import (
    CutReason,
    Deleted,
    Inspection,
    OutputChunk,
    OutputCut,
    OutputEvent,
    OutputStart,
    Payload,
    Question,
    TaskState,
    TaskStatus,
    WaitsFor,
)
from . import records
from .deletion import delete
from .link import Link, Subscription, within
from .message import Message, ordinal
from .records import FINAL_STATES
from .requests import (
    PRECONDITION_FAILED,
    RETRY_SECONDS,
    Request,
    api_error,
    ask,
    has_status,
    is_transient,
    keep_asking,
    longest_wait,
    parse,
    persist,
)
from .runtime import operation
from .session import Receiver

# The state, attempt, report and step, and whether the task waits.
Update = tuple[TaskState, int, bytes | None, int, bool]

# A cursor within a character carries the start of it, so that a viewer who resumes there gets all of it.
CURSOR = re.compile(r"(?P<position>[^~]*)(~(?P<partial>([0-9a-f]{2}){1,3}))?")
# No task is retried this often.
NO_GENERATION = 2**32 - 1
# A slow watcher loses the oldest.
UPDATES_MAX = 4096
# A caller whose time is up should not wait much longer for the reason.
EXPLAIN_SECONDS = 1


def submission(
    verb: str, capability: str, data: Payload, options: Submission, more: Fields, wait: float | None = None
) -> Request:
    fields = {**submission_fields(options), **more}
    return Request(verb, capability, fields, payload(data), headers=pairs(options.headers), wait=wait)


def outcome(answer: Message) -> bytes | None:
    """The result in an answer to `call` or `wait`, or None if the task is unfinished."""
    match answer.headers.get("Task-State"):
        case "completed":
            return answer.data
        case "canceled":
            raise TaskCanceledError("the task was canceled")
        case "failed":
            reason = answer.headers.get("Ringbolt-Reason", "")
            error = answer.headers.get("Ringbolt-Error", "")
            raise TaskFailedError(f"the task failed ({reason})" + (error and f": {error}"), reason, error)
    return None


class Task:
    def __init__(self, link: Link, id: str | None, capability: str | None) -> None:
        self.link = link
        self._id = secrets.token_hex(12) if id is None else id
        self.token = token("id", self._id)
        # Reads name the capability only if the caller has, since permissions may require either form.
        self._scope = capability
        self._capability = capability
        self._existing_state: str | None = None
        # A read without the capability was refused, which the server logs each time.
        self._needs_scope = False

    def id(self) -> str:
        return self._id

    def existing_state(self) -> str | None:
        return self._existing_state

    def on_submitted(self, answer: Message) -> None:
        if "Task-Existed" in answer.headers:
            self._existing_state = answer.headers["Task-State"]

    def read(self, verb: str, fields: Fields, wait: float | None = None) -> Request:
        return Request(verb, self._scope, {"Task-Id": self.token, **fields}, wait=wait)

    async def change(self, verb: str, fields: Fields, data: bytes = b"") -> TaskStatus:
        if self._capability is None:
            raise api_error(f"the submission of task {self._id!r} has aged out", PRECONDITION_FAILED)
        request = Request(verb, self._capability, {"Task-Id": self.token, **fields}, data)
        return records.status(parse(await ask(self.link, request)))

    async def read_status(self) -> TaskStatus:
        status = records.status(parse(await ask(self.link, self.read("get", {}))))
        self._capability = self._capability or status.capability
        return status

    async def await_result(self, wait: float = math.inf) -> bytes:
        request = self.read("wait", {}, min(wait, longest_wait(self.link)))
        while True:
            if (result := outcome(await keep_asking(self.link, request))) is not None:
                return result

    status = operation(read_status)

    @operation
    async def waits_for(self) -> WaitsFor | None:
        deadline = self.link.loop.time() + EXPLAIN_SECONDS
        found = (await within(EXPLAIN_SECONDS, self.read_status())).waits_for
        if found and found.cause == "no_worker" and self._scope and not self._needs_scope:
            # The server names a similar capability only to a request without one.
            try:
                unscoped = Task(self.link, self._id, None).read_status()
                return (await within(deadline - self.link.loop.time(), unscoped)).waits_for or found
            except Error as error:
                self._needs_scope = isinstance(error, RefusedError)
        return found

    @operation
    async def result(self, timeout: float | None) -> bytes:
        return await within(
            check_timeout(timeout), self.await_result(math.inf if timeout is None else timeout)
        )

    @operation
    async def cancel(self) -> TaskStatus:
        return await (self.change("cancel", {}) if self._capability else self.read_status())

    @operation
    async def retry(self, deadline: float | None) -> TaskStatus:
        # A retry of another generation only returns the status, and needs no permission to read.
        probe = (
            self.change("retry", {"Task-Generation": NO_GENERATION}) if self._scope else self.read_status()
        )
        generation = (await probe).generation
        return await self.change("retry", {"Task-Generation": generation, "Task-Deadline": millis(deadline)})

    @operation
    async def signal(self, name: str, data: Payload, id: str | None) -> TaskStatus:
        fields = {
            "Task-Signal": token("signal", name),
            "Task-Signal-Id": token("signal's id", id) or secrets.token_hex(12),
        }
        return await self.change("signal", fields, payload(data))

    @operation
    async def question(self) -> Question | None:
        request = self.read("wait", {"Task-Until": "signal"}, longest_wait(self.link))
        while True:
            answer = await keep_asking(self.link, request)
            headers = answer.headers
            if headers.get("Task-State") in FINAL_STATES:
                return None
            if "Task-Question" in headers:
                note = unquote(headers.get("Task-Note", "")) or None
                signal = unquote(headers["Task-Signal"])
                return Question(headers["Task-Question"], signal, note, ordinal(answer, "Task-Step"))

    @operation
    async def answer(self, question: str, data: Payload, id: str | None) -> TaskStatus:
        fields = {
            "Task-Question": check_text("question", question),
            "Task-Signal-Id": token("signal's id", id) or secrets.token_hex(12),
        }
        try:
            return await self.change("signal", fields, payload(data))
        except Error as error:
            if has_status(error, PRECONDITION_FAILED):
                raise StaleAnswerError(f"the answer was not taken: {error}", PRECONDITION_FAILED) from None
            raise

    @operation
    async def inspect(self) -> Inspection:
        request = Request("inspect", self._capability, {"Task-Id": self.token})
        return records.inspection(parse(await ask(self.link, request)))

    @operation
    async def delete(self, deletion: Deletion) -> Deleted:
        return await delete(self.link, self._capability, {"Task-Id": self.token}, deletion)

    @operation
    async def wait_for_signal(self) -> TaskStatus:
        while True:
            await keep_asking(self.link, self.read("wait", {"Task-Until": "signal"}, longest_wait(self.link)))
            status = await persist(self.read_status)
            if status.state in FINAL_STATES or (status.waiting and status.waiting.signal):
                return status

    def output(self, cursor: str | None) -> "Output":
        return Output(self, cursor or "")

    @operation
    async def watch(self) -> "Watch":
        follower = Follower(self)
        await follower.start()
        return Watch(follower)


class Output:
    """Each request names a cursor, so repeating it loses or doubles nothing."""

    def __init__(self, task: Task, cursor: str) -> None:
        self.link = task.link
        self._task = task
        if not (parts := CURSOR.fullmatch(cursor)):
            raise InvalidError(f"{cursor!r} is not a cursor of a task's output")
        self._cursor = parts["position"]
        self._events: deque[OutputEvent] = deque()
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._decoder.setstate((bytes.fromhex(parts["partial"] or ""), 0))
        self._run: OutputStart | None = None
        self._follows_gap = False
        self._has_ended = False

    def try_next(self) -> OutputEvent | None:
        return self._events.popleft() if self._events else None

    @operation
    async def next(self, timeout: float | None) -> OutputEvent | None:
        check_timeout(timeout)
        deadline = math.inf if timeout is None else self.link.loop.time() + timeout
        is_at_end = False
        while not self._events and not self._has_ended:
            left = max(0, deadline - self.link.loop.time())
            if is_at_end and not left:
                raise TimedOutError("timed out")
            cursor = self._cursor
            request = self._task.read(
                "output", {"Task-Cursor": cursor or None}, min(left, longest_wait(self.link))
            )
            try:
                self._accept(await ask(self.link, request))
                # An empty answer may only have passed a gap.
                is_at_end = cursor == self._cursor
            except Error as error:
                if not is_transient(error):
                    raise
                if not left:
                    raise UncertainError(f"the server has not answered: {error}") from error
                is_at_end = False
                await asyncio.sleep(RETRY_SECONDS)
        return self.try_next()

    def _accept(self, answer: Message) -> None:
        headers = answer.headers
        base, _, skipped = self._cursor.partition("+")
        self._cursor = headers.get("Task-Cursor", self._cursor)
        self._has_ended = "Task-State" in headers
        cut = headers.get("Task-Cut")
        if "Task-Chunk" in headers:
            run = OutputStart(
                *(ordinal(answer, f"Task-{name}") for name in ("Generation", "Step", "Attempt"))
            )
            if headers["Task-Chunk"] == "0" or (self._follows_gap and run != self._run):
                self._events.append(replace(run, kept=int(headers.get("Task-Kept", 0))))
                self._decoder.reset()
            self._run = run
            self._follows_gap = False
        lengths = [int(text) for text in headers.get("Task-Lengths", "").split(",") if text]
        if rest := len(answer.data) - sum(lengths):
            lengths.append(rest)
        offset = 0
        for number, length in enumerate(lengths, 1):
            data = answer.data[offset : offset + length]
            offset += length
            # The answer's own cursor lies beyond its cut.
            is_last = number == len(lengths) and not cut
            cursor = self._cursor if is_last else f"{base}+{int(skipped or 0) + number}"
            text = self._decoder.decode(data)
            if partial := self._decoder.getstate()[0]:
                cursor += f"~{partial.hex()}"
            self._events.append(OutputChunk(data, cursor, text))
        if cut:
            self._events.append(OutputCut(cast(CutReason, cut)))
            self._decoder.reset()
            self._follows_gap |= cut == "expired"


class Follower:
    """Events carry reports and announce attempts. They can be lost, so a request waits for the end."""

    def __init__(self, task: Task) -> None:
        self.link = task.link
        self._task = task
        self._events = Subscription(
            task.link, Receiver(f"$TASK.event.{task.token}.>", self._receive, self._fail)
        )
        self._updates: deque[Update] = deque(maxlen=UPDATES_MAX)
        self._received: deque[Message] = deque(maxlen=UPDATES_MAX)
        self._changed = asyncio.Event()
        self._failure: Error | None = None
        self._is_outdated = True
        self._has_ended = False
        # The generation, the step, and whether the task waits.
        self._place = (0, 1, False)
        self._attempt = -1

    async def start(self) -> None:
        await self._events.start()
        self._ending = self.link.spawn(self._await_end())
        self.link.listeners.add(self._outdate)

    def stop(self) -> None:
        self._events.stop()
        self._ending.cancel()
        self.link.listeners.discard(self._outdate)

    async def next(self) -> Update | None:
        while not self._updates and not self._has_ended:
            if self._failure:
                raise self._failure
            if self._is_outdated:
                self._is_outdated = False
                self._take_status(await persist(self._task.read_status))
            elif self._received:
                self._take_event(self._received.popleft())
            else:
                self._changed.clear()
                await self._changed.wait()
        return self._updates.popleft() if self._updates else None

    async def _await_end(self) -> None:
        request = self._task.read("wait", {}, longest_wait(self.link))
        try:
            while True:
                answer = await keep_asking(self.link, request)
                self._outdate()
                # The task may be retried before its status is read.
                if answer.headers.get("Task-State") in FINAL_STATES:
                    await asyncio.sleep(request.wait)
        except Error as error:
            self._fail(error)

    def _outdate(self) -> None:
        self._is_outdated = True
        self._changed.set()

    def _fail(self, error: Error) -> None:
        self._failure = error
        self._changed.set()

    def _receive(self, event: Message) -> None:
        self._received.append(event)
        self._changed.set()

    def _take_status(self, status: TaskStatus) -> None:
        # The reports that have arrived go before the final state.
        while status.state in FINAL_STATES and self._received:
            self._take_event(self._received.popleft())
        place = status.generation, status.step, status.waiting is not None
        if place != self._place:
            self._place = place
            self._attempt = -1
        self._advance(status.state, status.attempt)

    def _take_event(self, event: Message) -> None:
        kind = event.subject.split(".")[3]
        text = event.headers.get("Task-Attempt", "")
        attempt = int(text[:20]) if text.isdecimal() else 0
        _, step, is_waiting = self._place
        # In later steps the event may belong to another, whose attempts have the same numbers.
        if kind in ("progress", "working") and step == 1 and not is_waiting:
            self._advance("working", attempt)
        elif kind in ("submitted", "working", "step", "final"):
            self._outdate()
        if kind == "progress":
            self._updates.append(("working", attempt, event.data, step, False))

    def _advance(self, state: TaskState, attempt: int) -> None:
        self._has_ended = state in FINAL_STATES
        if self._has_ended or attempt > self._attempt:
            self._attempt = attempt
            self._updates.append((state, attempt, None, *self._place[1:]))


class Watch:
    """Stops its follower when it is garbage-collected."""

    def __init__(self, follower: Follower) -> None:
        self.link = follower.link
        self._follower = follower
        weakref.finalize(self, self.link.call_soon, follower.stop)

    @operation
    async def next(self) -> Update | None:
        return await self._follower.next()
