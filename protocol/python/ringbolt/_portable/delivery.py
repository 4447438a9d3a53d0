"""The life of one job in a worker: its lease, its requests and its outcome.

After a reconnect, the worker claims its jobs. One without a key runs on in any case, since the first result
wins. One with a key is canceled, since the key may now be with another worker, unless its server has
announced its end and the claim is granted in time. If its handler finishes without having learned of that,
the server takes the result unless another run has started. When the server stops a job, extensions go on
until the handler returns, which keeps the slot taken.
"""

import asyncio
import json
import math
import re
import string
from collections.abc import Callable, Mapping
from typing import NamedTuple, Protocol
from urllib.parse import quote

from .._fields import Fields, one_line, parse_millis
from ..errors import Error, InvalidError, NoRespondersError, TaskCanceledError
from .alarms import Alarms
from .link import ATTEMPT_SECONDS, LOG, Link
from .message import Message, header_block, ordinal
from .requests import GONE, RETRY_SECONDS, Request, ask, checked, has_status, is_transient
from .session import Session

ACK_PREFIX = "$JS.ACK."
TOKEN = re.compile(r"[\w%-]{1,200}", re.ASCII)
LEASE_SECONDS = 30
EXTENSION = b"+WPI"
# How often a job is extended while only the answer can stop it, because the worker has no subscription.
UNSUBSCRIBED_SECONDS = 1
# How long a job with a key runs on without a granted claim. The server waits longer.
CLAIM_SECONDS = 3
CLAIM_INTERVAL_SECONDS = 0.5
CLAIMED = 202
# The bounds of a job's wait for a slot. The lower one keeps a tiny timeout from causing a busy loop.
PATIENCE_SECONDS_MIN = 0.05
PATIENCE_SECONDS_MAX = 1
DETAIL_BYTES_MAX = 8192
OMISSION = b"\n[...]\n"
UNESCAPED = string.punctuation.replace("%", " ")
RESULT = header_block({"Ringbolt-Ack": "result"})


class Outcome(NamedTuple):
    is_success: bool
    data: bytes
    block: bytes = b""
    # The children whose failure has ended the attempt, as the value of a header.
    cause: str | None = None


# Only frees the slot of a job that the server has stopped.
STOPPED = Outcome(False, b"-NAK")
HANDED_BACK = Outcome(False, b"-NAK", header_block({"Task-Hand-Back": "true"}))
DECLINED = Outcome(
    False,
    b"-NAK the worker has declined the job",
    header_block({"Task-Hand-Back": "true", "Nats-Task-Decline": "true"}),
)


def failure(reason: str, detail: str = "", delay: float | None = None) -> Outcome:
    # The JSON form keeps a reason such as "5s" from passing for a delay. A delay of 0 would mean the backoff.
    fields: dict[str, object] = {"reason": one_line(reason)}
    if delay is not None:
        fields["delay"] = round(max(delay, 0.001) * 1e9)
    return Outcome(False, f"-NAK {json.dumps(fields, ensure_ascii=False)}".encode(), _detail_block(detail))


def rejection(reason: str, detail: str = "") -> Outcome:
    return Outcome(False, f"+TERM {one_line(reason)}".encode(), _detail_block(detail))


def lease_of(job: Message) -> float:
    """How long the server leaves the job with a silent worker."""
    return parse_millis(job.headers.get("Task-Lease")) or LEASE_SECONDS


def _detail_block(detail: str) -> bytes:
    if len(data := detail.encode()) > DETAIL_BYTES_MAX:
        half = (DETAIL_BYTES_MAX - len(OMISSION)) // 2
        detail = (data[:half] + OMISSION + data[-half:]).decode(errors="ignore")
    return header_block({"Task-Error-Detail": quote(detail, UNESCAPED) or None})


def _names(job: Message) -> tuple[str, str]:
    """How the server names this delivery when it stops it, and what identifies the job across deliveries."""
    tokens = (job.reply or "").split(".")
    # The long form has a domain and an account too.
    attempt, sequence, _, stored = tokens[4:8] if len(tokens) == 9 else tokens[6:10]
    return f"{attempt}.{sequence}", f"{sequence}.{stored}"


