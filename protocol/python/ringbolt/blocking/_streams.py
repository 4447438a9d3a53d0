# Generated from aio/_streams.py by unasync.py. Do not edit.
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

    def next(self, timeout: float | None = None) -> Message:
        """Waits for a message, and leaves those that arrive after the timeout to other workers.

        If the server does not answer, the timeout takes a second longer. After a timeout of 0 or a
        cancellation, the pull stays open for up to 2 s, and the next call returns what it took.
        """
        if not timeout:
            return super().next(timeout)
        [message] = self._runner.run(self._source.pull(timeout), timeout + 1)
        return message

    def fetch(self, count: int, timeout: float = 5) -> list[Message]:
        """Pulls `count` messages, or as many as arrive in time. A timeout of 0 takes those available."""
        return self._runner.run(self._source.fetch(count, timeout))


class Streams:
    """The streams of the client's account. Calls wait out reconnects and elections for request_timeout."""

    def __init__(self, runner: Runner, streams: _native.Streams) -> None:
        self._runner = runner
        self._streams = streams

    def in_domain(self, domain: str) -> "Streams":
        """Returns the streams of another JetStream domain, such as the hub of a leaf node."""
        return Streams(self._runner, self._streams.in_domain(domain))

    def publish(self, subject: str, data: Payload = b"", **options: Unpack[MessageOptions]) -> PublishAck:
        """Returns once a stream has stored the message.

        With a Nats-Msg-Id header, the client repeats an uncertain publish and the stream discards duplicates.
        """
        return PublishAck(*self._runner.run(self._streams.publish(subject, data, options)))

    def start_publish(
        self, subject: str, data: Payload = b"", **options: Unpack[MessageOptions]
    ) -> PendingAck:
        """Like publish(), but returns once the message is queued, and never sends it again."""
        pending = self._runner.run(self._streams.start_publish(subject, data, options))
        return PendingAck(self._runner, pending)

    def pipeline(self, window: int = 1024) -> Pipeline:
        """Returns a publisher that has up to `window` unacknowledged messages."""
        return Pipeline(self._runner, self._streams.pipeline(window))

    def create(self, name: str, **config: Unpack[StreamConfig]) -> StreamInfo:
        """Also succeeds if the stream exists with the same configuration."""
        return self._info(self._streams.create(dump_config({"name": name, **config})))

    def update(self, name: str, **changes: Unpack[StreamConfig]) -> StreamInfo:
        """Changes the given settings and keeps the others."""
        info = self.info(name)
        return self._info(self._streams.update(dump_config({**info["config"], **changes})))

    def info(self, stream: str) -> StreamInfo:
        return self._info(self._streams.info(stream))

    def list_streams(self) -> list[StreamInfo]:
        return cast(list[StreamInfo], load_info(self._runner.run(self._streams.list_streams())))

    def delete(self, stream: str) -> None:
        self._runner.run(self._streams.delete(stream))

    def purge(self, stream: str, pattern: str | None = None) -> int:
        """Removes all messages, or those that match a pattern, and returns their count."""
        return self._runner.run(self._streams.purge(stream, pattern))

    def get_message(self, stream: str, sequence: int) -> Message | None:
        return self._runner.run(self._streams.get_message(stream, sequence))

    def last_message(self, stream: str, subject: str) -> Message | None:
        return self._runner.run(self._streams.last_message(stream, subject))

    def delete_message(self, stream: str, sequence: int) -> None:
        self._runner.run(self._streams.delete_message(stream, sequence))

    def read(self, stream: str, **config: Unpack[ReaderConfig]) -> Reader[Message]:
        """Reads each message once and in order, across restarts, without acknowledgements."""
        source = self._runner.run(self._streams.read(stream, dump_config(config)))
        return Reader(self._runner, source, lambda message: message)

    def create_consumer(self, stream: str, **config: Unpack[ConsumerConfig]) -> Consumer:
        """Creates or updates a consumer. Without a durable_name, the server removes it when it is idle."""
        name, source = self._runner.run(self._streams.create_consumer(stream, dump_config(config)))
        return Consumer(self._runner, source, name)

    def open_consumer(self, stream: str, name: str) -> Consumer:
        return Consumer(self._runner, self._runner.run(self._streams.open_consumer(stream, name)), name)

    def consumer_info(self, stream: str, name: str) -> ConsumerInfo:
        return cast(ConsumerInfo, load_info(self._runner.run(self._streams.consumer_info(stream, name))))

    def list_consumers(self, stream: str) -> list[ConsumerInfo]:
        return cast(list[ConsumerInfo], load_info(self._runner.run(self._streams.list_consumers(stream))))

    def delete_consumer(self, stream: str, name: str) -> None:
        self._runner.run(self._streams.delete_consumer(stream, name))

    def api(self, operation: str, body: Mapping[str, object] | None = None) -> Any:
        """Sends any request to $JS.API.OPERATION. Its durations are JetStream's nanoseconds."""
        return json.loads(self._runner.run(self._streams.api(operation, json.dumps(body))))

    def _info(self, operation: _native.Operation[str]) -> StreamInfo:
        return cast(StreamInfo, load_info(self._runner.run(operation)))
