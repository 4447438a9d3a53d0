"""One connection of nats-py, from its login to its end. No other module uses nats-py.

nats-py dials, negotiates TLS and parses, on the shared thread. What it reads waits in a queue for the event
loop of the client, so that another thread can look at it, and write, while a handler blocks that loop.

Its private hooks are overridden because by itself it closes for good after a refused subscription, lets a
PING overtake queued commands, stops reading after a cancelled flush, keeps requests waiting through a
disconnect, and logs in without TLS unless the server requires it.
"""

import asyncio
import enum
import json
import math
import re
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import Any

import nats.aio.client
import nats.errors
from nats.aio.transport import TcpTransport
from nats.protocol.command import hpub_cmd, pub_cmd, sub_cmd, unsub_cmd
from nats.protocol.parser import Parser

from ..errors import ConnectError, Error, UnauthorizedError
from .message import Message
from .options import Address, Options
from .thread import shared_thread

__all__ = ["Control", "Input", "OldServerError", "Wire", "hpub_cmd", "pub_cmd", "sub_cmd", "unsub_cmd"]

CLOSE_SECONDS = 1
# With more unsent bytes, replies wait and progress reports are dropped. With more unread ones, reading waits.
BACKLOG_BYTES = 8 << 20
# An estimate of the memory that an empty message takes.
INPUT_BYTES = 512
# How often a full queue is checked for room.
FULL_SECONDS = 0.01
TOO_OLD = re.compile(r"0\.[0-5]\.")


class OldServerError(ConnectError):
    """Waiting does not cure this, so it ends the attempts to connect as rejected credentials do."""


class Control(enum.Enum):
    PING = enum.auto()
    PONG = enum.auto()
    END = enum.auto()


# A message with the number of its subscription, or the text of the server's error.
Input = tuple[int, Message] | str | Control


class _Parser(Parser):
    """Reports the end of each read."""

    def __init__(self, wire: "Wire", on_read: Callable[[int], Awaitable[None]]) -> None:
        super().__init__(wire)
        self._on_read = on_read

    async def parse(self, data: bytes = b"") -> None:
        await super().parse(data)
        await self._on_read(len(data))


