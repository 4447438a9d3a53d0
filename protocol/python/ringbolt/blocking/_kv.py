# Generated from aio/_kv.py by unasync.py. Do not edit.
"""Key-value buckets, in the format that NATS clients use."""

from typing import Unpack, cast

from .. import _native
from .._convert import dump_config, load_info
from ..types import BucketConfig, Entry, Payload, StreamInfo
from ._runner import Runner
from ._sources import Reader


def _entry(message: _native.Message) -> Entry:
    return Entry(message.subject, message.data, message.sequence, message.stored_ns, message._operation)


class Bucket:
    """A key-value bucket."""

    def __init__(self, runner: Runner, bucket: _native.Bucket) -> None:
        self._runner = runner
        self._bucket = bucket

    def put(self, key: str, value: Payload, *, ttl: float | None = None) -> int:
        """Sets a key and returns the new revision.

        A `ttl`, in whole seconds, needs a bucket with limit_marker_ttl. If the bucket has a history, only
        create() and purge() take one.
        """
        return self._runner.run(self._bucket.put(key, value, ttl))

    def create(self, key: str, value: Payload, *, ttl: float | None = None) -> int:
        """Like put(), but raises WrongRevisionError if the key has a value."""
        return self._runner.run(self._bucket.create(key, value, ttl))

    def update(self, key: str, value: Payload, revision: int, *, ttl: float | None = None) -> int:
        """Like put(), but raises WrongRevisionError if the key has another revision."""
        return self._runner.run(self._bucket.update(key, value, revision, ttl))

    def get(self, key: str) -> bytes | None:
        """Returns None if the key is absent or deleted."""
        entry = self.entry(key)
        return entry.value if entry and entry.operation == "put" else None

    def entry(self, key: str) -> Entry | None:
        """Returns the latest entry of a key, which may be a deletion."""
        message = self._runner.run(self._bucket.entry(key))
        return _entry(message) if message else None

    def delete(self, key: str) -> None:
        """Deletes a key and keeps its history."""
        self._runner.run(self._bucket.delete(key))

    def purge(self, key: str, *, ttl: float | None = None) -> None:
        """Deletes a key and its history. With a `ttl`, the marker of the deletion expires too."""
        self._runner.run(self._bucket.purge(key, ttl))

    def keys(self) -> list[str]:
        """Returns the keys that have a value, sorted."""
        return self._runner.run(self._bucket.keys())

    def history(self, key: str) -> list[Entry]:
        """Returns the kept entries of a key, oldest first."""
        return [_entry(message) for message in self._runner.run(self._bucket.history(key))]

    def watch(self, pattern: str = ">") -> Reader[Entry]:
        """Yields the latest entry of each matching key, and then each change that the history still has."""
        return Reader(self._runner, self._runner.run(self._bucket.watch(pattern)), _entry)

    def status(self) -> StreamInfo:
        return cast(StreamInfo, load_info(self._runner.run(self._bucket.status())))

    def destroy(self) -> None:
        """Deletes the bucket from the server."""
        self._runner.run(self._bucket.destroy())


class KeyValue:
    """The buckets of the client's account."""

    def __init__(self, runner: Runner, streams: _native.Streams) -> None:
        self._runner = runner
        self._streams = streams

    def in_domain(self, domain: str) -> "KeyValue":
        """Returns the buckets of another JetStream domain."""
        return KeyValue(self._runner, self._streams.in_domain(domain))

    def create(self, bucket: str, **config: Unpack[BucketConfig]) -> Bucket:
        """Also succeeds if the bucket exists with the same configuration."""
        marker_ttl = config.pop("limit_marker_ttl", None)
        operation = self._streams.create_bucket(dump_config({"bucket": bucket, **config}), marker_ttl)
        return Bucket(self._runner, self._runner.run(operation))

    def open(self, bucket: str) -> Bucket:
        return Bucket(self._runner, self._runner.run(self._streams.open_bucket(bucket)))

    def list_buckets(self) -> list[str]:
        return self._runner.run(self._streams.list_buckets())
