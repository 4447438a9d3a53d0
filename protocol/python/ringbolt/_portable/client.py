"""The client: messages, the registry, and the way to tasks and buckets. The rest raises UnsupportedError."""

import asyncio
import json
import re
import secrets
from collections.abc import Mapping
from typing import Any, NoReturn, get_args

from .._fields import (
    check_pattern,
    check_subject,
    check_subject_token,
    check_timeout,
    choice,
    count,
    format_time,
    pairs,
    payload,
    unsupported,
)
from .._values import unix_time
from ..errors import Error, InvalidError, NotFoundError
from ..types import Compression, Payload, Priority, RequestOptions, SlowConsumerPolicy
from .buckets import Buckets
from .link import Link, within
from .message import Message, header_block
from .options import Options, parse_address
from .publisher import Outgoing, Publisher
from .registry import Agent, Keeper, Watch, check_load, list_agents
from .requests import call, checked
from .runtime import Closing, Driver, operation
from .sources import Calls, Mailbox, Source
from .tasks import Tasks

QUEUE_NAME = re.compile(r"[^\0- \x7f]{1,255}")


class Missing:
    """Stands for a part of the extension module. Calling it, or any of its methods, fails."""

    def __init__(self, feature: str) -> None:
        self._feature = feature

    def __call__(self, *_: object) -> NoReturn:
        raise unsupported(self._feature)

    def __getattr__(self, name: str) -> "Missing":
        if name.startswith("_"):
            raise AttributeError(name)
        return self


class Streams(Buckets):
    """Of the streams of the extension module, only buckets are here."""

    def in_domain(self, domain: str) -> "Streams":
        return Streams(self.link, f"$JS.{check_subject_token('domain', domain)}.API")

    def __getattr__(self, name: str) -> Missing:
        if name.startswith("_"):
            raise AttributeError(name)
        return Missing("streams and objects")


