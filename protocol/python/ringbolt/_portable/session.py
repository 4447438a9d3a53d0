"""One connection of nats-py, from its login to its end. No other module uses nats-py.

nats-py dials, negotiates TLS, parses and pings. Its private hooks are overridden because by itself it closes
for good after a refused subscription, lets a PING overtake queued commands, stops reading after a cancelled
flush, keeps requests waiting through a disconnect, and logs in without TLS unless the server requires it.
"""

import asyncio
import itertools
import json
import math
import re
import secrets
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

import nats.aio.client
import nats.errors
from nats.aio.transport import TcpTransport
from nats.protocol.command import hpub_cmd, pub_cmd, sub_cmd, unsub_cmd

from ..errors import (
    ConnectError,
    Error,
    InvalidError,
    RefusedError,
    TimedOutError,
    UnauthorizedError,
    UncertainError,
)
from .alarms import Alarms
from .message import Message
from .options import Address, Options

# nats-py passes errors on in lower case.
VIOLATION = re.compile(r'permissions violation for (publish|subscription) to "([^ ]*)"')
CLOSE_SECONDS = 1
# With more unsent bytes, replies wait and progress reports are dropped.
BACKLOG_BYTES = 8 << 20
# On a slow link, requests of this size can take longer to send than to answer.
LARGE_BYTES = 4096
TOO_OLD = re.compile(r"0\.[0-5]\.")


class OldServerError(ConnectError):
    """Waiting does not cure this, so it ends the attempts to connect as rejected credentials do."""


class Receiver(NamedTuple):
    pattern: str
    receive: Callable[[Message], None]
    # Called if the subscription lacks a permission, or loses it.
    fail: Callable[[Error], None]


