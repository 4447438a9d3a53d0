"""Requests to the server's APIs, repeated across reconnects and elections."""

import asyncio
import json
import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Any, TypeVar

from .._fields import Fields, check_capability, millis
from ..errors import (
    ApiError,
    Error,
    InvalidError,
    NoRespondersError,
    NotFoundError,
    ProtocolError,
    RefusedError,
    TimedOutError,
    UncertainError,
    WrongRevisionError,
)
from .link import ATTEMPT_SECONDS, Link, within
from .message import Message, header_block

T = TypeVar("T")

RETRY_SECONDS = 0.1
RETRY_SECONDS_MAX = 1
NO_RESPONDERS_MAX = 5
# How long the server keeps a wait. A leaf node does not notify its clients when it loses its hub.
WAIT_SECONDS = 30
LEAF_WAIT_SECONDS = 5
READS = {"wait", "get", "inspect", "list", "output", "schedules"}

# The status of an answer about a run that is over.
GONE = 410
# The status of a change that does not fit the state of its task.
PRECONDITION_FAILED = 412
# JetStream's error codes.
NO_LEADER = 10008
ACCOUNT_LACKS_STREAMS = 10039
WRONG_REVISION = 10071
NOT_ENABLED = 10076
OFFLINE = 10118


class Request:
    """A request to $TASKAPI. The server may delay its answer for `wait` seconds."""

    def __init__(
        self,
        verb: str,
        capability: str | None,
        fields: Fields,
        data: bytes = b"",
        *,
        headers: Iterable[tuple[str, str]] = (),
        wait: float | None = None,
    ) -> None:
        self.subject = f"$TASKAPI.{verb}" + ("" if capability is None else f".{check_capability(capability)}")
        self.block = header_block({**fields, "Task-Wait": millis(wait, 1)}, headers)
        self.data = data
        self.wait = wait or 0
        self.is_write = verb not in READS
        self._lacks_capability = capability is None

    def name_in(self, refusal: RefusedError) -> RefusedError:
        """Adds the subject, and the remedy if the request could have named a capability."""
        text = str(refusal).removeprefix("refused: ")
        if not text.startswith("this user may not "):
            text = f"{self.subject}: {text}"
        elif not text.endswith(self.subject):
            # The right that is missing is that for the inbox.
            return refusal
        if self._lacks_capability:
            text += "; if the user's rights are for one capability, name it, as with capability="
        return RefusedError(f"refused: {text}", refusal.code)


def has_status(error: Exception, *codes: int) -> bool:
    return isinstance(error, ApiError) and error.code in codes


def is_unavailable(error: Error) -> bool:
    """Whether a retry may succeed, and the request certainly had no effect."""
    if isinstance(error, ApiError):
        return error.error_code == OFFLINE or (error.code == 503 and error.error_code in (0, NO_LEADER))
    return isinstance(error, NoRespondersError)


def is_transient(error: Error) -> bool:
    return isinstance(error, TimedOutError | UncertainError) or is_unavailable(error)


def has_streams(link: Link) -> bool:
    return "ringbolt" in link.info and bool(link.info.get("jetstream"))


def longest_wait(link: Link) -> float:
    return WAIT_SECONDS if has_streams(link) else LEAF_WAIT_SECONDS


def needs_streams() -> ApiError:
    text = "tasks need streams: start the server with --streams-directory, or restore its link to the hub"
    return api_error(text, 503, NOT_ENABLED)


def api_error(description: str, code: int, error_code: int = 0) -> ApiError:
    number = f"error {error_code}" if error_code else f"status {code}"
    kind = NotFoundError if code == 404 else WrongRevisionError if error_code == WRONG_REVISION else ApiError
    return kind(f"{description} ({number})", code, error_code)


def parse(answer: Message) -> dict[str, Any]:
    with suppress(ValueError):
        if isinstance(document := json.loads(answer.data), dict):
            return document
    raise ProtocolError("protocol error: the server's answer is not a JSON object")


def parse_answer(answer: Message) -> dict[str, Any]:
    """Like parse(), but raises the error that the document reports."""
    document = parse(answer)
    if refusal := document.get("error"):
        raise api_error(refusal["description"], refusal["code"], refusal.get("err_code", 0))
    return document


