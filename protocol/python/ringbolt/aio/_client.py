"""Connecting and messaging."""

import json
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Self, Unpack, cast

from .. import _native
from .._convert import option_texts
from .._lifetime import Connection, check_threads, is_interrupt, log_loss
from .._native import Message
from ..errors import Error, TimedOutError
from ..types import (
    ConnectOptions,
    Event,
    MessageOptions,
    Payload,
    PublishOptions,
    RequestOptions,
    ServerInfo,
    SlowConsumerPolicy,
    Statistics,
)
from ._kv import KeyValue
from ._objects import Objects
from ._registry import Registry
from ._runner import Runner
from ._sources import Subscription
from ._streams import Streams
from ._tasks import Tasks
from ._transfers import Transfers


class Client:
    """A connection that reconnects by itself. Create it with connect(), and close it when done."""

    def __init__(self, runner: Runner, client: _native.Client) -> None:
        self._runner = runner
        self._client = client
        self.streams = Streams(runner, client.streams())
        self.tasks = Tasks(runner, client.tasks())
        self.kv = KeyValue(runner, client.streams())
        self.objects = Objects(runner, client.streams())
        self.registry = Registry(runner, client)
        self.transfers = Transfers(runner, client.transfers())

    async def publish(self, subject: str, data: Payload = b"", **options: Unpack[PublishOptions]) -> int:
        """Queues a message and returns its number, which events use. Waits only for room in the buffer."""
        number = self._client.try_publish(subject, data, options)
        if number is None:
            await self._runner.pause()
            return await self._runner.run(self._client.publish(subject, data, options))
        return number

    async def publish_batch(
        self, subject: str, payloads: Iterable[Payload], **options: Unpack[PublishOptions]
    ) -> None:
        """Publishes the payloads in order, taking 1024 at a time. After an error, some may be queued."""
        if isinstance(payloads, Payload):
            raise TypeError("payloads must be an iterable of payloads, not one payload")
        remaining = iter(payloads)
        while batch := list(islice(remaining, 1024)):
            index = 0
            while (index := self._client.try_publish_batch(subject, batch, index, options)) < len(batch):
                await self._runner.pause()
                await self.publish(subject, batch[index], **options)
                index += 1

    async def subscribe(
        self, pattern: str, queue: str | None = None, *, slow_consumer: SlowConsumerPolicy | None = None
    ) -> Subscription:
        """Returns once the subscription is active. `queue` may carry options, as in "workers;ack"."""
        source = await self._runner.run(self._client.subscribe(pattern, queue, slow_consumer))
        return Subscription(self._runner, source)

    async def request(
        self,
        subject: str,
        data: Payload = b"",
        timeout: float | None = None,
        **options: Unpack[RequestOptions],
    ) -> Message:
        """Returns the first reply. The default timeout is the client's request_timeout."""
        return await self._runner.run(self._client.request(subject, data, options, timeout))

    async def gather(
        self,
        subject: str,
        data: Payload = b"",
        *,
        count: int,
        timeout: float | None = None,
        **options: Unpack[MessageOptions],
    ) -> list[Message]:
        """Sends a request and returns `count` replies, or as many as arrive in time."""
        return await self._runner.run(self._client.gather(subject, data, options, count, timeout))

    async def respond(self, request: Message, data: Payload = b"", **options: Unpack[MessageOptions]) -> int:
        """Publishes the reply to a request. For a job of an ack group, that also acknowledges it."""
        return await self._runner.run(self._client.respond(request, data, options))

    async def ack(self, message: Message) -> None:
        """Acknowledges a message from a consumer or an ack group."""
        await self._runner.run(self._client.ack(message, "ack"))

    async def ack_sync(self, message: Message) -> None:
        """Like ack(), but waits for the server's confirmation."""
        await self._runner.run(self._client.ack_sync(message))

    async def nak(self, message: Message, delay: float | None = None, *, reason: str = "") -> None:
        """Asks for another delivery of the message. A dead letter has the last reason."""
        await self._runner.run(self._client.nak(message, delay, reason))

    async def in_progress(self, message: Message) -> None:
        """Restarts the message's acknowledgement timer."""
        await self._runner.run(self._client.ack(message, "progress"))

    async def term(self, message: Message, *, reason: str = "") -> None:
        """Tells the server never to deliver the message again. The dead letter has the reason."""
        await self._runner.run(self._client.term(message, reason))

    async def flush(self) -> None:
        """Waits until the server has processed all publishes.

        Raises RefusedError or UncertainError if that applies to a publish since the previous flush.
        """
        await self._runner.run(self._client.flush())

    async def next_event(self, timeout: float | None = None) -> Event:
        """Waits for an event. Raises ClosedError after the event "closed"."""
        return await self._runner.run(self._client.next_event(), timeout)

    def new_inbox(self) -> str:
        """Makes a unique subject for replies."""
        return self._client.new_inbox()

    @property
    def is_connected(self) -> bool:
        return self._client.is_connected()

    @property
    def server_info(self) -> ServerInfo:
        """The current or last server."""
        return cast(ServerInfo, json.loads(self._client.server_info()))

    @property
    def statistics(self) -> Statistics:
        return cast(Statistics, json.loads(self._client.statistics()))

    async def drain(self) -> None:
        """Like close(), but first receives the messages in transit, which subscriptions can still read."""
        await self._end(self._client.drain())

    async def close(self) -> None:
        """Flushes and disconnects. The client is closed even if the flush fails."""
        await self._end(self._client.close())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _type: object, cause: BaseException | None, _traceback: object) -> None:
        if is_interrupt(cause):
            await self._close_promptly(cause)
            return
        try:
            await self.close()
        except Error as error:
            if cause is None:
                raise
            cause.add_note(f"Closing the ringbolt client also failed: {error}")

    async def _end(self, closing: _native.Operation[object], timeout: float | None = None) -> None:
        try:
            if is_interrupt(sys.exception()):
                await self.tasks._hand_back_jobs()
            await self._runner.run(closing, timeout)
        except BaseException as error:
            if is_interrupt(error):
                self._stop_waiting(error)
            raise

    async def _close_promptly(self, cause: BaseException | None) -> None:
        try:
            await self._end(self._client.close(), self._runner.connection.grace)
        except TimedOutError:
            self._stop_waiting(cause)
        except Error as error:
            log_loss(error)

    def _stop_waiting(self, cause: BaseException | None) -> None:
        """A program can outlive a cancellation, so only Ctrl-C itself ends the flush."""
        if isinstance(cause, KeyboardInterrupt):
            self._runner.connection.abort()
        else:
            self._runner.connection.is_cancelled = True
            self._runner.start_closing()


async def connect(
    servers: str | Sequence[str] = "127.0.0.1:7700", **options: Unpack[ConnectOptions]
) -> Client:
    """Connects to one of the servers: HOST:PORT, tls://HOST:PORT, unix://PATH or shm://PATH."""
    if Runner.has_thread:
        check_threads()
    addresses = servers if isinstance(servers, str) else ",".join(servers)
    client, driver = _native.open(addresses, list(option_texts(options)))
    runner = Runner(Connection(client, driver))
    try:
        await runner.run(client.connected())
    except BaseException:
        # A traceback can keep the client alive, and it would go on connecting.
        with suppress(Error):
            await runner.run(client.close(), 0)
        raise
    return Client(runner, client)