class Owner(Protocol):
    """What a delivery uses of its worker."""

    link: Link
    capability: str
    is_stopping: bool
    extensions: Alarms["Delivery"]

    def on_canceled(self, delivery: "Delivery") -> None: ...
    def on_stopped(self, delivery: "Delivery", reason: str) -> None: ...
    async def finish(self, delivery: "Delivery", outcome: Outcome) -> None: ...
    async def give_up(self, delivery: "Delivery", outcome: Outcome) -> None: ...


class Delivery:
    def __init__(self, owner: Owner, message: Message) -> None:
        self.owner = owner
        self.link = link = owner.link
        self.message = message
        self.token = message.headers["Task-Id"]
        if not TOKEN.fullmatch(self.token):
            raise ValueError("the job has no valid id")
        self.attempt = ordinal(message, "Ringbolt-Deliveries")
        self.key = message.headers.get("Task-Key")
        self.timeout = parse_millis(message.headers.get("Task-Timeout"))
        self.canceled = asyncio.Event()
        self.has_written = False
        # How many chunks of earlier attempts at this step precede the checkpoint that this one starts from.
        self.kept = 0
        # The handler has ended, though its outcome may still wait for its output to be stored.
        self.has_handler_ended = False
        # Replaces the outcome of a canceled handler.
        self._release = STOPPED
        # The latest delivery of the job to this worker, and the connection that it came on.
        self._latest = message
        self._session = link.session
        self._arrival = link.loop.time()
        self._lease = lease_of(message)
        # The server's timer started before the job arrived.
        self._held_until = self._arrival + 0.9 * self._lease
        # The job came on an earlier connection, so each extension claims it.
        self._has_moved = False
        # The job may be with another worker, which a message about it could disturb.
        self._is_lost = False
        # The handler may know of the cancellation and have cut its work short, or the job has come again.
        self._is_cancel_final = False
        # The subject of the answer to the last extension of stand_in(), and when that was sent.
        self._stand_in_extension = "", self._arrival
        self._outcome: Outcome | None = None
        self._requests: set[asyncio.Timeout] = set()
        self._extender: asyncio.Task[None] | None = None
        self._patience: asyncio.TimerHandle | None = None
        owner.extensions.add(self, min(UNSUBSCRIBED_SECONDS, self._lease / 3))

    def is_canceled(self) -> bool:
        """Also notices a lease that ran out while the event loop was blocked. Any thread may call this."""
        return self.canceled.is_set() or (self._outcome is None and not self._may_continue())

    def tell_canceled(self) -> bool:
        """Like is_canceled(), for the handler."""
        if is_canceled := self.is_canceled():
            self._is_cancel_final = True
        return is_canceled

    def check_running(self) -> None:
        if self.tell_canceled():
            raise TaskCanceledError("the job was canceled")
        if self._outcome:
            raise InvalidError("the job's handler has returned")

    def check_hold(self) -> None:
        if not self._may_continue():
            self._lose()

    def stop(self, name: str, reason: str) -> None:
        """Applies a stop from the server, if that names this delivery."""
        if name == _names(self._latest)[0]:
            self._stop(reason)

    def interrupt(self) -> None:
        """Cancels the job, and hands it back when its handler has stopped, unless that has ended in time."""
        if self._outcome is None and not self.has_handler_ended and not self.is_canceled():
            self._release = HANDED_BACK
            self._is_cancel_final = True
            self._cancel()

    def limit_wait(self, is_key_taken: bool) -> None:
        """Hands the job back unless it can start soon, because the server counts the attempt's time."""
        patience = max((self.timeout or math.inf) / 2, PATIENCE_SECONDS_MIN)
        # Another worker would not wait for the key.
        if not is_key_taken:
            patience = min(patience, PATIENCE_SECONDS_MAX)
        if patience < math.inf:
            self._patience = self.link.loop.call_at(self._arrival + patience, self.interrupt)

    def end_wait(self) -> bool:
        """Returns whether the job may start, which it may not if its wait has shortened its timeout."""
        if self._patience is None:
            return True
        self._patience.cancel()
        return self.link.loop.time() - self._arrival <= (self.timeout or math.inf) / 100

    def adopt(self, message: Message) -> bool:
        """Continues this run, or sends its result, under a new delivery of the job. Otherwise gives way."""
        name, job = _names(message)
        own_name, own_job = _names(self._latest)
        if job != own_job:
            return False
        if self._outcome is None and self._has_timed_out():
            # The stop was lost. If the new delivery has the same name, this one must also send nothing.
            self._stop("timeout")
            if name != own_name:
                return False
        if self.is_canceled() or self._is_lost or (self._outcome and not self._outcome.is_success):
            self._is_cancel_final = True
            self._lose()
            return False
        self._latest = message
        self._session = self.link.session
        self._has_moved = False
        return True

    async def ask(self, verb: str, fields: Fields, data: bytes = b"") -> Message:
        named = {**fields, "Task-Id": self.token}
        return await self.ask_in_run(
            lambda run: Request(verb, self.owner.capability, {**named, "Task-Run": run}, data)
        )

    async def ask_in_run(self, build: Callable[[str | None], Request]) -> Message:
        """Sends a request that names the job's run, and again if the job has returned with another since."""
        while True:
            run = self._latest.headers.get("Task-Run")
            try:
                return await self._persist(build(run))
            except Error as error:
                if not has_status(error, GONE):
                    raise
            if run == self._latest.headers.get("Task-Run"):
                self._stop_as_gone()

    async def write(self, first: int, chunks: list[bytes]) -> Message:
        self.has_written = True
        fields = {
            "Task-Id": self.token,
            # Chunks are numbered within the run that wrote the first.
            "Task-Run": self.message.headers.get("Task-Run"),
            "Task-Chunk": first,
            "Task-Lengths": ",".join(str(len(chunk)) for chunk in chunks),
            "Nats-Task-Kept": self.kept if self.kept and first == 0 else None,
        }
        request = Request("write", self.owner.capability, fields, b"".join(chunks))
        return await self.ask_in_run(lambda _: request)

    async def settle(self, outcome: Outcome) -> None:
        """Sends the outcome until the server confirms it, or the job must have passed to another worker."""
        self.check_hold()
        # A lost job has stopped storing its output, which would not match the result.
        if self._is_lost and outcome.is_success and not (self._is_cancel_final or self.has_written):
            self._is_lost = False
            self.canceled.clear()
        if self.canceled.is_set():
            outcome = self._release
        start = self.link.loop.time()
        while True:
            self._outcome = outcome
            self.check_hold()
            if self._is_lost:
                return
            if not (outcome.is_success or self.is_held()):
                # Without a claim, a failure would be about the job's next attempt.
                if self.link.loop.time() >= self._claim_end():
                    return
                await asyncio.sleep(RETRY_SECONDS)
                continue
            subject = self._latest.reply or ""
            try:
                block = self._block_of(outcome)
                checked(await self.link.exchange(subject, outcome.data, block, ATTEMPT_SECONDS, math.inf))
                return
            except InvalidError as error:
                if outcome.is_success:
                    LOG.warning("cannot send the result of task %r: %s", self.token, error)
                    outcome = rejection(f"cannot send the result: {error}")
                elif outcome.block:
                    outcome = outcome._replace(block=b"")
                elif outcome.cause:
                    outcome = outcome._replace(cause=None)
                else:
                    raise
            except Error as error:
                if has_status(error, GONE):
                    if subject == self._latest.reply:
                        return
                    continue
                # A result is worth waiting for a server, unless the worker stops or the queue is gone.
                is_hopeless = self.owner.is_stopping or isinstance(error, NoRespondersError)
                if not is_transient(error) or (is_hopeless and self.link.loop.time() - start > self._lease):
                    raise
                await asyncio.sleep(RETRY_SECONDS)

    def start_extending(self) -> None:
        self._extender = self.link.spawn(self._extend())

    def stand_in(self, session: Session, answers: Mapping[str, Message]) -> None:
        """Extends or claims the job from another thread. `answers` has what the loop has yet to read."""
        if self._is_lost or not (self.is_held() or self._may_continue()):
            return
        self._has_moved |= not self.is_held()
        inbox, sent = self._stand_in_extension
        if answer := answers.get(inbox):
            if answer.status == CLAIMED:
                self._session = session
            if answer.status in (None, CLAIMED) and self.is_held():
                self._prolong(sent)
        if (now := self.link.loop.time()) >= sent + self._interval():
            # Only a claim, and a job with a key, depend on the confirmation.
            wants_reply = bool(self.key) or not self.is_held()
            subject = self._latest.reply or ""
            inbox = session.send_past_loop(subject, EXTENSION, self._claim(), wants_reply)
            self._stand_in_extension = inbox, now

    def is_held(self) -> bool:
        """Whether the server has the job on a connection that has not ended."""
        session = self._session
        return session is not None and not session.wire.has_ended and not self.link.is_closed

    def dispose(self) -> None:
        self.owner.extensions.discard(self)
        if self._patience:
            self._patience.cancel()
        if self._extender:
            self._extender.cancel()

    async def _persist(self, request: Request) -> Message:
        """Repeats a request while the server is away, unless the job is canceled or the worker stops."""
        start = self.link.loop.time()
        while True:
            self.check_running()
            limit = asyncio.timeout(None)
            try:
                async with limit:
                    self._requests.add(limit)
                    return await ask(self.link, request, is_patient=True)
            except Error as error:
                waited = self.link.loop.time() - start
                if not is_transient(error) or (self.owner.is_stopping and waited > self._lease):
                    raise
            except TimeoutError:
                continue
            finally:
                self._requests.discard(limit)
            await asyncio.sleep(RETRY_SECONDS)

    def _block_of(self, outcome: Outcome) -> bytes:
        """Names the run, because the reply subject has only the number of the attempt, which can repeat."""
        job = self.message if self.has_written else self._latest
        more = header_block({"Nats-Task-Run": job.headers.get("Task-Run"), "Nats-Task-Cause": outcome.cause})
        if not (outcome.block and more):
            return outcome.block or more
        return outcome.block.removesuffix(b"\r\n") + more.partition(b"\r\n")[2]

    def _interval(self) -> float:
        """The time between two extensions."""
        return self._lease / 3 if self.is_held() else min(self._lease / 3, CLAIM_INTERVAL_SECONDS)

    def _claim(self) -> bytes:
        """The headers of an extension."""
        run = self._latest.headers.get("Task-Run")
        return header_block({"Nats-Task-Claim": run if self._has_moved else None})

    def _claim_end(self) -> float:
        """Until when the job waits for its claim, if the server of its connection has gone in order."""
        if self._session is None or not self._session.info.get("ldm"):
            return -math.inf
        return self._session.wire.ended_at + CLAIM_SECONDS

    def _may_continue(self) -> bool:
        # Only the server knows whether another run has replaced a result.
        has_result = self._outcome is not None and self._outcome.is_success and not self.canceled.is_set()
        if self.key is None or has_result:
            return not self.link.is_closed
        if self._is_cancel_final and not self.canceled.is_set():
            # The handler has seen the lease run out, and a late confirmation cannot take that back.
            return False
        now = self.link.loop.time()
        return now < self._held_until and (self.is_held() or now < self._claim_end())

    def _prolong(self, sent: float) -> None:
        self._held_until = max(self._held_until, sent + self._lease)

    def _has_timed_out(self) -> bool:
        return self.timeout is not None and self.link.loop.time() - self._arrival >= self.timeout

    def _cancel(self) -> None:
        if self._outcome is None and not self.canceled.is_set():
            self.canceled.set()
            for limit in self._requests:
                limit.reschedule(0)
            self.owner.on_canceled(self)

    def _lose(self) -> None:
        self._is_lost = True
        self._cancel()
        self.dispose()

    def _stop(self, reason: str) -> None:
        self._release = STOPPED
        self._is_cancel_final = True
        self._cancel()
        self.owner.on_stopped(self, reason)

    def _stop_as_gone(self) -> None:
        self._stop("timeout" if self._has_timed_out() else "ended")

    async def _extend(self) -> None:
        now = self.link.loop.time
        due = self._arrival + self._lease / 3
        while True:
            self.check_hold()
            if self._is_lost:
                return
            sent = now()
            self._has_moved |= not self.is_held()
            if sent >= due or self.owner.is_stopping or self._has_moved:
                left = self._held_until - sent
                longest = self._interval()
                if await self._extend_once(min(left, longest) if left > 0 else longest):
                    if self.is_held():
                        self._prolong(sent)
                    due = sent + longest
                else:
                    self.check_hold()
                    due = now() + RETRY_SECONDS
            await asyncio.sleep(min(due - now(), UNSUBSCRIBED_SECONDS))

    async def _extend_once(self, timeout: float) -> bool:
        """Returns whether the server has answered."""
        job = self._latest
        try:
            answer = checked(await self.link.exchange(job.reply or "", EXTENSION, self._claim(), timeout))
            if answer.status == CLAIMED and not self.is_held():
                self._session = self.link.session
        except Error as error:
            if not has_status(error, GONE) or job is not self._latest:
                return False
            self._stop_as_gone()
        return True
