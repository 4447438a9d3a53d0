"""Checks arguments, and converts them to and from headers, for the portable wheel and the fake job."""

import math
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import get_args
from urllib.parse import quote

from ._requests import Submission
from .errors import InvalidError, UnsupportedError
from .types import Headers, Payload, Priority, Suspension

# A header whose value is None is left out.
Fields = Mapping[str, object]

NOTE_BYTES_MAX = 2048
REASON_CHARACTERS_MAX = 200
TOKEN_BYTES_MAX = 200
CAPABILITY = re.compile(r"(?=.{1,47}\Z)[\w-]+(\.[\w-]+){0,7}", re.ASCII)
CONTROL = re.compile("[\0-\x1f\x7f-\x9f]")
SUBJECT_TOKEN = re.compile(r"(?![*>]\Z)[^\0- \x7f.]+")
SUBJECT_BYTES_MAX = 1024
RESERVED_HEADERS = ("task-", "nats-", "ringbolt-")


def unsupported(feature: str) -> UnsupportedError:
    return UnsupportedError(
        f"{feature}: this needs the native extension of ringbolt, which runs on Linux; "
        "the portable wheel has tasks, agents, messages and buckets, and nats-py can use streams"
    )


def payload(data: Payload) -> bytes:
    if isinstance(data, bytes):
        return data
    return data.encode() if isinstance(data, str) else view_of(data).tobytes()


def view_of(data: bytes | bytearray | memoryview) -> memoryview:
    view = memoryview(data)
    # The names of a structure's fields stand between colons.
    if any("O" in codes for codes in view.format.split(":")[::2]):
        raise TypeError("an array of objects holds only their addresses; send it as a list")
    return view


def pairs(headers: Headers | None) -> list[tuple[str, str]]:
    found = list(headers.items() if isinstance(headers, Mapping) else headers or ())
    if not all(isinstance(name, str) and isinstance(value, str) for name, value in found):
        raise TypeError("the names and values of headers must be of type str")
    return found


def encode(text: str) -> str:
    return quote(text, safe="").replace(".", "%2E").replace("~", "%7E")


def one_line(reason: str) -> str:
    return CONTROL.sub(" ", reason[:REASON_CHARACTERS_MAX])


def check_text(kind: str, text: str) -> str:
    if not isinstance(text, str):
        raise TypeError(f"task {kind} must be a str, not {type(text).__name__}")
    if not text or CONTROL.search(text):
        raise InvalidError(f"task {kind} {text!r} is empty or has a control character")
    return text


def check_length(kind: str, encoded: str, bytes_max: int = TOKEN_BYTES_MAX) -> str:
    if len(encoded) > bytes_max:
        raise InvalidError(
            f"a task {kind} has at most {bytes_max} bytes, where each byte other than an ASCII letter, "
            f"a digit, - or _ counts three times; this one has {len(encoded)}"
        )
    return encoded


def token(kind: str, text: str | None) -> str | None:
    """Encodes an id, a key or a name."""
    return None if text is None else check_length(kind, encode(check_text(kind, text)))


def check_capability(capability: str) -> str:
    if not CAPABILITY.fullmatch(capability):
        raise InvalidError(
            f"capability {capability!r} must be up to 8 words of ASCII letters, digits, - and _, "
            "joined by dots, and have at most 47 bytes"
        )
    return capability


def check_subject(subject: str) -> str:
    if len(subject.encode()) > SUBJECT_BYTES_MAX or not all(map(SUBJECT_TOKEN.fullmatch, subject.split("."))):
        raise InvalidError(f"subject {subject!r} is too long, or has an empty token, a space or a wildcard")
    return subject


def check_pattern(pattern: str) -> str:
    *tokens, last = pattern.split(".")
    literal = [*("_" if token == "*" else token for token in tokens), "_" if last in ("*", ">") else last]
    if len(pattern.encode()) > SUBJECT_BYTES_MAX or not all(map(SUBJECT_TOKEN.fullmatch, literal)):
        raise InvalidError(f"pattern {pattern!r} is too long, or has an empty token, a space or an inner >")
    return pattern


def check_subject_token(kind: str, text: str) -> str:
    if not SUBJECT_TOKEN.fullmatch(text):
        raise InvalidError(f"{kind} {text!r} must be one token of a subject")
    return check_subject(text)


def count(name: str, value: int | None, least: int = 0, most: int = 2**63 - 1) -> int | None:
    if value is not None and not (type(value) is int and least <= value <= most):
        raise InvalidError(f"{name} must be a whole number from {least} to {most}, not {value!r}")
    return value


def choice(name: str, value: str | None, literal: object) -> str | None:
    if value is not None and value not in get_args(literal):
        raise InvalidError(f"{name} must be one of {', '.join(get_args(literal))}, not {value!r}")
    return value


def check_timeout(seconds: float | None) -> float | None:
    if seconds is not None and not seconds >= 0:
        raise InvalidError(f"timeout must be 0 or more seconds, not {seconds}")
    return seconds


def millis(seconds: float | None, least: int = 0) -> str | None:
    return None if seconds is None else f"{max(least, math.ceil(seconds * 1000))}ms"


def parse_millis(text: str | None) -> float | None:
    return int(text.removesuffix("ms")) / 1000 if text else None


def format_time(time: float | None) -> str | None:
    return None if time is None else datetime.fromtimestamp(time, UTC).isoformat()


def parse_time(text: str | None) -> float | None:
    try:
        return datetime.fromisoformat(text).timestamp() if text else None
    except ValueError:
        return None


def submission_fields(options: Submission) -> Fields:
    for name, _ in pairs(options.headers):
        if name.lower().startswith(RESERVED_HEADERS):
            raise InvalidError(f"a task's header must not start with Task-, Nats- or Ringbolt-: {name}")
    if options.delay is not None and options.start is not None:
        raise InvalidError("a task takes either a delay or a start")
    priority = choice("priority", options.priority, Priority)
    return {
        "Task-Key": token("key", options.key),
        "Task-Tenant": token("tenant", options.tenant),
        "Task-Deadline": millis(options.deadline),
        "Task-Timeout": millis(options.attempt_timeout),
        "Task-Delay": millis(options.delay or None),
        "Task-Start": format_time(options.start_time),
        "Ringbolt-Priority": None if priority == "normal" else priority,
    }


def suspension_fields(wake: Suspension) -> Fields:
    if not wake.children and (wake.signal, wake.timeout, wake.until) == (None, None, None):
        raise InvalidError("a suspension must wait for a signal, children or a time")
    if wake.timeout is not None and wake.until is not None:
        raise InvalidError("a suspension takes either a timeout or a time to wait until")
    if wake.signal is not None and wake.note == "":
        raise InvalidError("the note of a question must not be empty")
    return {
        "Task-Suspend": "true",
        "Task-Signal": "*" if wake.signal == "*" else token("signal", wake.signal),
        "Task-Children": "true" if wake.children else None,
        "Task-Delay": millis(wake.timeout, 1),
        "Task-Start": format_time(wake.until),
        "Task-Note": check_length("note", encode(wake.note), NOTE_BYTES_MAX) if wake.note else None,
    }