def checked(answer: Message) -> Message:
    """Raises the error that the status of an answer stands for."""
    status = answer.status
    if status is None or status < 400:
        return answer
    if status == 503 and not answer.data:
        if (code := answer.headers.get("Nats-Service-Error-Code", "")) in ("501", "502"):
            raise api_error(answer.headers.get("Nats-Service-Error", ""), int(code))
        raise NoRespondersError("no responders")
    error = parse(answer).get("error", {}) if answer.data else {}
    description = error.get("description", answer.status_text or "")
    match status:
        case 400 if not error.get("err_code"):
            raise InvalidError(description)
        case 403:
            raise RefusedError(f"refused: {description}", "NotPermitted")
        case 409:
            raise UncertainError("the outcome is uncertain: the leader has changed")
        case 422:
            raise api_error(description, 409)
        case 429 | 503:
            raise api_error(description, 503)
    raise api_error(description, error.get("code", status), error.get("err_code", 0))


async def ask(link: Link, request: Request, *, is_patient: bool = False) -> Message:
    """Repeats a request for up to the request timeout. If it is patient, sending it may take longer."""
    now = link.loop.time
    deadline = now() + link.options.request_timeout
    attempt_seconds = ATTEMPT_SECONDS
    delay = RETRY_SECONDS
    unanswered = 0
    may_be_applied = False
    while True:
        session = link.session or await within(deadline - now(), link.connected())
        try:
            timeout = request.wait + min(attempt_seconds, deadline - now())
            grace = math.inf if is_patient else deadline - now() - attempt_seconds
            answer = await session.exchange(request.subject, request.data, request.block, timeout, grace)
            checked(answer)
            link.has_task_answer = True
            return answer
        except Error as error:
            if not is_transient(error):
                if may_be_applied and not (
                    isinstance(error, InvalidError) or has_status(error, *range(400, 500))
                ):
                    raise UncertainError(
                        f"one attempt got no answer, and the next failed: {error}"
                    ) from error
                if isinstance(error, RefusedError):
                    raise request.name_in(error) from None
                raise
            failure = error
        if isinstance(failure, NoRespondersError):
            unanswered += 1
            if unanswered == NO_RESPONDERS_MAX and not link.has_task_answer:
                await _check_account(link)
            failure = api_error("the leader of stream TASKS is unreachable", 503)
        elif isinstance(failure, TimedOutError):
            attempt_seconds *= 2
        may_be_applied |= request.is_write and not is_unavailable(failure)
        if now() + delay >= deadline:
            raise TimedOutError("timed out") if may_be_applied else failure
        await asyncio.sleep(delay)
        delay = min(1.25 * delay, RETRY_SECONDS_MAX)


async def persist(action: Callable[[], Awaitable[T]]) -> T:
    """Repeats an action for as long as a retry can help."""
    while True:
        try:
            return await action()
        except Error as error:
            if not is_transient(error):
                raise
        await asyncio.sleep(RETRY_SECONDS)


async def keep_asking(link: Link, request: Request) -> Message:
    return await persist(lambda: ask(link, request, is_patient=True))


async def call(
    link: Link, subject: str, body: Fields | None = None, *, is_repeatable: bool = True
) -> dict[str, Any]:
    """Calls the JSON API of streams or of the registry."""
    members = {name: value for name, value in (body or {}).items() if value is not None}
    data = json.dumps(members).encode() if members else b""
    return await repeat(link, subject, data, b"", parse_answer, is_repeatable=is_repeatable)


async def repeat(
    link: Link, subject: str, data: bytes, block: bytes, read: Callable[[Message], T], *, is_repeatable: bool
) -> T:
    """Tries for up to the request timeout. Unless repeatable, only attempts without effect are repeated."""
    deadline = link.loop.time() + link.options.request_timeout
    attempt_seconds = ATTEMPT_SECONDS if is_repeatable else link.options.request_timeout
    unanswered = 0
    while True:
        try:
            timeout = max(0, min(attempt_seconds, deadline - link.loop.time()))
            return read(checked(await link.exchange(subject, data, block, timeout)))
        except Error as error:
            unanswered += isinstance(error, NoRespondersError)
            may_repeat = is_transient(error) if is_repeatable else is_unavailable(error)
            if (
                not may_repeat
                or unanswered > NO_RESPONDERS_MAX
                or link.loop.time() + RETRY_SECONDS > deadline
            ):
                raise
        attempt_seconds *= 2
        await asyncio.sleep(RETRY_SECONDS)


async def _check_account(link: Link) -> None:
    """Fails if requests have no responders because there are no streams."""
    if not has_streams(link):
        raise needs_streams()
    try:
        await within(ATTEMPT_SECONDS, call(link, "$JS.API.INFO"))
    except Error as error:
        if isinstance(error, ApiError) and error.error_code == ACCOUNT_LACKS_STREAMS:
            raise