class Session(nats.aio.client.Client):
    def __init__(self, address: Address, options: Options) -> None:
        super().__init__()
        self.address = address
        self.info: dict[str, Any] = {}
        self.ended = asyncio.Event()
        self.on_end: Callable[[], None] | None = None
        self._settings = options
        self._loop = asyncio.get_running_loop()
        self._numbers = itertools.count(1)
        self._inbox = f"{options.inbox_prefix}.{secrets.token_hex(11)}"
        self._inbox_error: Error | None = None
        self._outbox: list[bytes] = []
        self._receivers: dict[int, Receiver] = {}
        self._requests: dict[str, tuple[str, asyncio.Future[Message]]] = {}
        self._timeouts = Alarms(self._loop, _expire)
        self._pings: deque[asyncio.Future[Error | None]] = deque()
        self._error_since_pong: Error | None = None

    @property
    def socket(self) -> asyncio.WriteTransport | None:
        writer = self._transport._bare_io_writer if isinstance(self._transport, TcpTransport) else None
        return writer.transport if writer else None

    @property
    def is_congested(self) -> bool:
        writer = self._transport._io_writer if isinstance(self._transport, TcpTransport) else None
        return (
            writer is not None
            and not writer.is_closing()
            and writer.transport.get_write_buffer_size() > BACKLOG_BYTES
        )

    async def open(self) -> None:
        settings = self._settings
        options: dict[str, Any] = {
            "allow_reconnect": False,
            "connect_timeout": settings.connection_timeout,
            "error_cb": self._on_error,
            "name": settings.name,
            "ping_interval": settings.ping_interval,
            "tls_hostname": settings.tls_server_name or self.address.tls_name,
        }
        try:
            await self.connect(f"nats://{self.address}", **options)
        except Error:
            raise
        except (OSError, ValueError, nats.errors.Error) as error:
            if re.search("authorization|authentication", str(error), re.IGNORECASE):
                raise UnauthorizedError(f"not authorized: {error}") from None
            hint = "" if self.info else "; the portable wheel needs the NATS port, 4222 by default"
            raise ConnectError(
                f"cannot connect to {self.address}: {str(error) or 'timed out'}{hint}"
            ) from None
        if not self.is_connected:
            raise ConnectError(f"cannot connect to {self.address}: the server did not confirm the login")
        self.listen(Receiver(f"{self._inbox}.*", self._on_reply, self._on_inbox_refused))

    def end(self) -> None:
        """Fails everything that waits for the server."""
        if self.ended.is_set():
            return
        self._write()
        self.ended.set()
        if self.on_end:
            self.on_end()
        self._fail_requests(_lost())
        while self._pings:
            self._settle_ping(_lost())

    async def resume_reading(self) -> None:
        """Replaces the reading task of nats-py, if that has been cancelled."""
        if (reading := self._reading_task) and (reading.done() or reading.cancelling()):
            await asyncio.wait([reading])
            self._reading_task = self._loop.create_task(self._read_loop())

    async def dispose(self) -> None:
        self.end()
        if self.socket:
            self.socket.abort()
            with suppress(OSError, RuntimeError):
                async with asyncio.timeout(CLOSE_SECONDS):
                    await self.close()

    def send(self, subject: str, data: bytes, block: bytes = b"", reply: str = "") -> None:
        if (size := len(data) + len(block)) > self.max_payload:
            raise InvalidError(
                f"the message has {size} bytes, but the server takes at most {self.max_payload}"
            )
        self._queue(hpub_cmd(subject, reply, block, data) if block else pub_cmd(subject, reply, data))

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
        try:
            if grace > 0 and len(data) >= LARGE_BYTES:
                await self._await_arrival(reply, grace)
            self._timeouts.add(reply, timeout)
            return await reply
        finally:
            reply.cancel()
            self._timeouts.discard(reply)
            del self._requests[inbox]

    def listen(self, receiver: Receiver, group: str = "") -> int:
        number = next(self._numbers)
        self._receivers[number] = receiver
        self._queue(sub_cmd(receiver.pattern, group, number))
        return number

    def stop_listening(self, number: int) -> asyncio.Future[Error | None]:
        """The future ends after the messages in transit."""
        self._queue(unsub_cmd(number, 0))
        drained = self.ping()
        drained.add_done_callback(lambda _: self._receivers.pop(number, None))
        return drained

    def ping(self) -> asyncio.Future[Error | None]:
        """The future has the error that the commands since the previous ping have caused, if any."""
        pong: asyncio.Future[Error | None] = self._loop.create_future()
        self._pings.append(pong)
        self._queue(b"PING\r\n")
        if self.ended.is_set():
            self._settle_ping(_lost())
        return pong

    async def _await_arrival(self, reply: asyncio.Future[Message], seconds: float) -> None:
        signs: list[asyncio.Future[Any]] = [reply, self.ping()]
        timeout = None if seconds == math.inf else seconds
        await asyncio.wait(signs, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)

    def _queue(self, command: bytes) -> None:
        if not self._outbox:
            self._loop.call_soon(self._write)
        self._outbox.append(command)

    def _write(self) -> None:
        if self._outbox and self._transport and not self.ended.is_set():
            self._transport.write(b"".join(self._outbox))
        self._outbox.clear()

    def _settle_ping(self, error: Error | None) -> None:
        if not (pong := self._pings.popleft()).done():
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

    async def _on_error(self, error: Exception) -> None:
        # nats-py would dial again by itself.
        if self.socket is None:
            raise error

    # The hooks of nats-py follow.

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        # nats-py 2.17 also sets `initial_connection` for an INFO between the login and its confirmation.
        is_greeting = not self.info
        # The member `version` is that of nats-server, which has no `ringbolt`.
        if TOO_OLD.match(version := str(info.get("ringbolt"))):
            raise OldServerError(
                f"cannot connect to {self.address}: the server reports ringbolt {version}; "
                "upgrade it to 0.6.0 or later first (see docs/operating/upgrade.md)"
            )
        if is_greeting and (self.address.is_tls or self._settings.require_tls):
            if not (info.get("tls_required") or info.get("tls_available")):
                raise ConnectError(f"cannot connect to {self.address}: the server does not offer TLS")
            info["tls_required"] = True
            self.options["tls"] = self._settings.tls_context()
        if is_greeting and info.get("tls_required"):
            # Anybody on the path can have written these addresses, and they would get the login.
            info.pop("connect_urls", None)
        self.info |= info
        self._max_payload = info.get("max_payload", self._max_payload)

    def _connect_command(self) -> bytes:
        fields = json.loads(super()._connect_command().removeprefix(b"CONNECT"))
        fields |= self._settings.login(self.address, self.info.get("nonce", ""))
        return f"CONNECT {json.dumps(fields)}\r\n".encode()

    async def _process_msg(self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        if (receiver := self._receivers.get(sid)) and not self.ended.is_set():
            receiver.receive(
                Message(subject.decode(errors="replace"), reply.decode(errors="replace"), data, headers)
            )

    async def _send_ping(self, future: object = None) -> None:
        self.ping()

    async def _process_pong(self) -> None:
        self._pings_outstanding = 0
        if self._pings:
            self._settle_ping(self._error_since_pong)
        self._error_since_pong = None

    async def _process_err(self, err_msg: str) -> None:
        if not (violation := VIOLATION.search(err_msg)):
            self._error_since_pong = RefusedError("refused: " + err_msg.strip("'"))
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

    async def _process_op_err(self, e: Exception) -> None:
        self.end()


def _denial(action: str, subject: str) -> RefusedError:
    """In the words of the native protocol."""
    return RefusedError(f"refused: this user may not {action} to {subject}", "NotPermitted")


def _lost() -> Error:
    return UncertainError("the outcome is uncertain: the connection ended before the server answered")


def _expire(reply: asyncio.Future[Message]) -> None:
    if not reply.done():
        reply.set_exception(TimedOutError("timed out"))
