"""A worker's membership of its queue, and the order in which its jobs start.

The server sends no more jobs than the worker has slots. A job waits here only while one that the server has
taken back still has its slot, id or key. If that takes long, the job is handed back.
"""

import asyncio
from collections import deque
from contextlib import suppress
from functools import partial

from .._fields import check_capability, check_text, count, encode
from ..errors import Error, InvalidError, NoRespondersError, ProtocolError, RefusedError
from .alarms import Alarms
from .delivery import (
    ACK_PREFIX,
    EXTENSION,
    HANDED_BACK,
    STOPPED,
    Delivery,
    Outcome,
    failure,
    lease_of,
    rejection,
)
from .job import Job
from .link import ATTEMPT_SECONDS, Link, Subscription, within
from .message import Message
from .registry import Keeper
from .runtime import Operation, Taking
from .session import Receiver, Session

CONCURRENCY_MAX = 4096
NAME_BYTES_MAX = 128


class Worker:
    def __init__(self, link: Link, capability: str, name: str, concurrency: int) -> None:
        self.link = link
        self.capability = check_capability(capability)
        self.is_stopping = False
        self.extensions = Alarms(link.loop, Delivery.start_extending)
        count("concurrency", concurrency, 1, CONCURRENCY_MAX)
        if len(check_text("worker name", name).encode()) > NAME_BYTES_MAX:
            raise InvalidError(f"worker name {name!r} must have at most {NAME_BYTES_MAX} bytes")
        self._concurrency = concurrency
        queue = f"task-{capability.replace('.', '~')}"
        self._group = f"{queue};ack;durable;task={encode(name)};slots={concurrency}"
        self._subject = f"$TASK.job.{capability}"
        self._jobs = Subscription(link, Receiver(self._subject, self._receive, self._fail), self._group)
        self._presence = Keeper(link, {"name": name, "caps": [capability], "meta": {"task_worker": True}})
        self._all: set[Delivery] = set()
        self._waiting: list[Delivery] = []
        self._running: set[Delivery] = set()
        # The deliveries that are running or sending their outcome by id, and the running ones by key.
        self._ids: dict[str, Delivery] = {}
        self._keys: dict[str | None, Delivery] = {}
        self._ready: deque[tuple[Delivery, Job]] = deque()
        self._changed = asyncio.Event()
        self._is_drained = False
        # No more handlers start, and their jobs are handed back.
        self._is_closing = False
        self._failure: Error | None = None
        # When to extend each job that a blocked loop has yet to read, by its reply subject.
        self._unread_due: dict[str, float] = {}
        self._visited: Session | None = None

    async def start(self) -> None:
        try:
            with suppress(NoRespondersError, RefusedError):
                await self._presence.start()
            await self._jobs.start()
        except BaseException:
            self._stop()
            # No handler will take the jobs that have arrived, so their leases must run out.
            self._is_drained = True
            for delivery in self._all:
                delivery.dispose()
            raise
        self.link.listeners.add(self._on_link_change)
        self.link.last_duties.add(self._await_end)
        self.link.stand_ins.add(self._stand_in)

    def next(self) -> Operation[Job | None]:
        """Returns None once the worker has stopped and all its jobs have ended."""
        if self._is_closing:
            return Operation(self.link, self._next)
        return Taking(self.link, self._next, self._take)

    def _take(self) -> Job | None:
        """Any thread may call this."""
        try:
            return self._ready.popleft()[1]
        except IndexError:
            return None

    async def _next(self) -> Job | None:
        while (job := self._take()) is None:
            if (self._is_drained and not self._all) or self.link.is_closed:
                self.link.listeners.discard(self._on_link_change)
                self.link.last_duties.discard(self._await_end)
                self.link.stand_ins.discard(self._stand_in)
                if self._failure:
                    raise self._failure
                if not self.is_stopping:
                    self.link.check_open()
                return None
            self._changed.clear()
            await self._changed.wait()
        return job

    def stop(self) -> None:
        self.link.call(self._stop)

    def stop_within(self, timeout: float) -> None:
        # The loop may run later than the next call of next().
        self._is_closing = True
        self.link.call(partial(self._stop_within, timeout))

    async def finish(self, delivery: Delivery, outcome: Outcome) -> None:
        self._running.discard(delivery)
        self._release_key(delivery)
        self._schedule()
        is_over = True
        try:
            await delivery.settle(outcome)
        except asyncio.CancelledError:
            # The loop has cancelled all tasks. The link stays open for a result, which is safe to repeat.
            if outcome.is_success and not delivery.canceled.is_set() and not self.link.is_closed:
                is_over = False
                self.link.spawn(self.give_up(delivery, outcome))
            raise
        except RefusedError as error:
            # Without a permission, the worker would use up the attempts of every job.
            self._fail(error)
            raise
        finally:
            if is_over:
                self._forget(delivery)

    async def give_up(self, delivery: Delivery, outcome: Outcome) -> None:
        """Like finish(), for a failure that no handler waits for. If it is lost, the lease runs out."""
        with suppress(Error):
            await self.finish(delivery, outcome)

    def on_canceled(self, delivery: Delivery) -> None:
        # Canceled jobs must not pile up behind a handler that never returns.
        if delivery in self._waiting:
            self._waiting.remove(delivery)
            self.link.spawn(self.give_up(delivery, STOPPED))

    def on_stopped(self, delivery: Delivery, reason: str) -> None:
        """A stopped handler keeps its slot. One that ran out of time may hang, so it loses its key."""
        self._release_id(delivery)
        if reason != "ended":
            self._release_key(delivery)
        self._schedule()

    async def _await_end(self) -> None:
        # The close would take these jobs from their handlers too, and use an attempt of each.
        if self.link.is_overdue:
            for delivery in list(self._running):
                self._hand_back(delivery)
        while self.link.session and (self._all or not self._is_drained):
            self._changed.clear()
            await self._changed.wait()

    def _stand_in(self, session: Session) -> None:
        """Also extends the jobs that arrive meanwhile, which would otherwise run here and elsewhere."""
        self._visit(session)
        unread = session.wire.unread()
        answers = {message.subject: message for message in unread}
        for delivery in self._all.copy():
            delivery.stand_in(session, answers)
        now = self.link.loop.time()
        earlier, self._unread_due = self._unread_due, {}
        for job in unread:
            if job.subject == self._subject and job.reply and job.reply.startswith(ACK_PREFIX):
                if (due := earlier.get(job.reply, now)) <= now:
                    session.send_past_loop(job.reply, EXTENSION)
                    # Its Delivery will assume that nine tenths of the lease are left.
                    due = now + lease_of(job) / 10
                self._unread_due[job.reply] = due

    def _visit(self, session: Session) -> None:
        """Joins the queue and leaves it at once, because only a connection that has joined can claim jobs."""

        def hand_back(job: Message) -> None:
            if job.reply:
                session.send(job.reply, HANDED_BACK.data, HANDED_BACK.block)

        if session is not self._visited and not all(own.is_held() for own in self._all.copy()):
            self._visited = session
            session.listen_briefly(Receiver(self._subject, hand_back, lambda _: None), self._group)

    def _receive(self, message: Message) -> None:
        if message.reply is None and "Task-Stop" in message.headers:
            for delivery in list(self._all):
                delivery.stop(message.headers.get("Task-Delivery", ""), message.headers["Task-Stop"])
        elif message.reply is None or not message.reply.startswith(ACK_PREFIX):
            self._fail(ProtocolError("a job cannot be acknowledged; connect workers to a ringbolt server"))
        elif self.link.session and self.link.session.wire.has_ended:
            # The job has waited for a blocked loop without a claim, and may be with another worker.
            return
        elif not self._is_drained and not self._adopt(message):
            try:
                delivery = Delivery(self, message)
            except (KeyError, ValueError, OverflowError):
                if self.link.session:
                    self.link.session.send(message.reply, rejection("the job has invalid headers").data)
                return
            self._all.add(delivery)
            self._waiting.append(delivery)
            if self._is_closing:
                delivery.interrupt()
            self._schedule()
            if delivery in self._waiting:
                delivery.limit_wait(delivery.key in self._keys)

    def _adopt(self, message: Message) -> bool:
        token = message.headers.get("Task-Id", "")
        for own in [self._ids.get(token), *self._waiting]:
            if own and own.token == token and own.adopt(message):
                return True
        return False

    def _schedule(self) -> None:
        for delivery in self._waiting[:]:
            if len(self._running) >= self._concurrency:
                break
            if delivery.token not in self._ids and delivery.key not in self._keys:
                self._waiting.remove(delivery)
                if delivery.end_wait():
                    self._begin(delivery)
                else:
                    self._hand_back(delivery)
        self._presence.set_load(len(self._running) / self._concurrency)

    def _begin(self, delivery: Delivery) -> None:
        self._running.add(delivery)
        self._ids[delivery.token] = delivery
        if delivery.key is not None:
            self._keys[delivery.key] = delivery
        if "Task-Resume" in delivery.message.headers:
            self.link.spawn(self._resume(delivery))
        else:
            self._offer(delivery, Job(delivery))

    async def _resume(self, delivery: Delivery) -> None:
        job = Job(delivery)
        try:
            await job.resume()
        except Error as error:
            await self.give_up(delivery, failure(f"cannot resume the task: {error}"))
        except asyncio.CancelledError:
            self._hand_back(delivery)
            raise
        else:
            self._offer(delivery, job)

    def _offer(self, delivery: Delivery, job: Job) -> None:
        if self._is_closing:
            self._hand_back(delivery)
        else:
            self._ready.append((delivery, job))
            self._changed.set()

    def _hand_back(self, delivery: Delivery) -> None:
        delivery.interrupt()
        self.link.spawn(self.give_up(delivery, HANDED_BACK))

    def _forget(self, delivery: Delivery) -> None:
        delivery.dispose()
        self._all.discard(delivery)
        self._release_id(delivery)
        if self._waiting or self.is_stopping:
            self._schedule()
            self._changed.set()

    def _release_id(self, delivery: Delivery) -> None:
        if self._ids.get(delivery.token) is delivery:
            del self._ids[delivery.token]

    def _release_key(self, delivery: Delivery) -> None:
        if self._keys.get(delivery.key) is delivery:
            del self._keys[delivery.key]

    def _on_link_change(self) -> None:
        for delivery in list(self._all):
            delivery.check_hold()
        if self.is_stopping and self.link.session:
            self._visit(self.link.session)
        self._changed.set()

    def _fail(self, error: Error) -> None:
        self._failure = self._failure or error
        self._stop()

    def _stop(self) -> None:
        if not self.is_stopping:
            self.is_stopping = True
            self.link.spawn(self._leave())
            # The subscription may not have followed a reconnect yet.
            if self.link.session:
                self._visit(self.link.session)

    def _stop_within(self, timeout: float) -> None:
        self._stop()
        for delivery in self._waiting[:]:
            delivery.interrupt()
        # A blocking worker's thread takes from it too.
        with suppress(IndexError):
            while True:
                self._hand_back(self._ready.popleft()[0])
        self.link.loop.call_later(timeout, self._interrupt)

    def _interrupt(self) -> None:
        for delivery in list(self._all):
            delivery.interrupt()

    async def _leave(self) -> None:
        try:
            await self._jobs.drain()
            with suppress(Error):
                await within(ATTEMPT_SECONDS, self._presence.leave())
        finally:
            self._is_drained = True
            self._changed.set()
