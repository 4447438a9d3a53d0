"""Key-value buckets, with the requests and the checks of the Rust client.

The buckets of nats-py are bound to one of its connections, whereas a client here gets a new one at each
reconnect. They also have other defaults, so a bucket of one wheel could not be created again by the other.
"""

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from .._fields import SUBJECT_BYTES_MAX, Fields, check_subject, choice, count, payload
from ..errors import _CENTURY, InvalidError, NotFoundError, WrongRevisionError
from ..types import BucketConfig, Payload, Storage
from .link import Link
from .message import Message, header_block
from .reader import LOCAL_API, Entry, Reader, Stream, unix_nanos
from .records import Document
from .requests import call, parse_answer, repeat
from .runtime import operation
from .sources import Source
from .storage import stream_names

STREAM_PREFIX = "KV_"
HISTORY_MAX = 64
EXPECTED_REVISION = "Nats-Expected-Last-Subject-Sequence"
# Leaves the replicas of a new stream to the server, unless its configuration states them.
AUTO_REPLICAS = header_block({"Ringbolt-Replicas": "auto"})


class Bucket:
    def __init__(self, stream: Stream, info: Document) -> None:
        config = info["config"]
        self.link = stream.link
        self._stream = stream
        self._prefix = f"$KV.{stream.name.removeprefix(STREAM_PREFIX)}."
        self._allows_direct = config.get("allow_direct", False)
        self._has_history = config.get("max_msgs_per_subject") != 1
        self._marker_ttl = config.get("subject_delete_marker_ttl", 0) / 1e9

    @operation
    async def put(self, key: str, data: Payload, ttl: float | None) -> int:
        self._check_no_history(key, ttl)
        return await self._write(key, data, {}, ttl)

    @operation
    async def create(self, key: str, data: Payload, ttl: float | None) -> int:
        try:
            return await self._write(key, data, {EXPECTED_REVISION: 0}, ttl)
        except WrongRevisionError:
            marker = await self._entry(key)
            if marker and marker._operation == "put":
                raise
        return await self._write(key, data, {EXPECTED_REVISION: marker.sequence if marker else 0}, ttl)

    @operation
    async def update(self, key: str, data: Payload, revision: int, ttl: float | None) -> int:
        # Without its header, the write would be unconditional.
        if revision is None:
            raise TypeError("revision must be a number, not None")
        self._check_no_history(key, ttl)
        return await self._write(key, data, {EXPECTED_REVISION: count("revision", revision)}, ttl)

    @operation
    async def entry(self, key: str) -> Entry | None:
        return await self._entry(key)

    @operation
    async def delete(self, key: str) -> None:
        await self._write(key, b"", {"KV-Operation": "DEL"}, None)

    @operation
    async def purge(self, key: str, ttl: float | None) -> None:
        await self._write(key, b"", {"KV-Operation": "PURGE", "Nats-Rollup": "sub"}, ttl)

    @operation
    async def keys(self) -> list[str]:
        keys = set()
        async with _reading(Reader(self._stream, ">", lists=True, headers_only=True)) as entries:
            async for entry in entries:
                if entry._operation == "put":
                    keys.add(entry.subject)
                else:
                    keys.discard(entry.subject)
        return sorted(keys)

    @operation
    async def history(self, key: str) -> list[Message]:
        async with _reading(Reader(self._stream, self._subject(key), lists=False)) as entries:
            return [entry async for entry in entries]

    @operation
    async def watch(self, pattern: str) -> Source:
        reader = Reader(
            self._stream, self._prefix + _check_name("key pattern", pattern, "-_/=.*>"), lists=True
        )
        await reader.start()
        return Source(reader)

    @operation
    async def status(self) -> str:
        return json.dumps(await self._stream.info())

    @operation
    async def destroy(self) -> None:
        await call(self.link, f"{self._stream.api}.STREAM.DELETE.{self._stream.name}", is_repeatable=False)

    async def _entry(self, key: str) -> Entry | None:
        subject = self._subject(key)
        direct = f"{self._stream.api}.DIRECT.GET.{self._stream.name}.{subject}"
        if not self._allows_direct or len(direct) > SUBJECT_BYTES_MAX:
            return await self._stream.get({"last_by_subj": subject})
        try:
            return await repeat(self.link, direct, b"", b"", _read_direct, is_repeatable=True)
        except NotFoundError:
            return None

    async def _write(self, key: str, data: Payload, fields: Fields, ttl: float | None) -> int:
        subject = self._subject(key)
        # A bucket's own subjects do not cross a leaf connection.
        if self._stream.api != LOCAL_API:
            subject = check_subject(f"{self._stream.api}.{subject}")
        block = header_block({**fields, "Nats-TTL": self._ttl_header(ttl)})
        return int(
            (await repeat(self.link, subject, payload(data), block, parse_answer, is_repeatable=False))["seq"]
        )

    def _ttl_header(self, ttl: float | None) -> str | None:
        if ttl is None:
            return None
        seconds = _check_ttl("a TTL", ttl)
        # The server would raise it without notice.
        if self._has_history and seconds < self._marker_ttl:
            raise InvalidError(
                f"in a bucket with history, a TTL must be at least the marker TTL of {self._marker_ttl:g}s, "
                f"not {seconds}s"
            )
        return f"{seconds}s"

    def _check_no_history(self, key: str, ttl: float | None) -> None:
        if ttl is not None and self._has_history:
            raise InvalidError(
                f"key {key!r} would return to its previous value after the TTL; "
                "give the TTL when you create the key, or use a bucket with a history of 1"
            )

    def _subject(self, key: str) -> str:
        return check_subject(self._prefix + _check_name("key", key, "-_/=."))


