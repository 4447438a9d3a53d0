"""Keeps agents registered, and follows the registry."""

import asyncio
import json
import math
import time
import weakref
from contextlib import suppress
from typing import NamedTuple

from ..errors import ClosedError, Error, InvalidError, NotFoundError, SlowConsumerError
from .link import Link, wait_for
from .message import Message
from .records import Document
from .requests import RETRY_SECONDS, call, has_status, is_transient
from .runtime import operation
from .session import Session
from .sources import Follower, Mailbox, Source

# The registry of a hub accepts the agents of leaf nodes only with a TTL.
LEAF_TTL_SECONDS = 30
REPAIR_SECONDS = 0.5
# The shortest time between two reports of a worker's load.
REPORT_SECONDS = 0.25


def check_load(load: float) -> float:
    if not 0 <= load < math.inf:
        raise InvalidError(f"a load must be 0 or more, not {load}")
    return load


class Lease(NamedTuple):
    id: str = ""
    secret: str | None = None
    # The server that the agent would end with.
    server: str | None = None


class Keeper:
    """Renews one registration, and repeats it after a reconnect or an expiry."""

    def __init__(self, link: Link, registration: Document) -> None:
        self.link = link
        self.lease = Lease()
        self.error: Error | None = None
        self._registration: Document = {"load": 0, "healthy": True, **registration}
        self._busy_limit = registration.get("ttl") or math.inf
        self._busy_since = math.inf
        self._outdated = asyncio.Event()
        self._renewer: asyncio.Task[None] | None = None

    async def start(self) -> None:
        await self._register()
        self.link.listeners.add(self._outdated.set)
        self._renewer = self.link.spawn(self._keep())

    def set_load(self, load: float) -> None:
        self._registration["load"] = load
        self._outdated.set()

    def set_busy(self, is_busy: bool) -> None:
        """An agent is unhealthy while it has been busy for longer than its TTL. Any thread may call this."""
        was_stuck = self._is_stuck()
        self._busy_since = time.monotonic() if is_busy else math.inf
        if was_stuck:
            self.link.call_soon(self._outdated.set)

    async def report(self, load: float, healthy: bool) -> None:
        self._registration |= {"load": check_load(load), "healthy": bool(healthy)}
        self._busy_since = max(self._busy_since, time.monotonic())
        try:
            await self._renew()
        except Error:
            self._outdated.set()
            raise

    async def leave(self) -> None:
        """Without a connection, the registration has ended already or ends with its TTL."""
        if self._renewer is None:
            return
        self._renewer.cancel()
        self._renewer = None
        self.link.listeners.discard(self._outdated.set)
        await self._release(self.lease)

    def _is_stuck(self) -> bool:
        return time.monotonic() - self._busy_since > self._busy_limit

    def _state(self) -> Document:
        return {
            "load": self._registration["load"],
            "healthy": not self._is_stuck() and self._registration["healthy"],
        }

    async def _keep(self) -> None:
        # An agent without a TTL renews too, because a leaf node may switch to its hub's registry.
        interval = (self._registration.get("ttl") or LEAF_TTL_SECONDS) / 3
        pause = min(interval, REPORT_SECONDS)
        while True:
            await wait_for(
                self._outdated, (min(interval, REPAIR_SECONDS) if self.error else interval) - pause
            )
            try:
                await self.link.connected()
                self._outdated.clear()
                await self._refresh()
                self.error = None
            except Error as error:
                self.error = error
            await asyncio.sleep(pause)

    async def _refresh(self) -> None:
        old = self.lease
        if old.server == self.link.info.get("server_id"):
            try:
                await self._renew()
                return
            except Error as error:
                if not has_status(error, 403, 404):
                    raise
        await self._register()
        self.link.spawn(self._discard(old))
        # A report may have gone to the old registration meanwhile.
        await self._renew()

    async def _register(self) -> None:
        """The request outlasts a cancellation, because only its answer allows the agent to leave."""

        async def request() -> None:
            try:
                lease = await self._request_lease()
            except Error as error:
                if not answer.done():
                    answer.set_exception(error)
                return
            if answer.done():
                await self._discard(lease)
            else:
                self.lease = lease
                answer.set_result(None)

        def on_end(_: object) -> None:
            if not answer.done():
                answer.set_exception(ClosedError("the client is closed"))

        answer: asyncio.Future[None] = self.link.loop.create_future()
        self.link.spawn(request()).add_done_callback(on_end)
        await answer

    async def _request_lease(self) -> Lease:
        try:
            found = await call(
                self.link, "$REG.register", self._registration | self._state(), is_repeatable=False
            )
        except Error as error:
            if self._registration.get("ttl") is not None or not has_status(error, 400):
                raise
            self._registration["ttl"] = LEAF_TTL_SECONDS
            return await self._request_lease()
        return Lease(found["id"], found.get("lease"), self.link.info.get("server_id"))

    async def _renew(self) -> None:
        body = {"lease": self.lease.secret, **self._state()}
        await call(self.link, f"$REG.renew.{self.lease.id}", body, is_repeatable=False)

    async def _release(self, lease: Lease) -> None:
        if self.link.session:
            with suppress(NotFoundError):
                await call(self.link, f"$REG.leave.{lease.id}", {"lease": lease.secret})

    async def _discard(self, lease: Lease) -> None:
        with suppress(Error):
            await self._release(lease)