class Client:
    ack = nak = term = ack_sync = Missing("acknowledging")
    gather = Missing("gather()")
    drain = Missing("drain()")
    next_event = Missing("next_event()")
    server_info = Missing("server_info")
    statistics = Missing("statistics")

    def __init__(self, link: Link) -> None:
        self.link = link
        self._publisher = Publisher(link)

    def tasks(self) -> Tasks:
        return Tasks(self.link)

    def streams(self) -> Streams:
        return Streams(self.link)

    def transfers(self) -> Missing:
        return Missing("transfers")

    def is_connected(self) -> bool:
        return self.link.session is not None

    def new_inbox(self) -> str:
        return f"{self.link.options.inbox_prefix}.{secrets.token_hex(11)}"

    @operation
    async def connected(self) -> None:
        await self.link.start()

    def try_publish(self, subject: str, data: Payload, options: Mapping[str, Any]) -> None:
        """Leaves every message to publish(), which runs on the event loop."""

    def try_publish_batch(
        self, subject: str, payloads: list[Payload], start: int, options: Mapping[str, Any]
    ) -> int:
        return start

    @operation
    async def publish(self, subject: str, data: Payload, options: Mapping[str, Any]) -> int:
        others = dict(options)
        reply = others.pop("reply", None)
        correlation_id = count("correlation_id", others.pop("correlation_id", None), 0, 2**64 - 1)
        block = _block(others, correlation_id)
        message = Outgoing(
            check_subject(subject), payload(data), block, "" if reply is None else check_subject(reply)
        )
        return await self._send(message)

    @operation
    async def subscribe(self, pattern: str, queue: str | None, slow_consumer: str | None) -> Source:
        if choice("slow_consumer", slow_consumer, SlowConsumerPolicy):
            raise unsupported("the option slow_consumer")
        if queue is not None and not QUEUE_NAME.fullmatch(queue):
            raise InvalidError(f"queue {queue!r} is empty or too long, or has a space")
        if queue and ";" in queue:
            raise unsupported("a queue with options")
        mailbox = Mailbox(self.link, check_pattern(pattern), queue or "")
        await mailbox.start()
        return Source(mailbox)

    @operation
    async def request(
        self, subject: str, data: Payload, options: Mapping[str, Any], timeout: float | None
    ) -> Message:
        timeout = self.link.options.request_timeout if timeout is None else timeout
        request = check_subject(subject), payload(data), _block(options)
        if self._publisher.has_unsent:
            deadline = self.link.loop.time() + timeout
            await within(check_timeout(timeout), self._publisher.wait_until_sent())
            timeout = max(0, deadline - self.link.loop.time())
        reply = await self.link.exchange(*request, timeout)
        return checked(reply) if reply.status == 503 and not reply.data else reply

    @operation
    async def respond(self, request: Message, data: Payload, options: Mapping[str, Any]) -> int:
        if request.reply is None:
            raise InvalidError("the message has no reply subject")
        if request.reply.startswith("$JS.ACK."):
            raise unsupported("answering a message of a consumer or an ack group")
        priority = request.priority if request.priority in get_args(Priority) else None
        block = _block({"priority": priority, **options}, request.correlation_id)
        return await self._send(Outgoing(request.reply, payload(data), block))

    @operation
    async def flush(self) -> None:
        self.link.check_open()
        await self._publisher.flush()

    def close(self) -> Closing:
        return Closing(self.link, self._close)

    def abort(self) -> None:
        self.link.call(self.link.abort)
        self._publisher.check_settled()

    @operation
    async def register(self, text: str) -> Agent:
        registration = json.loads(text)
        if not isinstance(registration.get("ttl"), int | float | None):
            raise InvalidError(f"ttl must be a number of seconds, not {registration['ttl']!r}")
        check_load(registration.get("load", 0))
        if registration.get("inbox") is None:
            registration["inbox"] = secrets.token_hex(11)
        mailbox = Calls(self.link, f"$REG.agent.{check_subject_token('inbox', registration['inbox'])}.>")
        keeper = Keeper(self.link, registration)
        agent = Agent(mailbox, keeper)
        await mailbox.start()
        await keeper.start()
        return agent

    @operation
    async def find_agents(self, query: str) -> str:
        return json.dumps(
            {"cursor": None, "stale": False} | await call(self.link, "$REG.find", json.loads(query))
        )

    @operation
    async def list_agents(self) -> str:
        return json.dumps(await list_agents(self.link))

    @operation
    async def get_agent(self, id: str) -> str:
        try:
            return json.dumps(await call(self.link, f"$REG.get.{check_subject_token('agent id', id)}"))
        except NotFoundError:
            return "null"

    @operation
    async def watch_agents(self) -> Source:
        watch = Watch(self.link)
        await watch.start()
        return Source(watch)

    async def _send(self, message: Outgoing) -> int:
        number = await self._publisher.publish(message)
        # A program with a backlog may never yield, but its messages must go out and urgent calls come in.
        await asyncio.sleep(0)
        return number

    async def _close(self) -> None:
        """A cancellation leaves the link open, because the caller then aborts it or closes it again."""
        try:
            await self._publisher.flush()
        except Error:
            await self.link.close()
            raise
        await self.link.close()


def open(servers: str, options: list[tuple[str, str]]) -> tuple[Client, Driver]:
    addresses = [parse_address(text.strip()) for text in servers.split(",")]
    client = Client(Link(addresses, Options(dict(options))))
    return client, Driver(client.close())


def _block(options: Mapping[str, Any], correlation_id: int | None = None) -> bytes:
    for name in options.keys() - {"headers", "priority", "compression", "deadline"}:
        if name not in RequestOptions.__annotations__:
            raise TypeError(f"unexpected keyword argument {name!r}")
        if options[name]:
            raise unsupported(f"the option {name}")
    priority = choice("priority", options.get("priority"), Priority)
    compression = choice("compression", options.get("compression"), Compression)
    fields = {
        "Ringbolt-Priority": None if priority == "normal" else priority,
        "Ringbolt-Compression": None if compression == "none" else compression,
        "Ringbolt-Deadline": format_time(unix_time("deadline", options.get("deadline"))),
        "Ringbolt-Correlation-Id": correlation_id or None,
    }
    return header_block(fields, pairs(options.get("headers")))
