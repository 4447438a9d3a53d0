"""Object stores, in the format that NATS clients use."""

import json
from contextlib import suppress
from typing import Self, Unpack, cast

from .. import _native
from .._convert import dump_config, load_info, pieces
from ..errors import ClosedError, Error, NotFoundError
from ..types import ObjectInfo, ObjectOptions, ObjectStoreConfig, Payload, Readable, StreamInfo
from ._runner import Runner
from ._sources import Reader


class Upload:
    """An object that is being written. The end of `with` finishes it, or aborts it after an exception."""

    def __init__(self, runner: Runner, upload: _native.Upload) -> None:
        self._runner = runner
        self._upload = upload
        self._has_ended = False

    async def write(self, data: Payload | Readable) -> None:
        """Appends bytes or the rest of a binary file. A failed or cancelled write aborts the upload."""
        try:
            for piece in pieces(data):
                await self._runner.run(self._upload.write(piece))
        except BaseException:
            await self._discard()
            raise

    async def finish(self) -> ObjectInfo:
        """Makes the object visible, in place of the previous one with its name."""
        self._has_ended = True
        return cast(ObjectInfo, json.loads(await self._runner.run(self._upload.finish())))

    async def abort(self) -> None:
        """Removes the data that was written, unless the upload has ended."""
        self._has_ended = True
        with suppress(ClosedError):
            await self._runner.run(self._upload.abort())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, _type: object, cause: BaseException | None, _traceback: object) -> None:
        if cause is not None:
            await self._discard()
        elif not self._has_ended:
            await self.finish()

    async def _discard(self) -> None:
        """Aborts without hiding or holding up the exception that is being raised."""
        with suppress(Error):
            await self._runner.run(self._upload.abort(), self._runner.connection.grace)


class Download:
    """Yields the chunks of an object. ProtocolError replaces the last one if the digest does not match."""

    def __init__(self, runner: Runner, download: _native.Download, info: str) -> None:
        self._runner = runner
        self._download = download
        self.info: ObjectInfo = json.loads(info)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        chunk = await self._runner.run(self._download.next_chunk())
        if chunk is None:
            raise StopAsyncIteration
        return chunk


class ObjectStore:
    """Named data of any size."""

    def __init__(self, runner: Runner, store: _native.ObjectStore) -> None:
        self._runner = runner
        self._store = store

    async def put(self, name: str, data: Payload | Readable, **options: Unpack[ObjectOptions]) -> ObjectInfo:
        """Stores bytes or the rest of a binary file. The previous object stays until all is stored."""
        upload = await self.upload(name, **options)
        await upload.write(data)
        return await upload.finish()

    async def get(self, name: str) -> bytes | None:
        """Returns None if the object is absent or deleted."""
        found = await self._runner.run(self._store.download(name))
        return b"".join([chunk async for chunk in Download(self._runner, *found)]) if found else None

    async def upload(self, name: str, **options: Unpack[ObjectOptions]) -> Upload:
        """Like put(), for data that is produced in parts."""
        given = options.get("headers", {})
        headers = {header: [value] if isinstance(value, str) else value for header, value in given.items()}
        meta = json.dumps({**options, "name": name, "headers": headers})
        return Upload(self._runner, await self._runner.run(self._store.upload(meta)))

    async def download(self, name: str) -> Download:
        """Like get(), in bounded memory. Raises NotFoundError if the object is absent or deleted."""
        found = await self._runner.run(self._store.download(name))
        if found is None:
            raise NotFoundError(f"object {name!r} not found", 404)
        return Download(self._runner, *found)

    async def info(self, name: str) -> ObjectInfo | None:
        return cast("ObjectInfo | None", json.loads(await self._runner.run(self._store.info(name))))

    async def list_objects(self) -> list[ObjectInfo]:
        return cast(list[ObjectInfo], json.loads(await self._runner.run(self._store.list_objects())))

    async def delete(self, name: str) -> bool:
        """Returns whether the object existed."""
        return await self._runner.run(self._store.delete(name))

    async def link(self, name: str, target: ObjectInfo) -> ObjectInfo:
        """Adds a name for an object of this or another store. get() and download() follow it."""
        operation = self._store.link(name, json.dumps(target))
        return cast(ObjectInfo, json.loads(await self._runner.run(operation)))

    async def watch(self) -> Reader[ObjectInfo]:
        """Yields the latest info of each object, and then every change."""
        source = await self._runner.run(self._store.watch())
        return Reader(self._runner, source, lambda message: json.loads(message.data))

    async def seal(self) -> None:
        """Makes the store read-only for good."""
        await self._runner.run(self._store.seal())

    async def status(self) -> StreamInfo:
        return cast(StreamInfo, load_info(await self._runner.run(self._store.status())))

    async def destroy(self) -> None:
        """Deletes the store from the server."""
        await self._runner.run(self._store.destroy())


class Objects:
    """The object stores of the client's account."""

    def __init__(self, runner: Runner, streams: _native.Streams) -> None:
        self._runner = runner
        self._streams = streams

    def in_domain(self, domain: str) -> "Objects":
        """Returns the object stores of another JetStream domain."""
        return Objects(self._runner, self._streams.in_domain(domain))

    async def create(self, bucket: str, **config: Unpack[ObjectStoreConfig]) -> ObjectStore:
        """Also succeeds if the store exists with the same configuration."""
        operation = self._streams.create_object_store(dump_config({"bucket": bucket, **config}))
        return ObjectStore(self._runner, await self._runner.run(operation))

    async def open(self, bucket: str) -> ObjectStore:
        return ObjectStore(self._runner, await self._runner.run(self._streams.open_object_store(bucket)))

    async def list_stores(self) -> list[str]:
        return await self._runner.run(self._streams.list_object_stores())
