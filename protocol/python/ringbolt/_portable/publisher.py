"""Publishes messages, and finds out what became of them.

The NATS protocol confirms no publish, and its errors name none. So each message goes between two pings: the
second confirms it, and an error between their answers is its own. A message is never sent twice.
"""

import asyncio
from collections import deque
from functools import partial
from typing import NamedTuple

from ..errors import BufferFullError, Error, InvalidError, TimedOutError, UncertainError
from .link import LOG, Link, within
from .message import MESSAGE_BYTES
from .session import Session

# With this many bytes that the server has not confirmed, a publish waits.
SEND_BUFFER_BYTES = 8 << 20


class Outgoing(NamedTuple):
    subject: str
    data: bytes
    block: bytes
    reply: str = ""

    @property
    def size(self) -> int:
        return MESSAGE_BYTES + len(self.subject) + len(self.data) + len(self.block)


class Publisher:
    def __init__(self, link: Link) -> None:
        self._link = link
        # The messages that wait for a connection.
        self._unsent: deque[Outgoing] = deque()
        # Messages get their outcomes in order, so two counts say which have none yet.
        self._published = 0
        self._settled = 0
        self._unsettled_bytes = 0
        # The first error since the last flush. Uncertainty replaces a refusal.
        self._error: Error | None = None
        self._changed = asyncio.Event()
        link.listeners.add(self._on_link_change)

    @property
    def has_unsent(self) -> bool:
        return bool(self._unsent)

    async def publish(self, message: Outgoing) -> int:
        """Returns the message's number. Waits only for room in the buffer."""
        link = self._link
        link.check_open()
        size, size_max = len(message.data) + len(message.block), link.info["max_payload"]
        if size > size_max:
            raise InvalidError(f"the message has {size} bytes, but the server takes at most {size_max}")
        while self._unsettled_bytes >= SEND_BUFFER_BYTES:
            try:
                await within(None if link.session else link.options.request_timeout, self._wait())
            except TimedOutError:
                raise BufferFullError("the send buffer is full, and no server is reachable") from None
        self._published += 1
        self._unsettled_bytes += message.size
        link.last_duties.add(self._flush_at_exit)
        if link.session and not self._unsent:
            self._send(link.session, message)
        else:
            self._unsent.append(message)
        return self._published

    async def wait_until_sent(self) -> None:
        """Keeps a request from overtaking the messages that wait for a connection."""
        while self._unsent:
            await self._wait()

    async def flush(self) -> None:
        await within(self._link.options.request_timeout, self._wait_until_settled(self._published))
        if error := self._error:
            self._error = None
            raise error

    def check_settled(self) -> None:
        if count := self._published - self._settled:
            raise UncertainError(f"the outcome is uncertain: the server has not confirmed {count} messages")

    async def _wait_until_settled(self, number: int) -> None:
        while self._settled < number:
            await self._wait()

    async def _wait(self) -> None:
        self._link.check_open()
        self._changed.clear()
        await self._changed.wait()

    async def _flush_at_exit(self) -> None:
        try:
            await self.flush()
        except Error as error:
            LOG.warning("an unclosed ringbolt client may have lost messages: %s", error)

    def _on_link_change(self) -> None:
        self._changed.set()
        if self._unsent and self._link.session:
            # The subscriptions are restored first.
            self._link.loop.call_soon(self._send_unsent)

    def _send_unsent(self) -> None:
        while self._unsent and (session := self._link.session):
            self._send(session, self._unsent.popleft())
        self._changed.set()

    def _send(self, session: Session, message: Outgoing) -> None:
        session.ping()
        refusal = None
        try:
            session.send(*message)
        except InvalidError as error:
            # The server of a reconnect can have a lower limit.
            refusal = error
        session.ping().add_done_callback(partial(self._settle, message.size, refusal))

    def _settle(self, size: int, refusal: Error | None, pong: asyncio.Future[Error | None]) -> None:
        error = refusal or pong.result()
        if self._error is None or isinstance(error, UncertainError):
            self._error = error
        self._settled += 1
        self._unsettled_bytes -= size
        if self._settled == self._published:
            self._link.last_duties.discard(self._flush_at_exit)
        self._changed.set()
