"""Deletes tasks or a tenant. The server does that in parts, each of which needs another request."""

import asyncio
import secrets

from .._fields import Fields
from .._requests import Deletion
from ..errors import Error, UncertainError
from ..types import Deleted
from .link import Link
from .records import Document
from .requests import RETRY_SECONDS, Request, ask, is_transient, parse

# Without a timeout, a deletion may go on for this long after its last progress.
STALLED_SECONDS = 300
# How long the server may work on one part.
PART_SECONDS = 2


async def delete(link: Link, capability: str | None, target: Fields, deletion: Deletion) -> Deleted:
    report = await run_deletion(link, capability, target, b"", deletion)
    return Deleted(report["deleted"], report.get("unreachable", ()))


async def run_deletion(
    link: Link, capability: str | None, target: Fields, listed: bytes, deletion: Deletion
) -> Document:
    """Returns the last answer, with the count of all."""
    fields = {
        **target,
        "Nats-Task-Deletion": secrets.token_hex(12),
        "Task-Cancel": "true" if deletion.cancel else None,
        "Task-Erase": "true" if deletion.erase else None,
    }
    deleted = 0
    cursor = None
    obstacle = "the server has not answered"
    try:
        async with asyncio.timeout(
            STALLED_SECONDS if deletion.timeout is None else deletion.timeout
        ) as limit:
            while True:
                request = Request("delete", capability, {**fields, "Task-Cursor": cursor}, listed)
                request.wait = PART_SECONDS
                try:
                    part = parse(await ask(link, request))
                except Error as error:
                    # Only a deletion that has begun outlasts an outage.
                    if cursor is None or not is_transient(error):
                        raise
                    obstacle = str(error)
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                deleted += int(part["deleted"])
                if (cursor := part.get("cursor")) is None:
                    return {**part, "deleted": deleted}
                waiting = part.get("waiting")
                obstacle = f"waiting: {waiting}" if waiting else "more is left"
                if waiting and not part["deleted"]:
                    await asyncio.sleep(RETRY_SECONDS)
                elif deletion.timeout is None:
                    limit.reschedule(link.loop.time() + STALLED_SECONDS)
    except TimeoutError:
        raise UncertainError(
            "the deletion is not finished and may go on in the server, "
            f"so repeat it ({deleted} deleted; {obstacle})"
        ) from None
