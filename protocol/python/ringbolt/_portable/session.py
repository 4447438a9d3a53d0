"""The requests, subscriptions and pings of one connection. They live on the event loop of the client.

A NAT forgets the connection of a frozen process without telling either end, and the regular pings take longer
to show that than a request may last. So a long gap, or a request that was given up, causes a ping with a
short deadline. A client with subscriptions keeps to the regular pings, because a reconnect would cost it
messages and jobs whenever the server stalls.
"""

import asyncio
import itertools
import math
import re
import secrets
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from ..errors import Error, InvalidError, RefusedError, TimedOutError, UncertainError
from .alarms import Alarms
from .message import Message
from .options import Address, Options
from .wire import Control, Input, Wire, hpub_cmd, pub_cmd, sub_cmd, unsub_cmd

# nats-py passes errors on in lower case.
VIOLATION = re.compile(r'permissions violation for (publish|subscription) to "([^ ]*)"')
# On a slow link, requests of this size can take longer to send than to answer.
LARGE_BYTES = 4096
SILENT_INTERVALS_MAX = 2
# A regular ping that is this late shows that the process has not run.
GAP_SECONDS = 10
PROBE_SECONDS = 2.5
# A probe counts its time in such steps, so that a blocked loop uses up only one.
PROBE_STEP_SECONDS = 0.5
# A probe queues behind earlier data, which gets the time that it needs at this rate.
BYTES_PER_SECOND_MIN = 16 << 10


class Receiver(NamedTuple):
    pattern: str
    receive: Callable[[Message], None]
    # Called if the subscription lacks a permission, or loses it.
    fail: Callable[[Error], None]


