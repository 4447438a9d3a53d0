"""The ids and options of children. All languages derive the same ids, so any worker can repeat an attempt."""

import hashlib
import json
import struct
from collections import Counter
from contextlib import suppress

from ._fields import TOKEN_BYTES_MAX, check_text, encode, pairs
from ._requests import Submission
from .errors import InvalidError
from .types import Priority

TRACE_HEADERS = ("traceparent", "tracestate", "baggage")
NEEDS_NAME = "give this child a name: an equal one was spawned before the last checkpoint"
# From here on, different integers can have one floating-point value.
INEXACT = 2**53
# The Rust client parses no deeper JSON.
DEPTH_MAX = 127


class ChildNames:
    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._before_checkpoint: set[str] = set()

    def next(self, capability: str, key: str | None, data: bytes) -> str | None:
        """Numbers equal children from 1. None if an attempt from the checkpoint would get another number."""
        digest = hashlib.sha256(f"{capability}\0{key or ''}\0".encode() + _canonical(data)).hexdigest()[:16]
        if digest in self._before_checkpoint:
            return None
        self._counts[digest] += 1
        return f"{digest}-{self._counts[digest]}"

    def on_checkpoint(self) -> None:
        self._before_checkpoint.update(self._counts)
        self._counts.clear()


def child_id(parent: str, step: int, name: str) -> str:
    id = f"{parent}-{step}-{check_text('name', name)}"
    return id if len(encode(id)) <= TOKEN_BYTES_MAX else hashlib.sha256(id.encode()).hexdigest()[:32]


def inherit(options: Submission, parent_headers: list[tuple[str, str]], priority: Priority) -> Submission:
    """Adds the parent's priority and trace context, unless the child has its own."""
    if options.id is not None:
        raise InvalidError("a child takes a name instead of an id")
    headers = pairs(options.headers)
    missing = set(TRACE_HEADERS) - {name.lower() for name, _ in headers}
    if "traceparent" in missing:
        headers += [(name, value) for name, value in parent_headers if name.lower() in missing]
    return options._replace(
        headers=headers, priority=priority if options.priority is None else options.priority
    )


def _canonical(data: bytes) -> bytes:
    """Gives a JSON object or array one spelling: members are sorted, and numbers are written as bits."""
    if data.startswith((b"{", b"[")):
        with suppress(ValueError, RecursionError):
            return _spell(json.loads(data.decode(), parse_int=float), 1).encode()
    return data


def _spell(value: object, depth: int) -> str:
    if isinstance(value, float):
        if not abs(value) < INEXACT:
            raise ValueError("the number is inexact")
        return f"#{int.from_bytes(struct.pack('>d', value))}"
    if not isinstance(value, list | dict):
        return json.dumps(value, ensure_ascii=False)
    if depth > DEPTH_MAX:
        raise ValueError("the value is too deep")
    if isinstance(value, list):
        return "[" + ",".join(_spell(item, depth + 1) for item in value) + "]"
    members = [f"{_spell(name, depth)}:{_spell(item, depth + 1)}" for name, item in value.items()]
    return "{" + ",".join(sorted(members, key=lambda member: member.encode("utf-16-be"))) + "}"