class Buckets:
    """The buckets behind one prefix of the JetStream API."""

    def __init__(self, link: Link, api: str = LOCAL_API) -> None:
        self.link = link
        self._api = api

    @operation
    async def create_bucket(self, config: str, marker_ttl: float | None) -> Bucket:
        options = json.loads(config)
        bucket = options.pop("bucket")
        stream = self._stream(bucket)
        wanted = {"name": stream.name, "subjects": [f"$KV.{bucket}.>"], **_stream_config(options)}
        if marker_ttl is not None:
            wanted["allow_msg_ttl"] = True
            wanted["subject_delete_marker_ttl"] = _check_ttl("the marker TTL", marker_ttl) * 10**9
        subject, body = f"{self._api}.STREAM.CREATE.{stream.name}", json.dumps(wanted).encode()
        return Bucket(
            stream, await repeat(self.link, subject, body, AUTO_REPLICAS, parse_answer, is_repeatable=True)
        )

    @operation
    async def open_bucket(self, name: str) -> Bucket:
        stream = self._stream(name)
        return Bucket(stream, await stream.info())

    @operation
    async def list_buckets(self) -> list[str]:
        names = await stream_names(self.link, self._api)
        return [name.removeprefix(STREAM_PREFIX) for name in names if name.startswith(STREAM_PREFIX)]

    def _stream(self, bucket: str) -> Stream:
        return Stream(
            self.link, self._api, check_subject(STREAM_PREFIX + _check_name("bucket", bucket, "-_"))
        )


def _stream_config(options: Document) -> Document:
    for name in options.keys() - BucketConfig.__annotations__.keys():
        raise InvalidError(f"unknown field {name!r} in the configuration of a bucket")
    return {
        "retention": "limits",
        "storage": choice("storage", options.get("storage"), Storage) or "file",
        "discard": "new",
        "num_replicas": count("num_replicas", options.get("num_replicas")) or 0,
        "max_bytes": count("max_bytes", options.get("max_bytes"), -1) or 0,
        "max_msgs_per_subject": count("history", options.get("history"), 0, HISTORY_MAX) or 1,
        "max_age": options.get("max_age") or 0,
        "allow_direct": True,
        "allow_rollup_hdrs": True,
        "deny_delete": True,
    }


@asynccontextmanager
async def _reading(reader: Reader) -> AsyncIterator[AsyncIterator[Message]]:
    await reader.start()
    try:
        yield reader.stored()
    finally:
        await reader.stop()


def _read_direct(answer: Message) -> Entry:
    # The server's headers follow the publisher's.
    last = dict(answer.header_list)
    return Entry(
        answer, last["Nats-Subject"], int(last["Nats-Sequence"]), unix_nanos(last["Nats-Time-Stamp"])
    )


def _check_ttl(kind: str, ttl: float) -> int:
    """Servers count TTLs in seconds."""
    if not (1 <= ttl <= _CENTURY and ttl == int(ttl)):
        raise InvalidError(f"{kind} must be whole seconds, from 1 second to 100 years, not {ttl}")
    return int(ttl)


def _check_name(kind: str, name: str, symbols: str) -> str:
    """NATS clients cannot address other names."""
    if not re.fullmatch(f"[A-Za-z0-9{re.escape(symbols)}]*", name):
        raise InvalidError(f"{kind} {name!r} may contain only ASCII letters, digits and {symbols}")
    if "" in name.split("."):
        raise InvalidError(f"{kind} {name!r} is empty or has an empty part")
    return name
