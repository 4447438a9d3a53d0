"""Reads the stream of a bucket in order, through a temporary consumer that is replaced after any gap.

It sends the same requests as the reader of the Rust client, so one set of permissions serves both wheels.
The ordered consumer of nats-py would need others, and would not outlast its connection.
"""

import asyncio
import base64
import json
import re
import secrets
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple

from .._fields import Fields
from ..errors import ApiError, Error, SlowConsumerError, UncertainError
from .link import ATTEMPT_SECONDS, Link, within
from .message import Message
from .records import Document
from .requests import RETRY_SECONDS, api_error, call, checked, is_transient
from .session import Session
from .sources import Follower

LOCAL_API = "$JS.API"
PULL_MESSAGES = 512
# A longer wait is split into several pulls, so that a pull that was lost with its leader is noticed.
PULL_SECONDS = 2
# Room for a message's subjects, which count towards the size of a pull.
OVERHEAD_BYTES = 8 << 10
# JetStream's error code.
NO_MESSAGE = 10037


class Entry(Message):
    """A stored message of a bucket. Its subject is the key, and its sequence is the revision."""

    def __init__(self, message: Message, subject: str, sequence: int, stored_ns: int) -> None:
        super().__init__(subject.split(".", 2)[-1], "", message.data, None)
        self.sequence = sequence
        self.stored_ns = stored_ns
        match message.headers.get("KV-Operation"), message.headers.get("Nats-Marker-Reason"):
            case ("DEL", _) | (None, "Remove"):
                self._operation = "delete"
            case ("PURGE", _) | (None, str()):
                self._operation = "purge"
            case _:
                self._operation = "put"


class Stream(NamedTuple):
    link: Link
    # The prefix of the JetStream API, which depends on the domain.
    api: str
    name: str

    async def info(self) -> Document:
        return await call(self.link, f"{self.api}.STREAM.INFO.{self.name}")

    async def get(self, selection: Fields) -> Entry | None:
        try:
            found = (await call(self.link, f"{self.api}.STREAM.MSG.GET.{self.name}", selection))["message"]
        except ApiError as error:
            if error.error_code == NO_MESSAGE:
                return None
            raise
        data, block = (base64.b64decode(found.get(part) or "") for part in ("data", "hdrs"))
        return Entry(Message("", "", data, block), found["subject"], found["seq"], unix_nanos(found["time"]))


class Pull(NamedTuple):
    session: Session
    # Unique, to tell its status from that of an earlier pull.
    reply: str
    # The consumer's count of deliveries at which the pull is complete.
    end: int
    # When the pull counts as lost, on the clock of the loop.
    deadline: float