class Watch(Follower):
    """Events are not stored, so a listing replaces those before the start, a reconnect or a gap."""

    def __init__(self, link: Link) -> None:
        super().__init__(link, "$EVENTS.agent.*")
        self._known: dict[str, Document] = {}
        # The connection whose events continue the listing. None after a gap.
        self._listed: Session | None = None

    async def _begin(self) -> None:
        await self._list()

    async def _step(self) -> None:
        try:
            if self._listed is not await self.link.connected():
                await self._list()
            elif events := self._mailbox.pop(1):
                self._read(events[0])
            else:
                await self._mailbox.wait()
        except SlowConsumerError:
            self._listed = None
        except Error as error:
            if not is_transient(error):
                raise
            await asyncio.sleep(RETRY_SECONDS)

    async def _list(self) -> None:
        session = await self.link.connected()
        # After a reconnect, the subscription must precede the listing.
        await session.ping()
        # An old event could bring back an agent whose end was missed.
        self._mailbox.clear()
        agents = {agent["id"]: agent for agent in await list_agents(self.link)}
        for gone in [agent for id, agent in self._known.items() if id not in agents]:
            self._apply("down", gone, "unknown")
        for agent in agents.values():
            self._apply("up", agent)
        self._listed = session

    def _read(self, event: Message) -> None:
        # Another program may have published something else on the subjects of events.
        with suppress(ValueError, RecursionError):
            match json.loads(event.data):
                case {"event": str(kind), "agent": {"id": str(), "healthy": bool()} as agent} as change:
                    self._apply(kind, agent, change.get("reason"))

    def _apply(self, event: str, agent: Document, reason: str | None = None) -> None:
        """Compares with the known agents, so that no change is reported twice."""
        before = self._known.get(agent["id"])
        if event == "down":
            if before is None:
                return
            del self._known[agent["id"]]
        else:
            self._known[agent["id"]] = agent
            if before and before["healthy"] == agent["healthy"]:
                return
            event = "up" if before is None else "healthy" if agent["healthy"] else "unhealthy"
        change = {"event": event, "agent": agent, "reason": reason}
        self._ready.append(Message(event, "", json.dumps(change).encode(), None))


class Agent(Source):
    def __init__(self, mailbox: Mailbox, keeper: Keeper) -> None:
        async def leave() -> None:
            with suppress(Error):
                await keeper.leave()

        super().__init__(mailbox)
        self._keeper = keeper
        self.set_busy = keeper.set_busy
        weakref.finalize(self, keeper.link.call_soon, lambda: keeper.link.spawn(leave())).atexit = False

    def agent_id(self) -> str:
        return self._keeper.lease.id

    def agent_error(self) -> Error | None:
        return self._keeper.error

    @operation
    async def report(self, load: float, healthy: bool) -> None:
        await self._keeper.report(load, healthy)

    @operation
    async def leave(self) -> None:
        try:
            await self._keeper.leave()
        finally:
            await self._feed.stop()


async def list_agents(link: Link) -> list[Document]:
    agents = []
    cursor = None
    while True:
        page = await call(link, "$REG.find", {"health": "any", "pick": "all", "cursor": cursor})
        agents += page["agents"]
        if (cursor := page.get("cursor")) is None:
            return agents
