"""Streams and consumers."""

import json
from collections.abc import Mapping
from typing import Any, Unpack, cast

from .. import _native
from .._convert import dump_config, load_info
from .._native import Message
from ..types import (
    ConsumerConfig,
    ConsumerInfo,
    MessageOptions,
    Payload,
    PublishAck,
    ReaderConfig,
    StreamConfig,
    StreamInfo,
)
from ._pipeline import PendingAck, Pipeline
from ._runner import Runner
from ._sources import Reader


class Consumer(Reader[Message]):
    """A pull consumer. Acknowledge its messages with Client.ack(). Concurrent calls take turns."""

    def __init__(self, runner: Runner, source: _native.Source, name: str) -> None:
        super().__init__(runner, source, lambda message: message)
        self.name = name

    async def next(self, timeout: float | None = None) -> Message:
        """Waits for a message, and leaves those that arrive after the timeout to other workers.

        If the server does not answer, the timeout takes a second longer. After a timeout of 0 or a
        cancellation, the pull stays open for up to 2 s, and the next call returns what it took.
        """
        if not timeout:
            return await super().next(timeout)
        [message] = await self._runner.run(self._source.pull(timeout), timeout + 1)
        return message

    async def fetch(self, count: int, timeout: float = 5) -> list[Message]:
        """Pulls `count` messages, or as many as arrive in time. A timeout of 0 takes those available."""
        return await self._runner.run(self._source.fetch(count, timeout))


class Streams:
    """The streams of the client's account. Calls wait out reconnects and elections for request_timeout."""

    def __init__(self, runner: Runner, streams: _native.Streams) -> None:
        self._runner = runner
        self._streams = streams

    def in_domain(self, domain: str) -> "Streams":
        """Returns the streams of another JetStream domain, such as the hub of a leaf node."""
        return Streams(self._runner, self._streams.in_domain(domain))

    async def publish(
        self, subject: str, data: Payload = b"", **options: Unpack[MessageOptions]
    ) -> PublishAck:
        """Returns once a stream has stored the message.

        With a Nats-Msg-Id header, the client repeats an uncertain publish and the stream discards duplicates.
        """
        return PublishAck(*await self._runner.run(self._streams.publish(subject, data, options)))

    async def start_publish(
        self, subject: str, data: Payload = b"", **options: Unpack[MessageOptions]
    ) -> PendingAck:
        """Like publish(), but returns once the message is queued, and never sends it again."""
        pending = await self._runner.run(self._streams.start_publish(subject, data, options))
        return PendingAck(self._runner, pending)

    def pipeline(self, window: int = 1024) -> Pipeline:
        """Returns a publisher that has up to `window` unacknowledged messages."""
        return Pipeline(self._runner, self._streams.pipeline(window))

    async def create(self, name: str, **config: Unpack[StreamConfig]) -> StreamInfo:
        """Also succeeds if the stream exists with the same configuration."""
        return await self._info(self._streams.create(dump_config({"name": name, **config})))

    async def update(self, name: str, **changes: Unpack[StreamConfig]) -> StreamInfo:
        """Changes the given settings and keeps the others."""
        info = await self.info(name)
        return await self._info(self._streams.update(dump_config({**info["config"], **changes})))

    async def info(self, stream: str) -> StreamInfo:
        return await self._info(self._streams.info(stream))

    async def list_streams(self) -> list[StreamInfo]:
        return cast(list[StreamInfo], load_info(await self._runner.run(self._streams.list_streams())))

    async def delete(self, stream: str) -> None:
        await self._runner.run(self._streams.delete(stream))

    async def purge(self, stream: str, pattern: str | None = None) -> int:
        """Removes all messages, or those that match a pattern, and returns their count."""
        return await self._runner.run(self._streams.purge(stream, pattern))

    async def get_message(self, stream: str, sequence: int) -> Message | None:
        return await self._runner.run(self._streams.get_message(stream, sequence))

    async def last_message(self, stream: str, subject: str) -> Message | None:
        return await self._runner.run(self._streams.last_message(stream, subject))

    async def delete_message(self, stream: str, sequence: int) -> None:
        await self._runner.run(self._streams.delete_message(stream, sequence))

    async def read(self, stream: str, **config: Unpack[ReaderConfig]) -> Reader[Message]:
        """Reads each message once and in order, across restarts, without acknowledgements."""
        source = await self._runner.run(self._streams.read(stream, dump_config(config)))
        return Reader(self._runner, source, lambda message: message)

    async def create_consumer(self, stream: str, **config: Unpack[ConsumerConfig]) -> Consumer:
        """Creates or updates a consumer. Without a durable_name, the server removes it when it is idle."""
        name, source = await self._runner.run(self._streams.create_consumer(stream, dump_config(config)))
        return Consumer(self._runner, source, name)

    async def open_consumer(self, stream: str, name: str) -> Consumer:
        return Consumer(self._runner, await self._runner.run(self._streams.open_consumer(stream, name)), name)

    async def consumer_info(self, stream: str, name: str) -> ConsumerInfo:
        return cast(
            ConsumerInfo, load_info(await self._runner.run(self._streams.consumer_info(stream, name)))
        )

    async def list_consumers(self, stream: str) -> list[ConsumerInfo]:
        return cast(
            list[ConsumerInfo], load_info(await self._runner.run(self._streams.list_consumers(stream)))
        )

    async def delete_consumer(self, stream: str, name: str) -> None:
        await self._runner.run(self._streams.delete_consumer(stream, name))

    async def api(self, operation: str, body: Mapping[str, object] | None = None) -> Any:
        """Sends any request to $JS.API.OPERATION. Its durations are JetStream's nanoseconds."""
        return json.loads(await self._runner.run(self._streams.api(operation, json.dumps(body))))

    async def _info(self, operation: _native.Operation[str]) -> StreamInfo:
        return cast(StreamInfo, load_info(await self._runner.run(operation)))