class Reader(Follower):
    """Yields each entry once. It starts with all stored ones, or with a listing of the latest of each key."""

    def __init__(self, stream: Stream, pattern: str, *, lists: bool, headers_only: bool = False) -> None:
        self._inbox = f"{stream.link.options.inbox_prefix}.{secrets.token_hex(11)}"
        super().__init__(stream.link, f"{self._inbox}.*")
        self._stream = stream
        self._pattern = pattern
        self._headers_only = headers_only
        self._consumer: str | None = None
        self._delivered = 0
        self._pull: Pull | None = None
        # Tells the stream from a later one of the same name.
        self._created: str | None = None
        # The sequence after which a new consumer starts. None during a listing, which starts over instead,
        # because resuming at a sequence would return superseded entries.
        self._position: int | None = None if lists else 0
        # The stream's last sequence at the start. Every later message is a change.
        self._listing_end = 0
        self._is_repeated = False
        # The sequence and the time of the last entry that was returned.
        self._last = (0, 0)

    async def stop(self) -> None:
        self._discard()
        await super().stop()

    async def stored(self) -> AsyncIterator[Message]:
        """Yields entries until the reader has caught up."""
        while await within(self.link.options.request_timeout, self._has_stored()):
            yield self._ready.popleft()

    async def _has_stored(self) -> bool:
        while self.pending and not self._ready:
            await self._step()
        return bool(self._ready)

    async def _begin(self) -> None:
        info = await self._stream.info()
        self._created, self._listing_end = info.get("created"), info["state"]["last_seq"]
        self.pending = await self._create_consumer()

    async def _step(self) -> None:
        try:
            if self._consumer is None:
                await self._replace_consumer()
            elif message := await self._receive():
                self._accept(message)
        except Error as error:
            self._discard()
            if not (is_transient(error) or isinstance(error, SlowConsumerError)):
                raise
            await asyncio.sleep(RETRY_SECONDS)

    def _accept(self, message: Message) -> None:
        """Reads $JS.ACK.[DOMAIN.ACCOUNT.]STREAM.CONSUMER.DELIVERIES.SEQUENCE.DELIVERED.TIME.PENDING."""
        tokens = str(message.reply).split(".")
        consumer, _, *numbers = tokens[3:] if len(tokens) == 9 else tokens[5:11]
        if consumer != self._consumer:
            return
        sequence, delivered, stored_ns, pending = map(int, numbers)
        if delivered != self._delivered + 1:
            raise UncertainError("a message was lost")
        self._delivered, self.pending = delivered, pending
        is_listing = self._position is None
        if is_listing and self._is_repeated and sequence > self._listing_end:
            # A repeated listing has only the last of the changes to each key.
            self._position = self._listing_end
            self.pending += 1
            self._discard()
            return
        if not (is_listing and (self._is_repeated or (sequence < self._listing_end and pending))):
            self._position = sequence
        if sequence > self._last[0]:
            self._last = sequence, stored_ns
            self._ready.append(Entry(message, message.subject, sequence, stored_ns))

    async def _receive(self) -> Message | None:
        """Returns the next delivery, or None if something else has happened. Pulls if no pull is open."""
        if self._pull is None or self._pull.end == self._delivered:
            self._pull = await self._send_pull()
        pull = self._pull
        while not (messages := self._mailbox.pop(1)):
            if pull.session is not self.link.session:
                raise UncertainError("the connection has ended")
            await within(max(0, pull.deadline - self.link.loop.time()), self._mailbox.wait())
        [message] = messages
        if message.reply:
            return message
        if message.subject == pull.reply:
            self._pull = None
            await self._check_end(message)
        return None

    async def _check_end(self, status: Message) -> None:
        if status.status_text in ("Batch Completed", "Message Size Exceeds MaxBytes"):
            return
        if status.status not in (404, 408):
            checked(status)
        elif self.pending:
            # The pending messages may have been removed.
            info = await call(self.link, self._subject("INFO"))
            if info["delivered"]["consumer_seq"] != self._delivered:
                raise UncertainError("a message was lost")
            self.pending = info["num_pending"]

    async def _send_pull(self) -> Pull:
        link = self.link
        session = await link.connected()
        reply = f"{self._inbox}.{secrets.token_hex(4)}"
        share = int(min(link.options.receive_buffer_bytes, 1 << 30)) // 4
        bytes_max = max(share, link.info["max_payload"] + OVERHEAD_BYTES)
        body = {"batch": PULL_MESSAGES, "max_bytes": bytes_max, "expires": PULL_SECONDS * 10**9}
        # The two pings keep the errors of other commands apart.
        session.ping()
        session.send(self._subject("MSG.NEXT"), json.dumps(body).encode(), reply=reply)
        if error := await session.ping():
            raise error
        deadline = link.loop.time() + PULL_SECONDS + ATTEMPT_SECONDS
        return Pull(session, reply, self._delivered + PULL_MESSAGES, deadline)

    async def _create_consumer(self) -> int:
        """Returns how many messages it has to deliver."""
        name = secrets.token_hex(11)
        config = {
            "name": name,
            "filter_subject": self._pattern,
            "deliver_policy": "last_per_subject",
            "headers_only": self._headers_only,
            "ack_policy": "none",
            "inactive_threshold": 60 * 10**9,
            "mem_storage": True,
            "num_replicas": 1,
        }
        if self._position is not None:
            config |= {"deliver_policy": "by_start_sequence", "opt_start_seq": self._position + 1}
        subject = f"{self._stream.api}.CONSUMER.CREATE.{self._stream.name}.{name}"
        # Permissions can restrict a filter that is part of the subject, but a subject has no wildcards.
        if not re.search("[*>]", self._pattern):
            subject += f".{self._pattern}"
        info = await call(self.link, subject, {"stream_name": self._stream.name, "config": config})
        self._consumer, self._delivered = name, 0
        return int(info["num_pending"])

    async def _replace_consumer(self) -> None:
        pending = await self._create_consumer()
        # In this order, a consumer of a newer stream cannot go unnoticed.
        info = await self._stream.info()
        if info.get("created") != self._created:
            change = "deleted and created again"
        elif await self._is_restored(info):
            change = "restored to an older state"
        else:
            self.pending, self._is_repeated = pending, True
            return
        self._created, self._position, self._last = info.get("created"), 0, (0, 0)
        raise api_error(f"stream {self._stream.name} was {change}", 410)

    async def _is_restored(self, info: Document) -> bool:
        """A restored stream keeps its creation time, and gives the lost sequences to new messages."""
        sequence, stored_ns = self._last
        if info["state"]["last_seq"] < sequence:
            # Without a leader, the info may come from a replica that is behind.
            return "cluster" not in info or bool(info["cluster"].get("leader"))
        # A reader continues even if it has no permission to get messages.
        with suppress(Error):
            if sequence and (found := await within(ATTEMPT_SECONDS, self._find_since(sequence, stored_ns))):
                return found.sequence <= sequence and found.stored_ns > stored_ns
        return False

    async def _find_since(self, sequence: int, stored_ns: int) -> Entry | None:
        found = await self._stream.get({"seq": sequence})
        return found or await self._stream.get({"start_time": _format_nanos(stored_ns + 1)})

    def _subject(self, action: str) -> str:
        return f"{self._stream.api}.CONSUMER.{action}.{self._stream.name}.{self._consumer}"

    def _discard(self) -> None:
        if self._consumer and (session := self.link.session):
            session.send(self._subject("DELETE"), b"", reply=f"{self._inbox}.deleted")
        self._consumer = self._pull = None


def unix_nanos(text: str) -> int:
    """Reads an RFC 3339 time, of which datetime would keep only the microseconds."""
    fraction = re.search(r"\.(\d+)", text)
    seconds = int(datetime.fromisoformat(text).replace(microsecond=0).timestamp())
    return seconds * 10**9 + (int(fraction[1].ljust(9, "0")[:9]) if fraction else 0)


def _format_nanos(nanos: int) -> str:
    seconds, fraction = divmod(nanos, 10**9)
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}.{fraction:09}Z"
