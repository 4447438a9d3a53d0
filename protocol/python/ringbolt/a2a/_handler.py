"""The methods of A2A. They keep no state, so any copy can serve any request."""

import asyncio
import logging
import re
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing, contextmanager, suppress
from typing import NoReturn

from a2a.server.context import ServerCallContext
from a2a.server.request_handlers import RequestHandler
from a2a.types import a2a_pb2 as proto
from a2a.utils import errors as a2a
from a2a.utils.proto_utils import validate_proto_required_fields
from a2a.utils.task import (
    ListTasksCursor,
    decode_list_tasks_cursor,
    encode_list_tasks_cursor,
    validate_history_length,
    validate_page_size,
)
from google.protobuf.message import Message

from .. import aio, errors
from ..types import ListedState, TaskStatus
from . import _mapping as mapping
from ._settings import Signals
from ._viewer import Update, Viewer

LOG = logging.getLogger("ringbolt")

# A list is counted and sorted, so it reads this many of the latest tasks for each page.
LISTED_MAX = 10_000
REQUESTS_IN_FLIGHT = 64
PAGE_TASKS = 50
PAGE_BYTES = 16 << 20
LISTED_STATES: dict[int, ListedState] = {
    proto.TASK_STATE_SUBMITTED: "submitted",
    proto.TASK_STATE_WORKING: "working",
    proto.TASK_STATE_INPUT_REQUIRED: "suspended",
    proto.TASK_STATE_COMPLETED: "completed",
    proto.TASK_STATE_FAILED: "failed",
    proto.TASK_STATE_REJECTED: "failed",
    proto.TASK_STATE_CANCELED: "canceled",
}
TRACE_HEADERS = ("traceparent", "tracestate")
# How long an answer is repeated through an election, and the pause between attempts.
ANSWER_SECONDS = 15
RETRY_SECONDS = 0.2