class Session:
    def __init__(self, address: Address, options: Options, loop: asyncio.AbstractEventLoop) -> None:
        self.address = address
        self.wire = Wire(address, options, loop, self._receive)
        self.info: dict[str, Any] = self.wire.info
        self.ended = asyncio.Event()
        self.on_end: Callable[[], None] | None = None
        self._settings = options
        self._loop = loop
        self._numbers = itertools.count(1)
        self._inbox = f"{options.inbox_prefix}.{secrets.token_hex(11)}"
        self._inbox_error: Error | None = None
        self._outbox: list[bytes] = []
        self._receivers: dict[int, Receiver] = {}
        self._requests: dict[str, tuple[str, asyncio.Future[Message]]] = {}
        self._timeouts = Alarms(self._loop, _expire)
        # Each with the number of bytes that its answer confirms.
        self._pings: deque[tuple[asyncio.Future[Error | None], int]] = deque()
        self._error_since_pong: Error | None = None
        self._sent_bytes = 0
        self._confirmed_bytes = 0
        self._silent_intervals = 0
        self._pinger: asyncio.Task[None] | None = None
        self._prober: asyncio.Task[None] | None = None

    @property
    def max_payload(self) -> int:
        return self.wire.max_payload

    @property
    def is_congested(self) -> bool:
        return self.wire.is_congested

    async def open(self) -> None:
        """Runs on the shared thread."""
        await self.wire.open()
        inbox = Receiver(f"{self._inbox}.*", self._on_reply, self._on_inbox_refused)
        self.wire.write(sub_cmd(inbox.pattern, "", self._add(inbox)))

    def start_pinging(self) -> None:
        self._pinger = self._loop.create_task(self._keep_pinging())

    def end(self) -> None:
        """Fails everything that waits for the server."""
        if self.ended.is_set():
            return
        self._write()
        self.wire.ended_at = min(self.wire.ended_at, self._loop.time())
        self.ended.set()
        if self.on_end:
            self.on_end()
        self._fail_requests(_lost())
        while self._pings:
            self._settle_ping(_lost())

    async def dispose(self) -> None:
        self.end()
        for task in filter(None, (self._pinger, self._prober)):
            task.cancel()
        await self.wire.dispose()

    def send_past_loop(self, subject: str, data: bytes, block: bytes = b"", wants_reply: bool = False) -> str:
        """Sends from another thread while the loop is blocked. Returns the subject of the reply, if any."""
        reply = f"{self._inbox}.{secrets.token_hex(8)}" if wants_reply else ""
        self.wire.write(_publication(subject, reply, block, data))
        return reply

    def send(self, subject: str, data: bytes, block: bytes = b"", reply: str = "") -> None:
        if (size := len(data) + len(block)) > self.max_payload:
            raise InvalidError(
                f"the message has {size} bytes, but the server takes at most {self.max_payload}"
            )
        self._queue(_publication(subject, reply, block, data))

    async def exchange(
        self, subject: str, data: bytes, block: bytes, timeout: float, grace: float = 0
    ) -> Message:
        """Sends a request once. The reply may be a status.

        A large request gets up to `grace` more seconds to reach the server. A repeat would queue behind it.
        """
        if self._inbox_error or self.ended.is_set():
            raise self._inbox_error or _lost()
        inbox = f"{self._inbox}.{next(self._numbers)}"
        self.send(subject, data, block, inbox)
        reply: asyncio.Future[Message] = self._loop.create_future()
        self._requests[inbox] = subject, reply
        sent_bytes = self._sent_bytes
        try:
            if grace > 0 and len(data) >= LARGE_BYTES:
                await self._await_arrival(reply, grace)
            self._timeouts.add(reply, timeout)
            answer = await reply
            self._confirmed_bytes = max(self._confirmed_bytes, sent_bytes)
            return answer
        except (TimedOutError, asyncio.CancelledError):
            self._doubt()
            raise
        finally:
            reply.cancel()
            self._timeouts.discard(reply)
            del self._requests[inbox]

    def listen(self, receiver: Receiver, group: str = "") -> int:
        number = self._add(receiver)
        self._queue(sub_cmd(receiver.pattern, group, number))
        return number

    def listen_briefly(self, receiver: Receiver, group: str) -> None:
        """Subscribes and unsubscribes in one write, on any thread. The receiver gets what comes between."""
        number = self._add(receiver)
        self.wire.write(sub_cmd(receiver.pattern, group, number) + unsub_cmd(number, 0))

    def stop_listening(self, number: int) -> asyncio.Future[Error | None]:
        """The future ends after the messages in transit."""
        self._queue(unsub_cmd(number, 0))
        drained = self.ping()
        drained.add_done_callback(lambda _: self._receivers.pop(number, None))
        return drained

    def ping(self) -> asyncio.Future[Error | None]:
        """The future has the error that the commands since the previous ping have caused, if any."""
        pong: asyncio.Future[Error | None] = self._loop.create_future()
        self._pings.append((pong, self._sent_bytes))
        self._queue(b"PING\r\n")
        if self.ended.is_set():
            self._settle_ping(_lost())
        return pong

    def _add(self, receiver: Receiver) -> int:
        number = next(self._numbers)
        self._receivers[number] = receiver
        return number

    async def _await_arrival(self, reply: asyncio.Future[Message], seconds: float) -> None:
        signs: list[asyncio.Future[Any]] = [reply, self.ping()]
        timeout = None if seconds == math.inf else seconds
        await asyncio.wait(signs, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)

    async def _keep_pinging(self) -> None:
        interval = self._settings.ping_interval
        while True:
            due = self._loop.time() + interval
            await asyncio.sleep(interval)
            if self._silent_intervals >= SILENT_INTERVALS_MAX:
                self.end()
                return
            if self._loop.time() - due >= GAP_SECONDS:
                self._doubt()
            self._silent_intervals += 1
            self.ping()

    def _may_leave_early(self) -> bool:
        has_only_inbox = len(self._receivers) == 1
        return has_only_inbox and self._settings.max_reconnects > 0 and not self.ended.is_set()

    def _doubt(self) -> None:
        if self._may_leave_early() and (self._prober is None or self._prober.done()):
            self._prober = self._loop.create_task(self._probe())

    async def _probe(self) -> None:
        patience = PROBE_SECONDS + (self._sent_bytes - self._confirmed_bytes) // BYTES_PER_SECOND_MIN
        pong = self.ping()
        silence = 0.0
        while silence < patience:
            received_bytes = self.wire.received_bytes
            await asyncio.wait([pong], timeout=PROBE_STEP_SECONDS)
            if pong.done():
                return
            silence = silence + PROBE_STEP_SECONDS if self.wire.received_bytes == received_bytes else 0
        if self._may_leave_early():
            self.end()

    def _queue(self, command: bytes) -> None:
        if not self._outbox:
            self._loop.call_soon(self._write)
        self._outbox.append(command)
        self._sent_bytes += len(command)

    def _write(self) -> None:
        if self._outbox and not self.ended.is_set():
            self.wire.write(b"".join(self._outbox))
        self._outbox.clear()

    def _settle_ping(self, error: Error | None) -> None:
        pong, self._confirmed_bytes = self._pings.popleft()
        if not pong.done():
            pong.set_result(error)

    def _fail_requests(self, error: Error) -> None:
        for _, reply in self._requests.values():
            if not reply.done():
                reply.set_exception(error)

    def _on_reply(self, message: Message) -> None:
        if (request := self._requests.get(message.subject)) and not request[1].done():
            request[1].set_result(message)

    def _on_inbox_refused(self, error: Error) -> None:
        self._inbox_error = error
        self._fail_requests(error)

    def _receive(self, received: Input) -> None:
        if self.ended.is_set():
            return
        match received:
            case (number, message):
                if receiver := self._receivers.get(number):
                    receiver.receive(message)
            case str(text):
                self._on_error(text)
            case Control.PING:
                self.wire.answer_ping()
            case Control.PONG:
                self._on_pong()
            case Control.END:
                self.end()

    def _on_pong(self) -> None:
        self._silent_intervals = 0
        if self._pings:
            self._settle_ping(self._error_since_pong)
        self._error_since_pong = None

    def _on_error(self, text: str) -> None:
        if not (violation := VIOLATION.search(text)):
            self._error_since_pong = RefusedError("refused: " + text.strip("'"))
            return
        action = "subscribe" if violation[1] == "subscription" else "publish"
        self._error_since_pong = _denial(action, violation[2])
        if action == "subscribe":
            for receiver in list(self._receivers.values()):
                if receiver.pattern.lower() == violation[2]:
                    self._error_since_pong = error = _denial(action, receiver.pattern)
                    receiver.fail(error)
        else:
            for subject, reply in self._requests.values():
                if subject.lower() == violation[2] and not reply.done():
                    reply.set_exception(_denial(action, subject))


def _publication(subject: str, reply: str, block: bytes, data: bytes) -> bytes:
    return hpub_cmd(subject, reply, block, data) if block else pub_cmd(subject, reply, data)


def _denial(action: str, subject: str) -> RefusedError:
    """In the words of the native protocol."""
    return RefusedError(f"refused: this user may not {action} to {subject}", "NotPermitted")


def _lost() -> Error:
    return UncertainError("the outcome is uncertain: the connection ended before the server answered")


def _expire(reply: asyncio.Future[Message]) -> None:
    if not reply.done():
        reply.set_exception(TimedOutError("timed out"))
