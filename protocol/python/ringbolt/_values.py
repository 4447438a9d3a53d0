"""Converts the inputs, results, states, signals and times of tasks. It does not need the extension module."""

import dataclasses
import json
import math
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from time import time as now
from typing import Any, SupportsFloat, cast

from .errors import _CENTURY, CodecError, InvalidError

# How long an interrupted program keeps its connection, so that cancelled handlers can hand their jobs back.
HANDLER_STOP_SECONDS = 5.0

_YEAR = _CENTURY / 100
_NUMPY_KINDS: dict[str, type] = {"b": bool, "i": int, "u": int, "f": float}


@dataclasses.dataclass(frozen=True, slots=True)
class Json:
    """Sends a value as JSON even if it is a str, None or a number of NumPy."""

    value: object


def encode(value: object) -> bytes | str | memoryview:
    """Leaves a payload as it is, makes None empty, and encodes everything else as JSON."""
    if isinstance(value, bytes | str):
        return value
    if value is None:
        return b""
    with suppress(TypeError):
        return memoryview(cast(bytes, value))
    try:
        # A lone surrogate, as of a text that JavaScript has cut, has no form in UTF-8 but an escape in JSON.
        return _ENCODER.encode(value).encode(errors="backslashreplace")
    except (ValueError, RecursionError) as error:
        raise InvalidError(f"the value has no form in JSON: {error}") from error


def decode(name: str, data: bytes | None) -> Any:
    """Parses JSON. No data is None."""
    try:
        return json.loads(data) if data else None
    except (ValueError, RecursionError) as error:
        raise CodecError(f"the {name} is not JSON: {error}") from error


def unix_time(name: str, time: datetime | float | None) -> float | None:
    """Rejects a duration given by mistake, which would be a time long past."""
    if isinstance(time, datetime):
        time = time.timestamp()
    if time is not None and not 1e9 <= time < 1e10:
        raise InvalidError(f"{name} must be a datetime or a time like those of time.time(), not {time}")
    return time


def duration(name: str, seconds: float | None) -> float | None:
    """Rejects what the server cannot wait for, and a time of the clock given by mistake."""
    if seconds is None:
        return None
    if not isinstance(seconds, SupportsFloat):
        raise TypeError(f"{name} must be a number of seconds, not {type(seconds).__name__}")
    if not 0 <= seconds <= _CENTURY:
        raise InvalidError(f"{name} must be 0 or more seconds and at most 100 years, not {seconds}")
    if seconds > 10 * _YEAR and abs(float(seconds) - now()) < _YEAR:
        raise InvalidError(f"{name} must be seconds from now, not a time of the clock")
    return seconds


def lifetime(deadline: float | None) -> float | None:
    """Like duration(), for a deadline. Infinity asks for the longest."""
    return _CENTURY if deadline == math.inf else duration("deadline", deadline)


def flag(name: str, value: object) -> None:
    """Rejects a value such as "false", which would count as true."""
    if not isinstance(value, bool):
        raise TypeError(f"{name} must be True or False, not {value!r}")


def _scalar_type(value: Any) -> type | None:
    """The Python type for a number or boolean of NumPy."""
    if hasattr(type(value), "dtype") and getattr(value, "ndim", None) == 0:
        return _NUMPY_KINDS.get(getattr(value.dtype, "kind", ""))
    return None


def _members(value: Any) -> object:
    if isinstance(value, Json):
        return value.value
    if convert := _scalar_type(value):
        return convert(value)
    if isinstance(value, Mapping):
        return dict(value)
    if not isinstance(value, type):
        if hasattr(value, "model_dump"):
            return value.model_dump(mode="json", by_alias=True)
        if dataclasses.is_dataclass(value):
            return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    raise TypeError(f"a value of type {type(value).__name__} has no form in JSON")


_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_members)
