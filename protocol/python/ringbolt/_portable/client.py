"""The client: requests, replies and the registry. Its other calls raise UnsupportedError."""

import asyncio
import json
import secrets
from collections.abc import Mapping
from typing import Any, NoReturn

from .._fields import check_subject, check_subject_token, choice, format_time, pairs, payload, unsupported
from ..errors import Error, InvalidError, NotFoundError
from ..types import Compression, Payload, Priority, RequestOptions
from .link import Link, within
from .message import Message, header_block
from .options import Options, parse_address
from .registry import Agent, Keeper, Mailbox, Source, check_load
from .requests import call, checked
from .runtime import Closing, Driver, operation
from .tasks import Tasks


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


class Client:
    try_publish = try_publish_batch = publish = Missing("publishing")
    subscribe = Missing("subscribing")
    ack = nak = term = ack_sync = Missing("acknowledging")
    gather = Missing("gather()")
    drain = Missing("drain()")
    next_event = Missing("next_event()")
    server_info = Missing("server_info")
    statistics = Missing("statistics")

    def __init__(self, link: Link) -> None:
        self.link = link
        self._replies = 0
        # The last reply's confirmation, and the first error of a reply since the last flush.
        self._confirmation: asyncio.Future[Error | None] | None = None
        self._reply_error: Error | None = None

    def tasks(self) -> Tasks:
        return Tasks(self.link)

    def streams(self) -> Missing:
        return Missing("streams, buckets and objects")

    def transfers(self) -> Missing:
        return Missing("transfers")

    def is_connected(self) -> bool:
        return self.link.session is not None

    def new_inbox(self) -> str:
        return f"{self.link.options.inbox_prefix}.{secrets.token_hex(11)}"

    @operation
    async def connected(self) -> None:
        await self.link.start()

    @operation
    async def request(
        self, subject: str, data: Payload, options: Mapping[str, Any], timeout: float | None
    ) -> Message:
        timeout = self.link.options.request_timeout if timeout is None else timeout
        reply = await self.link.exchange(check_subject(subject), payload(data), _block(options), timeout)
        return checked(reply) if reply.status == 503 and not reply.data else reply

    @operation
    async def respond(self, request: Message, data: Payload, options: Mapping[str, Any]) -> int:
        if request.reply is None:
            raise InvalidError("the message has no reply subject")
        timeout = self.link.options.request_timeout
        session = self.link.session or await within(timeout, self.link.connected())
        if session.is_congested:
            await within(timeout, session.ping())
        # The two pings keep the errors of other commands apart.
        session.ping()
        session.send(request.reply, payload(data), _block(options, request.correlation_id))
        self._confirmation = session.ping()
        self._confirmation.add_done_callback(self._on_confirmation)
        self._replies += 1
        return self._replies

    @operation
    async def flush(self) -> None:
        self.link.check_open()
        await self._flush()

    def close(self) -> Closing:
        return Closing(self.link, self._close)

    def abort(self) -> None:
        self.link.call(self.link.abort)

    @operation
    async def register(self, text: str) -> Agent:
        registration = json.loads(text)
        if not isinstance(registration.get("ttl"), int | float | None):
            raise InvalidError(f"ttl must be a number of seconds, not {registration['ttl']!r}")
        check_load(registration.get("load", 0))
        if registration.get("inbox") is None:
            registration["inbox"] = secrets.token_hex(11)
        mailbox = Mailbox(self.link, f"$REG.agent.{check_subject_token('inbox', registration['inbox'])}.>")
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
        agents = []
        cursor = None
        while True:
            page = await call(self.link, "$REG.find", {"health": "any", "pick": "all", "cursor": cursor})
            agents += page["agents"]
            if (cursor := page.get("cursor")) is None:
                return json.dumps(agents)

    @operation
    async def get_agent(self, id: str) -> str:
        try:
            return json.dumps(await call(self.link, f"$REG.get.{check_subject_token('agent id', id)}"))
        except NotFoundError:
            return "null"

    @operation
    async def watch_agents(self) -> Source:
        mailbox = Mailbox(self.link, "$EVENTS.agent.*")
        await mailbox.start()
        return Source(mailbox)

    def _on_confirmation(self, confirmation: asyncio.Future[Error | None]) -> None:
        self._reply_error = self._reply_error or confirmation.result()

    async def _flush(self) -> None:
        if self._confirmation:
            await within(self.link.options.request_timeout, asyncio.wait([self._confirmation]))
        if error := self._reply_error:
            self._reply_error = None
            raise error

    async def _close(self) -> None:
        try:
            await self._flush()
        finally:
            await self.link.close()


def open(servers: str, options: list[tuple[str, str]]) -> tuple[Client, Driver]:
    addresses = [parse_address(text.strip()) for text in servers.split(",")]
    client = Client(Link(addresses, Options(dict(options))))
    return client, Driver(client.close())


def _block(options: Mapping[str, Any], correlation_id: int = 0) -> bytes:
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
        "Ringbolt-Deadline": format_time(options.get("deadline")),
        "Ringbolt-Correlation-Id": correlation_id or None,
    }
    return header_block(fields, pairs(options.get("headers")))
