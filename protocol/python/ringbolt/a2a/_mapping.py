"""Converts ids, inputs, states and results between A2A and ringbolt."""

import hashlib
import json
import re
from collections.abc import Iterator
from contextlib import suppress

from a2a.types import a2a_pb2 as proto
from a2a.utils.errors import InvalidParamsError
from google.protobuf.json_format import MessageToDict, ParseDict

from ..types import TaskStatus

TEXT = "text/plain"
JSON = "application/json"
BINARY = "application/octet-stream"

# A2A has no field that says what a message answers, so a question and its answer have this metadata.
QUESTION = "ringbolt.question"

# A task's id holds its context, which therefore needs no other storage.
TASK_ID = re.compile(r"a2a-([0-9a-f]{32})(?:_(.+))?")
CONTEXT_BYTES_MAX = 160
# protobuf reads 100 levels of messages, and an object of JSON takes three.
DEPTH_MAX = 28
# From here on, protobuf's numbers lose digits.
INEXACT = 2**53


def digest(*values: object) -> str:
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()[:32]


def message_digest(capability: str, message: proto.Message, *extras: object) -> str:
    """A repeated message has the same digest in every copy. Two callers that both count from 1 do not."""
    context = "" if message.task_id else message.context_id
    parts = [MessageToDict(part) for part in message.parts]
    return digest(capability, context, message.message_id, parts, *extras)


def new_task_id(capability: str, request: proto.SendMessageRequest) -> str:
    message = request.message
    context = message.context_id
    if len(re.sub(rb"[^\w-]", b"%XX", context.encode())) > CONTEXT_BYTES_MAX or not context.isprintable():
        raise InvalidParamsError(
            f"contextId must be printable and have at most {CONTEXT_BYTES_MAX} bytes, "
            "where each byte other than an ASCII letter, a digit, - or _ counts three times"
        )
    # The worker sees these, and they may name the user. Without them, the id equals those that 0.4.0 stored.
    extras = [
        MessageToDict(request.metadata),
        MessageToDict(message.metadata),
        list(message.extensions),
        list(message.reference_task_ids),
    ]
    own = message_digest(capability, message, *(extras if any(extras) else []))
    return f"a2a-{own}" + (context and f"_{context}")


def context_of(task_id: str) -> str:
    """Empty unless A2A has made this id."""
    match = TASK_ID.fullmatch(task_id)
    return (match[2] or match[1]) if match else ""


def is_visible(status: TaskStatus) -> bool:
    return status.parent is None and bool(context_of(status.id))


def content_of(message: proto.Message) -> tuple[bytes, str]:
    """The input of a task or the data of a signal, and its media type."""
    kinds = [part.WhichOneof("content") for part in message.parts]
    if None in kinds:
        raise InvalidParamsError("each part needs one of text, data, raw and url")
    if set(kinds) == {"text"}:
        return "\n".join(part.text for part in message.parts).encode(), TEXT
    if kinds == ["raw"]:
        return message.parts[0].raw, BINARY
    parts = [MessageToDict(part) for part in message.parts]
    value = _with_integers(parts[0]["data"] if kinds == ["data"] else {"parts": parts})
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(), JSON


def envelope(request: proto.SendMessageRequest, task_id: str) -> str:
    """The request without the content of its parts, as the value of a header."""
    rest = proto.SendMessageRequest()
    rest.CopyFrom(request)
    rest.message.context_id = context_of(task_id)
    for part in rest.message.parts:
        part.ClearField(part.WhichOneof("content") or "text")
    return json.dumps(_with_integers(MessageToDict(rest)), separators=(",", ":"))


def has_ended(status: TaskStatus) -> bool:
    return status.state not in ("submitted", "working")


def awaited_signal(status: TaskStatus) -> str | None:
    return status.waiting.signal if status.waiting else None


def open_question(status: TaskStatus) -> str | None:
    return status.waiting.question if status.waiting else None


