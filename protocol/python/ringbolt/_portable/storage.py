"""Creates or changes the streams that store tasks and their output. The defaults are the server's."""

from .._fields import count
from ..errors import ApiError, InvalidError, NotFoundError
from .link import Link
from .records import Document
from .requests import api_error, call, has_streams, needs_streams

DAY_NANOS = 86_400 * 10**9
RECORDS = {
    "name": "TASKS",
    "subjects": ["$TASK.state.>"],
    "max_msgs_per_subject": 1,
    "discard": "new",
    "discard_new_per_subject": True,
    "republish": {"src": "$TASK.state.>", "dest": "$TASK.event.>", "headers_only": True},
    "max_age": 14 * DAY_NANOS,
    "num_replicas": 3,
}
OUTPUT = {"name": "TASK_OUTPUT", "subjects": ["$TASKDATA.output.>"], "max_age": 3 * DAY_NANOS}
OUTPUT_BYTES = 1 << 30
OUTPUT_QUOTA_PARTS = 8

# JetStream's error codes.
NAME_IN_USE = 10058
NOT_CLUSTERED = 10074


def changes(replicas: int | None, max_age: float | None, max_bytes: int | None = None) -> Document:
    if max_age is not None and not 10 <= max_age < 2**63 / 1e9:
        raise InvalidError(f"max_age must be from 10 seconds to 292 years, not {max_age}")
    wanted = {
        "num_replicas": count("replicas", replicas, 1, 5),
        "max_age": max_age and round(max_age * 1e9),
        "max_bytes": count("max_bytes", max_bytes),
    }
    return {name: value for name, value in wanted.items() if value is not None}


async def setup(link: Link, wanted: Document) -> None:
    found = await _records(link, wanted)
    # The queues go first, because a queue with too few replicas refuses new members.
    if "num_replicas" in wanted:
        for name in await stream_names(link):
            if name.startswith("GROUP_task-") or name in ("TASK_OUTPUT", "TASK_SCHEDULES"):
                await _update(link, await _config(link, name), {"num_replicas": wanted["num_replicas"]})
    await _update(link, found, wanted)


async def setup_output(link: Link, wanted: Document) -> None:
    replicas = (await _records(link, {}))["num_replicas"]
    quota = (await call(link, "$JS.API.INFO"))["limits"]["max_storage"]
    size = min(OUTPUT_BYTES, quota // OUTPUT_QUOTA_PARTS) if quota > 0 else OUTPUT_BYTES
    found = await _find_or_create(link, {**OUTPUT, "num_replicas": replicas, "max_bytes": size, **wanted})
    await _update(link, found, wanted)


async def stream_names(link: Link, api: str = "$JS.API") -> list[str]:
    names: list[str] = []
    while page := (await call(link, f"{api}.STREAM.NAMES", {"offset": len(names)}))["streams"]:
        names += page
    return names


async def _records(link: Link, wanted: Document) -> Document:
    if not has_streams(link):
        raise needs_streams()
    try:
        return await _find_or_create(link, RECORDS | wanted)
    except ApiError as error:
        if error.error_code != NOT_CLUSTERED or "num_replicas" in wanted:
            raise
    return await _records(link, wanted | {"num_replicas": 1})


async def _config(link: Link, name: str) -> Document:
    return dict((await call(link, f"$JS.API.STREAM.INFO.{name}"))["config"])


async def _find_or_create(link: Link, config: Document) -> Document:
    name = config["name"]
    try:
        found = await _config(link, name)
    except NotFoundError:
        try:
            await call(link, f"$JS.API.STREAM.CREATE.{name}", config)
        except ApiError as error:
            if error.error_code != NAME_IN_USE:
                raise
        found = await _config(link, name)
    if found.get("subjects") != config["subjects"]:
        raise api_error(f"stream {name} exists, but does not store {config['subjects'][0]}", 400, NAME_IN_USE)
    return found


async def _update(link: Link, found: Document, wanted: Document) -> None:
    config = found | wanted
    if "max_age" in wanted:
        config["duplicate_window"] = min(found.get("duplicate_window", 0), wanted["max_age"])
    if config != found:
        await call(link, f"$JS.API.STREAM.UPDATE.{found['name']}", config)