class Handler(RequestHandler):
    def __init__(self, bus: aio.Client, capability: str, signals: Signals) -> None:
        self._bus = bus
        self._capability = capability
        self._signals = signals
        # Gets the error once the client has stopped reconnecting.
        self.closure: asyncio.Future[errors.Error] = asyncio.get_running_loop().create_future()

    async def on_message_send(
        self, params: proto.SendMessageRequest, context: ServerCallContext
    ) -> proto.Task:
        with self._serving(params):
            task = await self._deliver(params, context)
            is_immediate = params.configuration.return_immediately
            return await Viewer(
                task, await (task.status() if is_immediate else task.wait_for_signal())
            ).snapshot()

    async def on_message_send_stream(
        self, params: proto.SendMessageRequest, context: ServerCallContext
    ) -> AsyncGenerator[proto.Task | Update]:
        with self._serving(params):
            task = await self._deliver(params, context)
            async with aclosing(Viewer(task, await task.status()).follow()) as events:
                async for event in events:
                    yield event

    async def on_subscribe_to_task(
        self, params: proto.SubscribeToTaskRequest, context: ServerCallContext
    ) -> AsyncGenerator[proto.Task | Update]:
        with self._serving(params):
            task, status = await self._find(params.id)
            if mapping.has_ended(status):
                raise a2a.UnsupportedOperationError("the task has ended; read it with GetTask")
            async with aclosing(Viewer(task, status).follow(past_questions=True)) as events:
                async for event in events:
                    yield event

    async def on_get_task(self, params: proto.GetTaskRequest, context: ServerCallContext) -> proto.Task:
        with self._serving(params):
            validate_history_length(params)
            return await Viewer(*await self._find(params.id)).snapshot()

    async def on_cancel_task(self, params: proto.CancelTaskRequest, context: ServerCallContext) -> proto.Task:
        with self._serving(params):
            task, _ = await self._find(params.id)
            status = await task.cancel()
            if status.state != "canceled":
                raise a2a.TaskNotCancelableError(f"the task has already {status.state}")
            return await Viewer(task, status).snapshot()

    async def on_list_tasks(
        self, params: proto.ListTasksRequest, context: ServerCallContext
    ) -> proto.ListTasksResponse:
        with self._serving(params):
            size = params.page_size if params.HasField("page_size") else PAGE_TASKS
            validate_page_size(size)
            validate_history_length(params)
            after = decode_list_tasks_cursor(params.page_token)
            if params.page_token and after is None:
                raise a2a.InvalidParamsError("pageToken must be the nextPageToken of an earlier page")
            found = await self._select(params)
            rest = [
                status for status in found if after is None or _place(status).sort_key() < after.sort_key()
            ]
            page = proto.ListTasksResponse(page_size=size, total_size=len(found))
            page_bytes = 0
            for index, status in enumerate(rest):
                if index == size or page_bytes > PAGE_BYTES:
                    page.next_page_token = encode_list_tasks_cursor(_place(rest[index - 1]))
                    break
                task = mapping.task_of(status)
                if params.include_artifacts:
                    with suppress(errors.NotFoundError):
                        task = await Viewer(*await self._find(status.id)).snapshot()
                page_bytes += task.ByteSize()
                page.tasks.append(task)
            return page

    async def on_get_extended_agent_card(self, params: object, context: ServerCallContext) -> NoReturn:
        raise a2a.UnsupportedOperationError("the agent has no extended card")

    async def _refuse_push(self, params: object, context: ServerCallContext) -> NoReturn:
        raise a2a.PushNotificationNotSupportedError

    on_create_task_push_notification_config = _refuse_push
    on_get_task_push_notification_config = _refuse_push
    on_list_task_push_notification_configs = _refuse_push
    on_delete_task_push_notification_config = _refuse_push

    @contextmanager
    def _serving(self, params: Message) -> Iterator[None]:
        """Checks what all requests share, and turns errors into those of A2A."""
        try:
            validate_proto_required_fields(params)
            if getattr(params, "tenant", ""):
                raise a2a.InvalidParamsError("the agent's card declares no tenant")
            yield
        except a2a.A2AError:
            raise
        except errors.NotFoundError:
            raise a2a.TaskNotFoundError from None
        except errors.InvalidError as error:
            raise a2a.InvalidParamsError(str(error)) from None
        except Exception as error:
            LOG.error("a request has failed: %r", error, exc_info=not isinstance(error, errors.Error))
            is_final = isinstance(error, errors.ClosedError | errors.ConnectError | errors.UnauthorizedError)
            if is_final and not self.closure.done():
                self.closure.set_result(errors.ClosedError(f"the connection to ringbolt has ended: {error}"))
            raise a2a.InternalError("the agent cannot serve the request now; it is safe to repeat") from None

    async def _find(self, id: str) -> tuple[aio.Task, TaskStatus]:
        if mapping.context_of(id):
            with suppress(errors.InvalidError):
                task = await self._bus.tasks.get(id, capability=self._capability)
                if mapping.is_visible(status := await task.status()):
                    return task, status
        raise a2a.TaskNotFoundError

    async def _select(self, params: proto.ListTasksRequest) -> list[TaskStatus]:
        state = LISTED_STATES.get(params.status)
        listed = [
            status
            for status in await self._bus.tasks.list_tasks(
                LISTED_MAX, capability=self._capability, state=state
            )
            if mapping.is_visible(status) and params.context_id in ("", mapping.context_of(status.id))
        ]
        found = [
            status
            for status in await self._with_attempts(listed)
            if params.status in (proto.TASK_STATE_UNSPECIFIED, mapping.state_of(status))
            and mapping.millis_of(status) >= params.status_timestamp_after.ToMilliseconds()
        ]
        return sorted(found, key=lambda status: _place(status).sort_key(), reverse=True)

    async def _with_attempts(self, listed: list[TaskStatus]) -> list[TaskStatus]:
        """A list omits the attempts, whose times are the only sign of a working task's last update."""

        async def read(status: TaskStatus) -> TaskStatus:
            with suppress(a2a.TaskNotFoundError, errors.NotFoundError):
                _, status = await self._find(status.id)
            return status

        found = [status for status in listed if status.state != "working"]
        working = [status for status in listed if status.state == "working"]
        for start in range(0, len(working), REQUESTS_IN_FLIGHT):
            found += await asyncio.gather(*map(read, working[start : start + REQUESTS_IN_FLIGHT]))
        return found

    async def _deliver(self, params: proto.SendMessageRequest, context: ServerCallContext) -> aio.Task:
        """Starts a task with the message, or answers the task that it names."""
        message = params.message
        validate_history_length(params.configuration)
        if params.configuration.HasField("task_push_notification_config"):
            raise a2a.PushNotificationNotSupportedError
        if message.role != proto.ROLE_USER:
            raise a2a.InvalidParamsError("the message's role must be ROLE_USER")
        data, media_type = mapping.content_of(message)
        if message.task_id:
            question = mapping.named_question(message)
            task, status = await self._find(message.task_id)
            if message.context_id not in ("", mapping.context_of(task.id)):
                raise a2a.InvalidParamsError("the task belongs to another contextId")
            id = mapping.message_digest(self._capability, message, *([question] if question else []))
            await self._answer(status, question, id, data)
            return task
        id = mapping.new_task_id(self._capability, params)
        headers = {name: text for name, text in context.state["headers"].items() if name in TRACE_HEADERS}
        headers |= {"Content-Type": media_type, "A2A-Request": mapping.envelope(params, id)}
        return await self._bus.tasks.submit(self._capability, data, id=id, headers=headers)

    async def _answer(self, status: TaskStatus, question: str | None, id: str, data: bytes) -> None:
        """Answers the named question, or in a conversation the open one. Nothing is kept for a later one."""
        awaited = mapping.awaited_signal(status)
        name = "signal" if awaited is None or awaited == "*" else awaited
        is_allowed = self._signals.allows(name)
        open_question = mapping.open_question(status)
        is_stale = question not in (None, open_question)
        token = question or (open_question if self._signals.is_conversation(name) else None)
        headers = {
            "Task-Id": _encode(status.id),
            "Task-Signal": _encode(name),
            "Task-Signal-Id": id,
            # No signal starts step 1, so the server then accepts only the repeat of an earlier answer.
            "Task-Step": str(status.step if token and is_allowed and not is_stale else 1),
        }
        if token:
            headers["Task-Question"] = _encode(token)
        if token and not question:
            # The repeat of this message would come with the token of the next question.
            headers["Task-Signal-Id-Scope"] = "task"
        subject = f"$TASKAPI.signal.{self._capability}"
        async with asyncio.timeout(ANSWER_SECONDS):
            while True:
                with suppress(errors.NoRespondersError, errors.TimedOutError, errors.UncertainError):
                    answer = await self._bus.request(subject, data, ANSWER_SECONDS / 3, headers=headers)
                    if answer.status not in (409, 429, 503):
                        break
                await asyncio.sleep(RETRY_SECONDS)
        match answer.status:
            case 404:
                raise a2a.TaskNotFoundError
            case 412 if awaited and not is_allowed and not is_stale:
                raise a2a.UnsupportedOperationError("the task waits for a signal that callers may not send")
            case 412 if awaited and not token:
                raise a2a.InvalidParamsError(
                    f"an answer must repeat the metadata {mapping.QUESTION} of the task's status message"
                )
            case 412 if token:
                raise a2a.UnsupportedOperationError("the question is no longer open; read the task again")
            case 412:
                raise a2a.UnsupportedOperationError("the task is not waiting for input")
            case 400:
                raise a2a.InvalidParamsError(answer.data.decode(errors="replace"))
            case int(code):
                raise errors.ApiError(answer.data.decode(errors="replace"), code)


def _place(status: TaskStatus) -> ListTasksCursor:
    return ListTasksCursor(mapping.millis_of(status) * 1_000_000, status.id)


def _encode(text: str) -> str:
    return re.sub(rb"[^\w-]", lambda byte: b"%%%02X" % ord(byte[0]), text.encode()).decode()