class Wire(nats.aio.client.Client):
    """`receive` runs on the loop `owner`. Any thread may use the members that are not async."""

    def __init__(
        self,
        address: Address,
        options: Options,
        owner: asyncio.AbstractEventLoop,
        receive: Callable[[Input], None],
    ) -> None:
        super().__init__()
        self.info: dict[str, Any] = {}
        self.received_bytes = 0
        # A blocked event loop reads the end of the connection later than this.
        self.ended_at = math.inf
        self._ps = _Parser(self, self._on_read)
        self._address = address
        self._settings = options
        self._receive = receive
        self._owner = owner
        self._loop = shared_thread.start()
        # Guards the two queues, their sizes and `_is_delivering`.
        self._lock = threading.Lock()
        self._unsent: list[bytes] = []
        self._unsent_bytes = 0
        self._has_unsent = asyncio.Event()
        # The input of each read, with its size.
        self._unread: deque[tuple[list[Input], int]] = deque()
        self._unread_bytes = 0
        self._is_delivering = False
        self._parsed: list[Input] = []
        self._is_pinged = False
        # Opens the connection, and then writes to it.
        self._work: asyncio.Task[None] | None = None
        self._closing: asyncio.Task[None] | None = None

    @property
    def socket(self) -> asyncio.WriteTransport | None:
        writer = self._transport._bare_io_writer if isinstance(self._transport, TcpTransport) else None
        return writer.transport if writer else None

    @property
    def is_congested(self) -> bool:
        return self._unsent_bytes > BACKLOG_BYTES

    @property
    def has_ended(self) -> bool:
        return self.ended_at < math.inf

    async def open(self) -> None:
        await self._run(self._open())

    async def dispose(self) -> None:
        self.abort()
        await self._run(self._await_closing())

    def abort(self) -> None:
        self._call(self._start_closing)

    def write(self, commands: bytes) -> None:
        with self._lock:
            self._unsent.append(commands)
            self._unsent_bytes += len(commands)
        self._call(self._write_soon)

    def answer_ping(self) -> None:
        """The shared thread does not answer by itself, because the server must notice a loop that hangs."""
        if self._is_pinged:
            self._is_pinged = False
            self.write(b"PONG\r\n")

    def unread(self) -> list[Message]:
        with self._lock:
            reads = list(self._unread)
        return [own[1] for inputs, _ in reads for own in inputs if isinstance(own, tuple)]

    def _call(self, function: Callable[[], object]) -> None:
        if shared_thread.is_current:
            function()
        else:
            self._loop.call_soon_threadsafe(function)

    def _run(self, work: Coroutine[Any, Any, None]) -> Awaitable[None]:
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._loop))

    def _deliver(self) -> None:
        """Passes on one read in each turn of the loop, so that the program can keep up."""
        with self._lock:
            inputs, size = self._unread.popleft()
            self._unread_bytes -= size
            self._is_delivering = has_more = bool(self._unread)
        if has_more:
            self._owner.call_soon(self._deliver)
        for own in inputs:
            self._receive(own)

    # The rest runs on the shared thread.

    async def _open(self) -> None:
        self._work = asyncio.current_task()
        settings = self._settings
        options: dict[str, Any] = {
            "allow_reconnect": False,
            "connect_timeout": settings.connection_timeout,
            "error_cb": self._on_error,
            "name": settings.name,
            "tls_hostname": settings.tls_server_name or self._address.tls_name,
        }
        try:
            await self.connect(f"nats://{self._address}", **options)
        except Error:
            raise
        except (OSError, ValueError, nats.errors.Error) as error:
            if re.search("authorization|authentication", str(error), re.IGNORECASE):
                raise UnauthorizedError(f"not authorized: {error}") from None
            hint = "" if self.info else "; the portable wheel needs the NATS port, 4222 by default"
            raise ConnectError(
                f"cannot connect to {self._address}: {str(error) or 'timed out'}{hint}"
            ) from None
        if not self.is_connected:
            raise ConnectError(f"cannot connect to {self._address}: the server did not confirm the login")
        if not self._closing:
            self._work = self._loop.create_task(self._keep_writing())

    async def _keep_writing(self) -> None:
        assert isinstance(self._transport, TcpTransport) and self._transport._io_writer
        # The reading task reports the end of the connection.
        with suppress(OSError):
            while await self._has_unsent.wait():
                self._has_unsent.clear()
                self._write_unsent()
                await self._transport._io_writer.drain()

    def _write_soon(self) -> None:
        """Leaves the writing to its task only if the socket is behind, because that takes another turn."""
        if self.is_connected and (socket := self.socket) and socket.get_write_buffer_size() == 0:
            self._write_unsent()
        else:
            self._has_unsent.set()

    def _write_unsent(self) -> None:
        with self._lock:
            unsent, self._unsent, self._unsent_bytes = self._unsent, [], 0
        if unsent and self._transport and self.socket and not self.socket.is_closing():
            self._transport.write(b"".join(unsent))

    def _start_closing(self) -> None:
        self._closing = self._closing or self._loop.create_task(self._finish())

    async def _await_closing(self) -> None:
        assert self._closing
        await asyncio.wait([self._closing])

    async def _finish(self) -> None:
        self._write_unsent()
        if self._work:
            self._work.cancel()
            await asyncio.wait([self._work])
        if self.socket:
            self.socket.abort()
            with suppress(OSError, RuntimeError):
                async with asyncio.timeout(CLOSE_SECONDS):
                    await self.close()

    async def _on_read(self, size: int) -> None:
        self.received_bytes += size
        if self._parsed:
            self._post(size)
        while self._unread_bytes > BACKLOG_BYTES:
            await asyncio.sleep(FULL_SECONDS)

    def _post(self, size: int) -> None:
        inputs, self._parsed = self._parsed, []
        size += INPUT_BYTES * len(inputs)
        with self._lock:
            self._unread.append((inputs, size))
            self._unread_bytes += size
            was_delivering, self._is_delivering = self._is_delivering, True
        if was_delivering:
            return
        if self._owner is self._loop:
            self._deliver()
            return
        try:
            self._owner.call_soon_threadsafe(self._deliver)
        except RuntimeError:
            # The program has closed its loop, and not the client.
            self._start_closing()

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
                f"cannot connect to {self._address}: the server reports ringbolt {version}; "
                "upgrade it to 0.6.0 or later first (see docs/operating/upgrade.md)"
            )
        if is_greeting and (self._address.is_tls or self._settings.require_tls):
            if not (info.get("tls_required") or info.get("tls_available")):
                raise ConnectError(f"cannot connect to {self._address}: the server does not offer TLS")
            info["tls_required"] = True
            self.options["tls"] = self._settings.tls_context()
        if is_greeting and info.get("tls_required"):
            # Anybody on the path can have written these addresses, and they would get the login.
            info.pop("connect_urls", None)
        self.info |= info
        self._max_payload = info.get("max_payload", self._max_payload)

    def _connect_command(self) -> bytes:
        fields = json.loads(super()._connect_command().removeprefix(b"CONNECT"))
        fields |= self._settings.login(self._address, self.info.get("nonce", ""))
        return f"CONNECT {json.dumps(fields)}\r\n".encode()

    async def _process_msg(self, sid: int, subject: bytes, reply: bytes, data: bytes, headers: bytes) -> None:
        message = Message(subject.decode(errors="replace"), reply.decode(errors="replace"), data, headers)
        self._parsed.append((sid, message))

    async def _ping_interval(self) -> None:
        """Does nothing, because the session sends the pings."""

    async def _process_ping(self) -> None:
        self._is_pinged = True
        self._parsed.append(Control.PING)

    async def _process_pong(self) -> None:
        self._parsed.append(Control.PONG)

    async def _process_err(self, err_msg: str) -> None:
        self._parsed.append(err_msg)

    async def _process_op_err(self, e: Exception) -> None:
        self.ended_at = min(self.ended_at, self._owner.time())
        self._parsed.append(Control.END)
        self._post(0)
