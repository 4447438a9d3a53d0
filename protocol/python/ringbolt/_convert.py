"""Converts options, documents and data to and from the forms that the extension module uses."""

import json
import math
import os
import traceback
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from ._fields import view_of
from .errors import Decline, Error, InvalidError, RateLimited, RejectTask, RetryTask
from .types import ConnectOptions, Payload, Readable

# The extension copies what it is given, so large data crosses in pieces of this size.
PIECE_BYTES = 1 << 20

# The exceptions by which a handler chooses its outcome. Of several in a group, the first kind counts.
VERDICTS = (RejectTask, RateLimited, Decline, RetryTask)

# The fields that JetStream counts in nanoseconds.
DURATIONS = {
    "ack_wait",
    "backoff",
    "duplicate_window",
    "idle_heartbeat",
    "inactive_threshold",
    "max_age",
    "max_expires",
    "priority_timeout",
    "subject_delete_marker_ttl",
}


def option_texts(options: ConnectOptions) -> Iterator[tuple[str, str]]:
    for name, value in options.items():
        if name not in ConnectOptions.__annotations__:
            raise TypeError(f"unexpected keyword argument {name!r}")
        if isinstance(value, str | bytes | os.PathLike):
            yield name, os.fsdecode(value)
        elif isinstance(value, int | float):
            yield name, json.dumps(value)
        elif value is not None:
            raise TypeError(f"{name} cannot be of type {type(value).__name__}")


def dump_config(config: Mapping[str, object]) -> str:
    return json.dumps(_scale(config, _nanoseconds))


def load_info(text: str) -> Any:
    """Parses the info of a stream or a consumer, or a list of them."""
    document = json.loads(text)
    for info in document if isinstance(document, list) else [document]:
        info["config"] = _scale(info["config"], lambda _, nanoseconds: nanoseconds / 1e9)
    return document


def pieces(data: Payload | Readable) -> Iterator[Payload]:
    """Splits a payload, or reads a file to its end."""
    if hasattr(data, "read"):
        while piece := data.read(PIECE_BYTES):
            yield piece
        if piece is None:
            raise InvalidError("the file is in non-blocking mode and has no data yet; use a blocking file")
        return
    view = view_of(data.encode() if isinstance(data, str) else data)
    view = view.cast("B") if view.c_contiguous and view.nbytes else memoryview(view.tobytes())
    for start in range(0, len(view), PIECE_BYTES):
        yield view[start : start + PIECE_BYTES].tobytes()


def printable(text: str) -> str:
    """Replaces lone surrogates, which have no form in UTF-8."""
    return text.encode(errors="replace").decode()


def text_of(error: BaseException) -> str:
    try:
        return printable(str(error))
    except Exception:  # noqa: BLE001
        return "an exception that has no text"


def describe(error: BaseException) -> str:
    return f"{type(error).__name__}: {text_of(error)}"


def stack(error: BaseException) -> str:
    """The traceback of an exception and of its causes."""
    return printable("".join(traceback.format_exception(error)).rstrip())


def causes(error: BaseException, until: tuple[type[Error], ...] = ()) -> list[BaseException]:
    """An exception, the ones that it was raised from, and the members of groups among them.

    It does not look behind an exception of the types `until`.
    """
    found, seen = [error], {id(error)}
    for own in found:
        members = own.exceptions if isinstance(own, BaseExceptionGroup) else ()
        for cause in () if isinstance(own, until) else (own.__cause__, *members):
            if cause is not None and id(cause) not in seen:
                seen.add(id(cause))
                found.append(cause)
    return found


def verdict_of(error: BaseException) -> BaseException | None:
    """The handler's choice, which a task group or a framework may have wrapped in its own exception."""
    found = causes(error, until=VERDICTS)
    if pauses := [own for own in found if isinstance(own, RateLimited)]:
        found.insert(0, max(pauses, key=lambda pause: pause.duration))
    return next((own for kind in VERDICTS for own in found if isinstance(own, kind)), None)


def failed_tasks(error: BaseException) -> list[str]:
    """The ids that an exception or its causes name. One that was merely being handled is no cause."""
    return [printable(id) for cause in causes(error) if isinstance(cause, Error) for id in cause._tasks if id]


def _nanoseconds(name: str, seconds: object) -> int:
    if not isinstance(seconds, int | float) or not 0 <= seconds < math.inf:
        raise InvalidError(f"{name} must be 0 or more seconds, not {seconds!r}")
    return round(seconds * 1_000_000_000)


def _scale(config: Mapping[str, Any], convert: Callable[[str, float], float]) -> dict[str, Any]:
    scaled = dict(config)
    for name, value in config.items():
        if name == "consumer_limits" and value:
            scaled[name] = _scale(value, convert)
        elif name in DURATIONS and isinstance(value, list | tuple):
            scaled[name] = [convert(name, item) for item in value]
        elif name in DURATIONS and value is not None:
            scaled[name] = convert(name, value)
    return scaled