def named_question(message: proto.Message) -> str | None:
    if QUESTION not in message.metadata:
        return None
    if question := message.metadata.fields[QUESTION].string_value:
        return question
    raise InvalidParamsError(f"the metadata {QUESTION} must be the string from the question's metadata")


def is_settled(status: TaskStatus) -> bool:
    """Whether the task has ended or needs input."""
    return has_ended(status) or awaited_signal(status) is not None


def state_of(status: TaskStatus) -> proto.TaskState:
    match status.state:
        case "submitted":
            return proto.TASK_STATE_SUBMITTED
        case "working":
            return proto.TASK_STATE_INPUT_REQUIRED if awaited_signal(status) else proto.TASK_STATE_WORKING
        case "completed":
            return proto.TASK_STATE_COMPLETED
        case "failed":
            return proto.TASK_STATE_REJECTED if status.reason == "rejected" else proto.TASK_STATE_FAILED
        case "canceled":
            return proto.TASK_STATE_CANCELED


def millis_of(status: TaskStatus) -> int:
    """The time of the last update. For a suspension stored without a time, its attempt's start counts."""
    starts = (attempt.time or 0 for attempt in status.attempts)
    suspended = status.waiting.since if status.waiting else None
    return round((status.finished or max([status.submitted or 0, suspended or 0, *starts])) * 1000)


def status_of(status: TaskStatus) -> proto.TaskStatus:
    converted = proto.TaskStatus(state=state_of(status))
    converted.timestamp.FromMilliseconds(millis_of(status))
    text = status.waiting.note if status.waiting else None
    if awaited_signal(status):
        # The message carries the question's token, so a question without a note needs one too.
        text = text or "The task needs input."
    elif status.state == "failed":
        # Only a rejection is written for the caller. The text of an exception may hold secrets.
        text = status.error if status.reason == "rejected" else f"The task has failed ({status.reason})."
    if text:
        message = proto.Message(
            message_id=digest(status.id, status.generation, status.step, status.state),
            task_id=status.id,
            context_id=context_of(status.id),
            role=proto.ROLE_AGENT,
            parts=[proto.Part(text=text)],
        )
        if question := open_question(status):
            message.metadata[QUESTION] = question
        converted.message.CopyFrom(message)
    return converted


def task_of(status: TaskStatus) -> proto.Task:
    return proto.Task(id=status.id, context_id=context_of(status.id), status=status_of(status))


def result_artifact(result: bytes) -> proto.Artifact:
    return proto.Artifact(artifact_id="result", name="result", parts=[_result_part(result)])


def levels(document: object) -> Iterator[list[object]]:
    """Yields the names and values of parsed JSON, for one depth after the other."""
    level = [document]
    while level:
        yield level
        below: list[object] = []
        for value in level:
            if isinstance(value, list | dict):
                below += value
            if isinstance(value, dict):
                below += value.values()
        level = below


def _result_part(result: bytes) -> proto.Part:
    try:
        text = result.decode()
    except UnicodeDecodeError:
        return proto.Part(raw=result, media_type=BINARY)
    with suppress(ValueError, RecursionError):
        if isinstance(document := json.loads(text), list | dict):
            _check_fits_protobuf(document)
            return ParseDict({"data": document}, proto.Part(media_type=JSON))
    return proto.Part(text=text, media_type=TEXT)


def _check_fits_protobuf(document: object) -> None:
    for depth, level in enumerate(levels(document)):
        for value in level:
            if depth > DEPTH_MAX or (isinstance(value, int | float) and not abs(value) < INEXACT):
                raise ValueError("the value is too deep or too large")
            if isinstance(value, str):
                value.encode()


def _with_integers(value: object) -> object:
    """protobuf turns 3 into 3.0, which a typed worker would refuse."""
    if isinstance(value, list):
        return [_with_integers(item) for item in value]
    if isinstance(value, dict):
        return {name: _with_integers(item) for name, item in sorted(value.items())}
    return int(value) if isinstance(value, float) and value.is_integer() and abs(value) < INEXACT else value
