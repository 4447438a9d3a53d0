"""Messages and their header blocks. nats-py would drop repeated headers, and mix the status with them."""

import re
from collections.abc import Iterable

from .._fields import Fields, parse_time
from ..errors import InvalidError

HEADER_NAME = re.compile("[!-9;-~]+")
# The native protocol has these as flags, so a program does not see them among the headers.
FLAGS = ("Ringbolt-Priority", "Ringbolt-Compression", "Ringbolt-Correlation-Id")
# An estimate of the memory that an empty message takes.
MESSAGE_BYTES = 512


class Message:
    """A received message. `headers` has the first value of each name, and `header_list` has all."""

    __slots__ = ("_flags", "data", "header_list", "headers", "reply", "status", "status_text", "subject")

    # Only messages of streams and of the native protocol have these.
    timestamp_ns = sequence = stored_ns = deliveries = pending = 0
    _operation = "put"

    def __init__(self, subject: str, reply: str, data: bytes, block: bytes | None) -> None:
        self.subject = subject
        self.reply = reply or None
        self.data = data
        self.status: int | None = None
        self.status_text: str | None = None
        self.header_list: list[tuple[str, str]] = []
        self.headers: dict[str, str] = {}
        self._flags: dict[str, str] = {}
        if block:
            self._read_headers(block)

    @property
    def priority(self) -> str:
        return self._flags.get("Ringbolt-Priority", "normal")

    @property
    def compression(self) -> str:
        return self._flags.get("Ringbolt-Compression", "none")

    @property
    def correlation_id(self) -> int:
        text = self._flags.get("Ringbolt-Correlation-Id", "")
        return int(text) if text.isdecimal() and len(text) <= 20 else 0

    @property
    def deadline(self) -> float | None:
        return parse_time(self.headers.get("Ringbolt-Deadline"))

    def __repr__(self) -> str:
        return f"<Message on {self.subject!r}, {len(self.data)} bytes>"

    def _read_headers(self, block: bytes) -> None:
        first, *lines = block.decode(errors="replace").split("\r\n")
        status = first.removeprefix("NATS/1.0 ")
        if status[:3].isdecimal():
            self.status = int(status[:3])
            self.status_text = status[3:].strip()
        for line in lines:
            name, colon, value = line.partition(":")
            if name in FLAGS:
                self._flags.setdefault(name, value.strip(" \t"))
            elif colon:
                self.header_list.append((name, value.strip(" \t")))
        self.headers.update(reversed(self.header_list))


def ordinal(message: Message, header: str) -> int:
    """Reads a number that the server omits if it is 1."""
    return int(message.headers.get(header, 1))


def header_block(fields: Fields, more: Iterable[tuple[str, str]] = ()) -> bytes:
    lines = []
    for name, value in [*fields.items(), *more]:
        if value is None:
            continue
        line = f"{name}: {value}"
        if not HEADER_NAME.fullmatch(name) or "\r" in line or "\n" in line:
            raise InvalidError(f"header {name!r} has an invalid name, or a line break in its value")
        lines.append(line)
    return "\r\n".join(["NATS/1.0", *lines, "\r\n"]).encode() if lines else b""
