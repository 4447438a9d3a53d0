"""Typed messages, and the codec that compresses, checks and signs payloads. Both clients use them.

codec = Codec()
client.publish("images", codec.encode("images", Task(id="7", kind="resize", input=image)))
task = codec.decode(message.subject, message.data)
"""

import json
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, Literal, Self

from . import _native
from .errors import InvalidError
from .types import Compression, Payload

Status = Literal["succeeded", "failed", "cancelled", "unknown"]


@dataclass(frozen=True, slots=True)
class Task:
    """Work for an agent. This is a payload, unlike the stored ringbolt.Task."""

    _type: ClassVar[str] = "task"
    id: str = ""
    kind: str = ""
    input: bytes = b""
    capabilities: list[str] = field(default_factory=list)
    deadline_unix_millis: int | None = None
    """For the agent to observe. The server does not read it."""


@dataclass(frozen=True, slots=True)
class TaskResult:
    """The outcome of a Task."""

    _type: ClassVar[str] = "task_result"
    task_id: str = ""
    status: Status = "unknown"
    output: bytes = b""
    error: str | None = None
    duration_micros: int = 0


@dataclass(frozen=True, slots=True)
class Coordination:
    """One step of an exchange between agents, such as a vote or a barrier."""

    _type: ClassVar[str] = "coordination"
    sender: str = ""
    action: str = ""
    topic: str = ""
    round: int = 0
    participants: list[str] = field(default_factory=list)
    data: bytes = b""


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """An agent's periodic report."""

    _type: ClassVar[str] = "heartbeat"
    agent: str = ""
    sequence: int = 0
    load: float = 0.0
    """Must be finite, and is rounded to 32 bits."""
    active_tasks: int = 0
    sent_unix_millis: int = 0


@dataclass(frozen=True, slots=True)
class Json:
    """Any value that json.dumps() accepts, with finite floats and integers of up to 64 bits."""

    _type: ClassVar[str] = "json"
    value: Any

    @classmethod
    def _load(cls, text: str) -> Self:
        return cls(json.loads(text))

    def _dump(self) -> str:
        text = json.dumps(self.value, allow_nan=False)
        if re.search(r"\d{19}", text):
            json.loads(text, parse_int=_check_integer)
        return text


def _check_integer(digits: str) -> None:
    """The codec would round a larger integer to a float."""
    if not -(2**63) <= int(digits) < 2**64:
        raise InvalidError(f"the integer {digits} exceeds 64 bits; send it as text")


@dataclass(frozen=True, slots=True)
class Unknown:
    """A type from a newer schema. It cannot be encoded; forward the original payload instead."""

    _type: ClassVar[str] = "unknown"


@dataclass(frozen=True, slots=True)
class Batch:
    """Up to 65,536 messages that share one payload, checksum and signature."""

    _type: ClassVar[str] = "batch"
    messages: Sequence[Task | TaskResult | Coordination | Heartbeat | Json | Unknown]


TypedMessage = Task | TaskResult | Coordination | Heartbeat | Json | Unknown | Batch


@dataclass(frozen=True, slots=True)
class Opened:
    """The checked content of an envelope."""

    data: bytes
    compression: Compression
    signer: str | None
    """The verified public key, or None if the codec trusts no keys."""


class Codec:
    """Encodes and decodes payloads. Threads can share it.

    `bytes_max` limits the uncompressed size in both directions. `sign_with` is an NKey seed. With `trust`,
    one or more public NKeys, the codec rejects every payload that none of them has signed.
    """

    def __init__(
        self,
        *,
        compression: Compression | Literal["auto"] = "auto",
        bytes_max: int = 64 << 20,
        sign_with: str | None = None,
        trust: str | Iterable[str] | None = None,
    ) -> None:
        keys = [trust] if isinstance(trust, str) else list(trust or ())
        if trust is not None and not keys:
            raise InvalidError("trust has no keys; omit it to accept payloads without verifying them")
        if not 0 <= bytes_max < 2**32:
            raise InvalidError(f"bytes_max must be 0 or more and below 4 GiB, not {bytes_max}")
        self._codec = _native.Codec(compression, bytes_max, sign_with, keys)

    @property
    def public_key(self) -> str | None:
        """The key that receivers of this codec's signed payloads must trust."""
        return self._codec.public_key()

    def encode(self, subject: str, message: TypedMessage) -> bytes:
        """Returns the payload for a message. A signature is valid only for `subject`."""
        return self._codec.encode(subject, message)

    def decode(self, subject: str, payload: Payload) -> TypedMessage:
        """Also accepts plain JSON, unless the codec trusts keys. Raises CodecError for a bad payload."""
        return self._codec.decode(subject, payload)

    def seal(self, subject: str, data: Payload) -> bytes:
        """Like encode(), for bytes in any format."""
        return self._codec.seal(subject, data)

    def open(self, subject: str, payload: Payload) -> Opened:
        """Checks an envelope's checksum, size and signature, and then decompresses it."""
        return Opened(*self._codec.open(subject, payload))


def to_json(message: TypedMessage) -> bytes:
    """Encodes a message without an envelope, for peers that have no codec."""
    return _native.Codec.to_json(message)
